"""The state as the chunks of a snapshot. They are the same for every engine.

    first chunk    u64 revision · u64 keys
    then           msgpack arrays of rows: [key, record or nil, time] (`Engine.snapshot`)
    last chunk     u64: the number of rows

Up to format 3, a snapshot had only sessions and keys: see `_old_rows`. It had these layouts:

    head      u64 revision · u64 time_ms · u64 keys · u32 bytes of the session table
    session   u64 id · u64 floor · u32 replies, each: u64 seq · u8 code · u64 revision · u32 length · detail
    key       u32 key length · u32 value length · u64 create_revision · u64 mod_revision · u64 version · key · value
"""

from __future__ import annotations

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
        if len(chunk) < _OLD_HEAD.size:
            raise ValueError("a malformed snapshot: its first chunk is truncated")
        revision, _, keys, _ = _OLD_HEAD.unpack_from(chunk)
        return cls(revision, keys)


class Frozen:
    """The state at one moment. It is read in chunks while the machine continues."""

    def __init__(self, totals: SnapshotTotals, rows: Generator[Row[Any]]) -> None:
        self._source = rows
        self._first: bytes | None = _TOTALS.pack(totals.revision, totals.keys)
        self._rows = chain(list(islice(rows, 1)), rows)  # the first `next` fixes the moment
        self._count = 0
        self._is_read = False

    def next_chunk(self, bytes_target: int) -> bytes | None:
        """Return the next chunk of about `bytes_target` bytes; None at the end."""
        if self._first is not None or self._is_read:
            first, self._first = self._first, None
            return first
        chunk, count = bytearray(_ARRAY.size), 0
        for row in islice(self._rows, CHUNK_ROWS_MAX):
            _append_row(row, chunk, -1)
            count += 1
            if len(chunk) >= bytes_target:
                break
        if not count:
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
    first, count, is_complete = next(chunks, b""), 0, False
    try:
        if len(first) != _TOTALS.size:
            yield from _old_rows(first, chunks)
            return
        for chunk in chunks:
            is_complete = chunk == _COUNT.pack(count)
            if not is_complete:
                rows = _ROWS.decode(chunk)
                count += len(rows)
                yield rows
    except (struct.error, msgspec.DecodeError) as error:
        raise ValueError(f"a malformed snapshot: {error}") from None
    if not is_complete:
        raise ValueError(f"the snapshot ends after {count} rows")


def _old_rows(first: bytes, chunks: Iterator[bytes]) -> Iterator[list[Row[Record]]]:
    """Convert a snapshot of format 1 to 3: a head, the session table, then the keys."""
    revision, time_ms, keys, table_bytes = _OLD_HEAD.unpack_from(first)
    table = bytearray(first[_OLD_HEAD.size :])
    while len(table) < table_bytes and (chunk := next(chunks, b"")):
        table += chunk
    yield [(numbered(SESSIONS, one.id), one, 0) for one in _old_sessions(bytes(table))]
    count = size = 0
    for chunk in chunks:
        items = list(_old_items(chunk))
        count += len(items)
        size += sum(len(item.key) + len(item.value) for item in items)
        yield [(ITEMS + item.key, item, 0) for item in items]
    if (count, len(table)) != (keys, table_bytes):
        raise ValueError(f"{count} keys, but the snapshot should have {keys}")
    oldest = revision and revision + 1
    yield [(HEAD, Head(0, 0, time_ms, revision, keys, size, oldest, oldest), 0)]


def _old_sessions(table: bytes) -> Iterator[SavedSession]:
    offset = 0
    while offset < len(table):
        number, floor, count = _OLD_SESSION.unpack_from(table, offset)
        offset += _OLD_SESSION.size
        singles, seq = [], 0
        for _ in range(count):
            seq, code, revision, length = _OLD_REPLY.unpack_from(table, offset)
            offset += _OLD_REPLY.size + length
            singles.append((seq, code, revision, table[offset - length : offset]))
        yield SavedSession(number, offset, floor, seq, [], singles)


def _old_items(chunk: bytes) -> Iterator[Item]:
    offset = 0
    while offset < len(chunk):
        key_bytes, value_bytes, *numbers = _OLD_ITEM.unpack_from(chunk, offset)
        value_at = offset + _OLD_ITEM.size + key_bytes
        offset = value_at + value_bytes
        yield Item(chunk[value_at - key_bytes : value_at], chunk[value_at:offset], *numbers)
