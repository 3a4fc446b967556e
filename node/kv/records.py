"""What the map keeps in its engine. The first byte of an engine's key names a table.

    k KEY           Item            the newest version of a key
    h REVISION      Page            the events of one batch; REVISION is its last one
    l LEASE         Lease
    a LEASE KEY     Attached        this key ends with this lease
    s SESSION       SavedSession
    u               Access          etcd's users and roles
    z               Head            the applied index, and all that exists only once

Numbers in keys have 8 bytes, big-endian. An engine on disk holds the records as msgpack.
"""

from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from operator import itemgetter
from typing import Any, Final, override

import msgspec

from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from node.kv.model import Access, Alarm, Item, KeyEvent, Value, pack

ITEMS: Final = b"k"
PAGES: Final = b"h"
LEASES: Final = b"l"
ATTACHED: Final = b"a"
SESSIONS: Final = b"s"
ACCESS: Final = b"u"
HEAD: Final = b"z"


class Page(Value, frozen=True, tag=2):
    """The events of one batch, in order, and the bytes that they count for."""

    events: list[KeyEvent]
    size: int

    @property
    def revision(self) -> int:
        """The revision of the last event."""
        return self.events[-1].item.mod_revision


class Lease(Value, frozen=True, tag=3):
    """A lease, which ends when replicated time reaches `deadline_ms`."""

    id: int
    ttl_s: int
    deadline_ms: int


class Attached(Value, frozen=True, tag=4):
    """Marks that a key belongs to a lease. The engine's key names both, so the record has no fields."""


class SavedSession(Value, frozen=True, tag=5):
    """The fields of a `Session`."""

    id: int
    used: int
    floor: int
    newest: int
    runs: list[tuple[int, int, int]]
    singles: list[tuple[int, int, int, bytes]]


class Head(Value, frozen=True, tag=6):
    """The last applied entry, and the totals of the state after it."""

    index: int = 0
    term: int = 0
    time_ms: int = 0
    revision: int = 0
    keys: int = 0
    item_bytes: int = 0
    kept_from: int = 0
    oldest: int = 0
    compacted_ms: int = 0
    history_bytes_max: int = 0
    alarms: Sequence[Alarm] = ()


Record = Item | Page | Lease | Attached | SavedSession | Head | Access
_RECORDS: Final[msgspec.msgpack.Decoder[Record]] = msgspec.msgpack.Decoder(Record)


def numbered(table: bytes, number: int) -> bytes:
    """Return the key of a page, lease or session."""
    return table + number.to_bytes(8, signed=True)


def whole_table(engine: Engine[Any], table: bytes) -> list[Any]:
    """Return all records of a table, in order."""
    return [record for _, record in engine.scan(table, bytes([table[0] + 1]))]


def overlaid[V](
    rows: Iterator[tuple[bytes, V]], changes: Mapping[bytes, V | None], start: bytes, end: bytes
) -> Iterator[tuple[bytes, V | None]]:
    """Return the ordered `rows` from `start` to `end` with `changes` applied. A change to None deletes its key.

    A deleted or replaced row still appears with the value None, and a replaced row is followed by its new value. So
    each `next` returns quickly, even in a long range of deleted rows.
    """
    inside = {key: value for key, value in changes.items() if start <= key < end}
    if not inside:
        return rows
    changed = sorted((key, value) for key, value in inside.items() if value is not None)
    masked = ((key, None if key in inside else value) for key, value in rows)
    return merge(masked, changed, key=itemgetter(0))


def unpack_record(packed: bytes) -> Record:
    """Decode a value of an engine on disk. Raises `EngineError`."""
    try:
        return _RECORDS.decode(packed)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise EngineError(f"the engine has a damaged record: {error}") from None


class Encoded(Engine[Any]):
    """Lets an engine for bytes hold records."""

    def __init__(self, engine: Engine[bytes]) -> None:
        self.inner = engine

    @override
    def get(self, key: bytes) -> Record | None:
        """Return the decoded record of a key; None if there is none."""
        packed = self.inner.get(key)
        return None if packed is None else unpack_record(packed)

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, Record]]:
        """Return the decoded records with start ≤ key < end, in order."""
        return ((key, unpack_record(packed)) for key, packed in self.inner.scan(start, end))

    @override
    def batch(self, changes: Iterable[Change[Record]], time_ms: int = 0) -> None:
        """Encode the records, and write them atomically. None deletes a key."""
        packed = [(key, None if record is None else pack(record)) for key, record in changes]
        self.inner.batch(packed, time_ms)

    @override
    def snapshot(self) -> Generator[Row[Record]]:
        """See `Engine.snapshot`. Each record is decoded: a damaged one must not replace the log."""
        for key, packed, time_ms in self.inner.snapshot():
            yield key, None if packed is None else unpack_record(packed), time_ms

    @override
    def flush(self) -> None:
        """See `Engine.flush`."""
        self.inner.flush()

    @override
    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        return self.inner.stats()

    @override
    def close(self) -> None:
        """See `Engine.close`."""
        self.inner.close()
