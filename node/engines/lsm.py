"""The engines `rocksdb` and `rocksdb-blob`: log-structured merge trees.

`rocksdb-blob` keeps larger values in files of their own, so that a compaction moves only the keys. That is
the idea of WiscKey (FAST 2016) and of Badger. Nothing is compressed, because no other engine compresses.

rocksdict raises a plain `Exception` for every error of RocksDB.
"""

import re
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from pathlib import Path
from typing import Final, override

import rocksdict

from node.engines.arguments import byte_changes
from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from node.limits import MIB
from wal.arguments import as_bytes

MEMTABLE_BYTES: Final = 16 * MIB
"""A quarter of RocksDB's default, because up to 15 nodes share the machine."""
CACHE_BYTES: Final = 32 * MIB
FILES_MAX: Final = 128
"""Open files. Most of a node's descriptors are for its connections (`node.transport.admission`)."""
BLOB_BYTES_MIN: Final = 256
_WRITTEN: Final = re.compile(r"rocksdb\.(?:wal|flush\.write|compact\.write)\.bytes COUNT : (\d+)")


class RocksEngine(Engine[bytes]):
    """See `Engine`. Opening reads and checks all records."""

    def __init__(self, directory: Path, *, read_only: bool = False) -> None:
        """Open the database, and read all of it once to find damage. Raises `EngineError`."""
        self._directory = directory
        self._user_bytes = 0
        """The bytes of all keys and values that `batch` has received."""
        self._options = self._make_options()
        kinds = rocksdict.AccessType
        access = kinds.read_only(error_if_log_file_exist=False) if read_only else kinds.read_write()
        try:
            self._db = rocksdict.Rdict(str(directory), self._options, access_type=access)
        except Exception as error:
            raise self._failure(error) from None
        try:
            # Read and discard every row, because RocksDB verifies a block only when it reads it.
            deque(self.snapshot(), 0)
        except EngineError:
            self.close()
            raise

    def _make_options(self) -> rocksdict.Options:
        """Return RocksDB's settings: raw keys, no compression, and little memory, as nodes share a machine."""
        table = rocksdict.BlockBasedOptions()
        # Use 10 bits per key, in a full filter and not a block-based one.
        table.set_bloom_filter(10, False)
        table.set_block_cache(rocksdict.Cache(CACHE_BYTES))
        options = rocksdict.Options(raw_mode=True)
        options.set_block_based_table_factory(table)
        options.set_compression_type(rocksdict.DBCompressionType.none())
        options.set_write_buffer_size(MEMTABLE_BYTES)
        # Level 1 holds four memtables, which is the same ratio as in RocksDB's defaults.
        options.set_max_bytes_for_level_base(4 * MEMTABLE_BYTES)
        # Write files out in small steps, so that a sync of the node's log never waits for a whole table file.
        options.set_bytes_per_sync(MIB)
        options.set_max_open_files(FILES_MAX)
        # This limits RocksDB's diagnostic text logs, and not its write-ahead log.
        options.set_keep_log_file_num(2)
        # Tolerate damage only at the end of RocksDB's own log. By default, it would silently drop a damaged
        # record anywhere, and all later ones.
        options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
        # `stats` reads the written bytes from these statistics.
        options.enable_statistics()
        return options

    @override
    def get(self, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        key = as_bytes("key", key)
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise self._failure(error) from None
        return value

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with start ≤ key < end, in order."""
        start, end = as_bytes("start", start), as_bytes("end", end)
        bounded = rocksdict.ReadOptions()
        # Let RocksDB stop at `end` itself. Otherwise it would visit all tombstones after `end` to find the next
        # row.
        bounded.set_iterate_upper_bound(end)
        return self._items(start, bounded)

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Apply the changes as one atomic write, without a sync. A value of None deletes its key."""
        batch = rocksdict.WriteBatch(raw_mode=True)
        size = 0
        for key, value in byte_changes(changes):
            size += len(key) + len(value or b"")
            if value is None:
                batch.delete(key)
            else:
                batch.put(key, value)
        try:
            self._db.write(batch)
        except Exception as error:
            raise self._failure(error) from None
        self._user_bytes += size

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield all rows from one iterator, which does not see later writes."""
        for key, value in self._items(b"", rocksdict.ReadOptions()):
            yield key, value, 0

    @override
    def flush(self) -> None:
        """Sync RocksDB's own write-ahead log, which makes all changes durable."""
        try:
            self._db.flush_wal(sync=True)
        except Exception as error:
            raise self._failure(error) from None

    @override
    def stats(self) -> EngineStats:
        """Add up what RocksDB has counted for its log, its flushes and its compactions."""
        counts = _WRITTEN.findall(self._options.get_statistics() or "")
        return EngineStats(self._user_bytes, sum(map(int, counts)))

    @override
    def close(self) -> None:
        """See `Engine.close`."""
        try:
            self._db.close()
        except Exception as error:
            raise self._failure(error) from None

    def _items(self, start: bytes, options: rocksdict.ReadOptions) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows from `start` on, in order."""
        cursor: rocksdict.RdictIter | None
        try:
            cursor = self._db.iter(options)
            cursor.seek(start)
            while (key := cursor.key()) is not None:
                yield key, cursor.value()
                cursor.next()
            # This raises if an error ended the loop. Without it, a damaged block would look like the end.
            cursor.status()
        except Exception as error:
            # The traceback keeps this frame alive. A cursor in it would keep the database open and locked.
            cursor = None
            raise self._failure(error) from None

    def _failure(self, error: Exception) -> EngineError:
        return EngineError(f"{self._directory}: {error}")


class BlobEngine(RocksEngine):
    """RocksDB with separated values."""

    @override
    def _make_options(self) -> rocksdict.Options:
        """Extend the settings, so that values of `BLOB_BYTES_MIN` or more go to separate, garbage-collected files."""
        options = super()._make_options()
        options.set_enable_blob_files(True)
        options.set_min_blob_size(BLOB_BYTES_MIN)
        options.set_enable_blob_gc(True)
        return options
