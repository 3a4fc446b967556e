"""The engine `lmdb`: a copy-on-write B+tree. etcd's own bbolt is a port of this design.

A key of LMDB has at most 511 bytes. A long key is stored as its first bytes and its SHA-256, and the whole
key comes before the value. A scan sorts the long keys that have the same first bytes.
"""

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Final, override

import lmdb

from node.engines.arguments import byte_changes
from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from node.system.machine import written_by_this_thread
from wal.arguments import as_bytes

MAP_BYTES: Final = 1 << 39
"""The largest state: 512 GiB. This takes addresses, and neither memory nor space on the disk."""
_SHORT_MAX: Final = 511 - 32
"""The longest key that is stored as it is: LMDB's limit, less the size of a SHA-256."""
_LENGTH_BYTES: Final = 2
_KEY_MAX: Final = 256**_LENGTH_BYTES - 1


class LmdbEngine(Engine[bytes]):
    """See `Engine`. Keys have less than 64 KiB."""

    has_checksums = False

    def __init__(self, directory: Path, *, read_only: bool = False) -> None:
        """Open the database without automatic syncs, and begin the read transaction that `get` and `scan` use."""
        self._directory = directory
        self._user_bytes = 0
        """The bytes of all keys and values that `batch` has received."""
        self._written_bytes = 0
        """The bytes that LMDB has passed to the kernel for them."""
        try:
            self._env = lmdb.open(
                str(directory),
                map_size=MAP_BYTES,
                sync=False,
                mode=0o700,
                readonly=read_only,
                lock=not read_only,
            )
            self._reader = self._env.begin()
        except lmdb.Error as error:
            raise self._failure(error) from None

    @override
    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. A long key is looked up by its shortened form."""
        key = as_bytes("key", key)
        try:
            if len(key) <= _SHORT_MAX:
                return self._reader.get(key)
            stored = self._reader.get(_shortened(key))
        except lmdb.Error as error:
            raise self._failure(error) from None
        if stored is None:
            return None
        _, value = _split(stored)
        return value

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        return self._between(as_bytes("start", start), as_bytes("end", end))

    def _between(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with start ≤ key < end, in order.

        Only the first `_SHORT_MAX` bytes of a stored key are in key order. So the cursor starts at that prefix of
        `start`, and rows before `start` are skipped.
        """
        for key, value in self._items(self._reader, start[:_SHORT_MAX]):
            if key >= end:
                return
            if key >= start:
                yield key, value

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Apply the changes in one write transaction. A value of None deletes its key."""
        changes = byte_changes(changes)
        written_before = written_by_this_thread()  # LMDB does not count what it writes
        size = 0
        try:
            with self._writer() as writer:
                for key, value in changes:
                    # Deleting a key that is too long is allowed: it cannot exist, so nothing happens.
                    if not key or (len(key) > _KEY_MAX and value is not None):
                        raise ValueError(
                            f"an lmdb key must have 1 to {_KEY_MAX} bytes, not {len(key)}"
                        )
                    size += len(key) + len(value or b"")
                    if value is None:
                        writer.delete(key if len(key) <= _SHORT_MAX else _shortened(key))
                    elif len(key) <= _SHORT_MAX:
                        writer.put(key, value)
                    else:
                        # The stored key is shortened, so the value begins with the whole key and its length.
                        writer.put(_shortened(key), len(key).to_bytes(_LENGTH_BYTES) + key + value)
        except lmdb.Error as error:
            raise self._failure(error) from None
        self._user_bytes += size
        self._written_bytes += written_by_this_thread() - written_before

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield all rows from one read transaction. Until it ends, every write makes the file grow."""
        for key, value in self._items(self._env.begin(), b""):
            yield key, value, 0

    @override
    def flush(self) -> None:
        """See `Engine.flush`."""
        try:
            # True forces the sync, although the database was opened with `sync=False`.
            self._env.sync(True)
        except lmdb.Error as error:
            raise self._failure(error) from None

    @override
    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        return EngineStats(self._user_bytes, self._written_bytes)

    @override
    def close(self) -> None:
        """See `Engine.close`."""
        self._env.close()

    @contextmanager
    def _writer(self) -> Iterator[lmdb.Transaction[bytes]]:
        """Yield a write transaction, which commits at the end of the block unless the block raises.

        The shared read transaction ends before it, and a new one begins after it in either case.
        """
        self._reader.abort()  # LMDB cannot use a page again while a reader may see it
        try:
            with self._env.begin(write=True) as writer:
                yield writer
        finally:
            self._reader = self._env.begin()

    def _items(
        self, reader: lmdb.Transaction[bytes], start: bytes
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows from the stored key `start` on, in the order of their whole keys.

        LMDB orders long keys with the same prefix by their hash. So such rows are collected and sorted.
        """
        long_rows: list[tuple[bytes, bytes]] = []
        long_prefix = b""
        try:
            cursor = reader.cursor()
            # Move to the first key at or after `start`, if there is one.
            if not cursor.set_range(start):
                return
            for stored_key, stored_value in cursor:
                # The cursor has passed all long keys with this prefix, so they can be sorted and yielded.
                if long_rows and not stored_key.startswith(long_prefix):
                    yield from sorted(long_rows)
                    long_rows.clear()
                if len(stored_key) <= _SHORT_MAX:
                    yield stored_key, stored_value
                else:
                    long_prefix = stored_key[:_SHORT_MAX]
                    long_rows.append(_split(stored_value))
        except lmdb.Error as error:
            raise self._failure(error) from None
        yield from sorted(long_rows)

    def _failure(self, error: Exception) -> EngineError:
        return EngineError(f"{self._directory}: {error}")


def _shortened(key: bytes) -> bytes:
    """Return the key under which LMDB stores a long key."""
    return key[:_SHORT_MAX] + sha256(key).digest()


def _split(stored: bytes) -> tuple[bytes, bytes]:
    """Split the stored value of a long key, which is key length + key + value, into the key and the value."""
    end = _LENGTH_BYTES + int.from_bytes(stored[:_LENGTH_BYTES])
    return stored[_LENGTH_BYTES:end], stored[end:]
