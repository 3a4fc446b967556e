"""The state as the chunks of a snapshot. They are the same for every engine.

    first chunk    u64 revision · u64 keys
    then           msgpack arrays of rows: [key, record or nil, time] (`Engine.snapshot`)
    last chunk     u64: the number of rows

Up to format 3, a snapshot had only sessions and keys: see `_old_rows`. It had these layouts:

    head      u64 revision · u64 time_ms · u64 keys · u32 bytes of the session table
    session   u64 id · u64 floor · u32 replies, each: u64 seq · u8 code · u64 revision · u32 length · detail
    key       u32 key length · u32 value length · u64 create_revision · u64 mod_revision · u64 version · key · value
"""

import struct
from collections.abc import Generator, Iterator
from itertools import chain, islice
from typing import Any, Final, Self

import msgspec

from node.engines.protocol import Row
from node.kv.model import Item
from node.kv.records import HEAD, ITEMS, SESSIONS, Head, Record, SavedSession, numbered

CHUNK_ROWS_MAX: Final = 1_024
"""Reading a row takes 1 to 4 µs, so small values also fill only a part of a slice."""
_TOTALS: Final = struct.Struct("<QQ")
_COUNT: Final = struct.Struct("<Q")
_ARRAY: Final = struct.Struct(">BI")
_ARRAY_32: Final = 0xDD
_append_row: Final = msgspec.msgpack.Encoder().encode_into
_ROWS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, Record | None, int]])

_OLD_HEAD: Final = struct.Struct("<QQQI")
_OLD_SESSION: Final = struct.Struct("<QQI")
_OLD_REPLY: Final = struct.Struct("<QBQI")
_OLD_ITEM: Final = struct.Struct("<IIQQQ")


class SnapshotTotals(msgspec.Struct, frozen=True):
    """What the first chunk says about the whole state."""

    revision: int
    keys: int

    @classmethod
    def of_chunk(cls, chunk: bytes) -> Self:
        """Decode the first chunk. Raises ValueError if it is malformed."""
        if len(chunk) == _TOTALS.size:
            return cls(*_TOTALS.unpack(chunk))
        # Any other size means a snapshot in format 1 to 3, whose first chunk begins with a longer header.
        if len(chunk) < _OLD_HEAD.size:
            raise ValueError("a malformed snapshot: its first chunk is truncated")
        revision, _, keys, _ = _OLD_HEAD.unpack_from(chunk)
        return cls(revision, keys)


class Frozen:
    """The state at one moment. It is read in chunks while the machine continues."""

    def __init__(self, totals: SnapshotTotals, rows: Generator[Row[Any]]) -> None:
        self._source = rows
        """The engine's generator, kept so that `close` can end it."""
        self._first: bytes | None = _TOTALS.pack(totals.revision, totals.keys)
        """The chunk with the totals; None once it has been returned."""
        # The generator takes the engine's snapshot only when it starts. So read one row now, before further writes.
        first_row = list(islice(rows, 1))
        self._rows = chain(first_row, rows)
        self._count = 0
        """How many rows have been returned."""
        self._is_read = False
        """Whether the last chunk has been returned."""

    def next_chunk(self, bytes_target: int) -> bytes | None:
        """Return the next chunk: first the totals, then rows, then the number of rows, and after that None.

        A chunk of rows ends when it reaches `bytes_target` bytes or CHUNK_ROWS_MAX rows.
        """
        if self._is_read:
            return None
        if self._first is not None:
            totals = self._first
            self._first = None
            return totals
        # Leave room for the header of the msgpack array, which is filled in when the number of rows is known.
        chunk = bytearray(_ARRAY.size)
        count = 0
        for row in islice(self._rows, CHUNK_ROWS_MAX):
            # The offset -1 appends the encoded row to `chunk`.
            _append_row(row, chunk, -1)
            count += 1
            if len(chunk) >= bytes_target:
                break
        if not count:  # the last chunk has the number of all rows
            self._is_read = True
            return _COUNT.pack(self._count)
        self._count += count
        _ARRAY.pack_into(chunk, 0, _ARRAY_32, count)
        return bytes(chunk)

    def close(self) -> None:
        """Let the engine drop the old values."""
        self._source.close()


def read_rows(chunks: Iterator[bytes]) -> Iterator[list[Row[Record]]]:
    """Yield the rows of each chunk. Raises ValueError if the chunks are malformed or not complete."""
    first = next(chunks, b"")
    count = 0
    is_complete = False
    try:
        if len(first) != _TOTALS.size:
            # Only a snapshot in format 1 to 3 has a first chunk of another size.
            yield from _old_rows(first, chunks)
            return
        for chunk in chunks:
            is_complete = chunk == _COUNT.pack(count)  # the last chunk has the number of all rows
            if not is_complete:
                rows = _ROWS.decode(chunk)
                count += len(rows)
                yield rows
    except (struct.error, msgspec.DecodeError) as error:
        raise ValueError(f"a malformed snapshot: {error}") from None
    if not is_complete:
        raise ValueError(f"the snapshot ends after {count} rows")


def _old_rows(first: bytes, chunks: Iterator[bytes]) -> Iterator[list[Row[Record]]]:
    """Yield the rows of a snapshot in format 1 to 3, converted to the present records.

    Such a snapshot has a header, the session table, and then the keys. The header is in `first`, and the table may
    continue in further chunks. Raises ValueError if the snapshot is incomplete.
    """
    revision, time_ms, keys, table_bytes = _OLD_HEAD.unpack_from(first)
    table = bytearray(first[_OLD_HEAD.size :])
    while len(table) < table_bytes and (chunk := next(chunks, b"")):
        table += chunk
    # A row is (key, record, time). These formats store no time for a row, so it is 0.
    yield [(numbered(SESSIONS, saved.id), saved, 0) for saved in _old_sessions(bytes(table))]
    count = 0
    item_bytes = 0
    for chunk in chunks:
        items = list(_old_items(chunk))
        count += len(items)
        item_bytes += sum(len(item.key) + len(item.value) for item in items)
        yield [(ITEMS + item.key, item, 0) for item in items]
    if count != keys or len(table) != table_bytes:
        raise ValueError(f"{count} keys, but the snapshot should have {keys}")
    oldest = revision + 1 if revision else 0  # without a history, only later events exist
    head = Head(
        time_ms=time_ms,
        revision=revision,
        keys=keys,
        item_bytes=item_bytes,
        kept_from=oldest,
        oldest=oldest,
    )
    yield [(HEAD, head, 0)]


def _old_sessions(table: bytes) -> Iterator[SavedSession]:
    """Decode the session table of format 1 to 3."""
    offset = 0
    while offset < len(table):
        session_id, floor, replies = _OLD_SESSION.unpack_from(table, offset)
        offset += _OLD_SESSION.size
        singles = []
        seq = 0
        for _ in range(replies):
            seq, code, revision, detail_bytes = _OLD_REPLY.unpack_from(table, offset)
            detail_at = offset + _OLD_REPLY.size
            offset = detail_at + detail_bytes
            singles.append((seq, code, revision, table[detail_at:offset]))
        # `used` only orders the sessions by their last use. The table is in that order, so the offset serves.
        yield SavedSession(
            session_id, used=offset, floor=floor, newest=seq, runs=[], singles=singles
        )


def _old_items(chunk: bytes) -> Iterator[Item]:
    """Decode a chunk of keys of format 1 to 3."""
    offset = 0
    while offset < len(chunk):
        key_bytes, value_bytes, created, modified, version = _OLD_ITEM.unpack_from(chunk, offset)
        key_at = offset + _OLD_ITEM.size
        value_at = key_at + key_bytes
        offset = value_at + value_bytes
        yield Item(chunk[key_at:value_at], chunk[value_at:offset], created, modified, version)
