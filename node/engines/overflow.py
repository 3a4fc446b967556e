"""Keeps the batches of an engine in memory while its disk is full.

The log has every batch, so an engine may lag behind without risk: its files hold an older state with that
state's applied index. A node on a full disk accepts only deletes, so few batches gather. They are written in
order when there is space again. A node that ends before that applies them again from its log.

The batches that wait are the *backlog*. An engine *is behind* while its files lack any of them.
"""

import contextlib
import errno
import os
import shutil
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from operator import itemgetter
from pathlib import Path
from typing import Final, override

from node.engines.arguments import byte_changes
from node.engines.memory import MemoryEngine
from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from node.limits import MIB

BACKLOG_BYTES_MAX: Final = 256 * MIB
"""With more, the node ends. Only an engine that is rebuilt on a full disk comes near this."""
CATCH_UP_BYTES: Final = 4 * MIB
"""So much of the backlog is written with each new batch, so that the node does not stall."""
RETRY_S: Final = 1.0
FREE_BYTES_MIN: Final = MIB
"""With less free space, a failed write counts as a full disk, and no engine is created."""


def has_space(directory: Path) -> bool:
    """Tell whether the disk of a directory has `FREE_BYTES_MIN`."""
    return shutil.disk_usage(directory).free >= FREE_BYTES_MIN


def is_disk_full(error: Exception, directory: Path) -> bool:
    """Tell whether a write failed for lack of space.

    RocksDB gives no error number, only its text. LMDB reports a short write as an I/O error.
    """
    texts = map(os.strerror, (errno.ENOSPC, errno.EDQUOT, errno.EFBIG))
    return any(text in str(error) for text in texts) or not has_space(directory)


class Backlog[T]:
    """Writes batches in order, and keeps those for which the disk has no space."""

    def __init__(self, directory: Path, write: Callable[[T], None]) -> None:
        """`write` stores a whole batch in `directory`, or stores nothing and raises `EngineError`."""
        self.batches: deque[tuple[T, int]] = deque()
        """The batches that are not written, with their sizes."""
        self._directory = directory
        self._write = write
        self._bytes = 0
        """The total size of `batches`."""
        self._retry_at = 0.0
        """After a full disk, `add` tries no write before this monotonic time."""

    def add(self, batch: T, size: int) -> None:
        """Queue a batch of `size` bytes, and try to write the queue, unless the disk was full less than `RETRY_S` ago.

        One call writes at most about `CATCH_UP_BYTES` more than it has queued. Raises `EngineError` if a write
        fails for another reason than a full disk, or if the queue exceeds `BACKLOG_BYTES_MAX`.
        """
        self.batches.append((batch, size))
        self._bytes += size
        if time.monotonic() >= self._retry_at:
            # Write more than was added, so that the backlog shrinks, but not so much that the node stalls.
            self.write(size + CATCH_UP_BYTES)
        if self._bytes > BACKLOG_BYTES_MAX:
            raise EngineError(
                f"{self._directory}: the disk is full, and {BACKLOG_BYTES_MAX // MIB} MiB of changes"
                " wait in memory; free some space"
            )

    def write(self, bytes_max: int = BACKLOG_BYTES_MAX) -> None:
        """Write the oldest batches, until the disk is full or about `bytes_max` are written."""
        while self.batches and bytes_max > 0:
            batch, size = self.batches[0]
            try:
                self._write(batch)
            except (EngineError, OSError) as error:
                if not is_disk_full(error, self._directory):
                    raise
                self._retry_at = time.monotonic() + RETRY_S
                return
            self.batches.popleft()
            self._bytes -= size
            bytes_max -= size


class OverflowEngine(Engine[bytes]):
    """An engine with a `Backlog`. Reads see the batches that are not written."""

    def __init__(
        self, directory: Path, inner: Engine[bytes] | None, create: Callable[[], Engine[bytes]]
    ) -> None:
        """Wrap `inner`. If it is None, the engine is empty and has no files, and its first write calls `create`."""
        self._inner = inner
        self._directory = directory
        self._create = create
        self._replaced = EngineStats()
        """The statistics of the files that `rewrite` has replaced."""
        self._backlog = Backlog(directory, self._write)
        self._newest = MemoryEngine[tuple[bytes | None]]()
        """The value of each key that changed since the backlog began. It is in a tuple, so that a
        deleted key, `(None,)`, differs from an unchanged one."""

    @property
    @override
    def is_behind(self) -> bool:
        """See `Engine.is_behind`."""
        return self._inner is None or bool(self._backlog.batches)

    @override
    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. A change that waits in the backlog overrides the stored value."""
        if (changed := self._newest.get(key)) is not None:
            # `changed` is a tuple of one value, which is None if the key was deleted.
            return changed[0]
        return None if self._inner is None else self._inner.get(key)

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with start ≤ key < end, in order: the stored rows, merged with the backlog."""
        stored = iter(()) if self._inner is None else self._inner.scan(start, end)
        if not self._backlog.batches:
            return stored
        # `_newest` has each key that the backlog changes, with a tuple of its new value, or of None if it is deleted.
        unchanged = ((key, value) for key, value in stored if self._newest.get(key) is None)
        newest = self._newest.scan(start, end)
        changed = ((key, value) for key, (value,) in newest if value is not None)
        return merge(unchanged, changed, key=itemgetter(0))

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Write the changes to the inner engine. On a full disk, keep them in the backlog, where reads see them."""
        batch = byte_changes(changes)
        was_behind = self.is_behind
        self._backlog.add(batch, sum(len(key) + len(value or b"") for key, value in batch))
        if self.is_behind:
            # Wrap each value in a tuple, because a bare None would remove the key instead of recording its deletion.
            self._newest.batch((key, (value,)) for key, value in batch)
        elif was_behind:
            # The whole backlog has been written, so reads can rely on the inner engine alone.
            self._newest = MemoryEngine()

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield all rows: first the stored ones that the backlog does not change, then those that the backlog sets."""
        # Each value in `_newest` is a tuple of one item: the new value, or None for a deleted key.
        changed = {key: value[0] for key, value, _ in self._newest.snapshot() if value}
        if self._inner is not None:
            yield from (row for row in self._inner.snapshot() if row[0] not in changed)
        yield from ((key, value, 0) for key, value in changed.items() if value is not None)

    @override
    def flush(self) -> None:
        """Write as much of the backlog as fits on the disk. If none of it is left, sync the inner engine."""
        self._backlog.write()
        if self._inner is not None and not self.is_behind:
            # The inner engine has all changes, so reads do not need the copies in memory.
            self._newest = MemoryEngine()
            self._inner.flush()

    def rewrite(self) -> None:
        """Free disk space by replacing the engine's files with new ones that hold only the live rows.

        All rows are held in memory meanwhile.
        """
        rows = [(key, value) for key, value, _ in self.snapshot()]
        stats = self.stats()
        with contextlib.suppress(EngineError):  # its files are removed anyway
            self.close()
        self._replaced = stats
        self._inner = None
        self._backlog = Backlog(self._directory, self._write)
        self._newest = MemoryEngine()
        # Without an inner engine, this write calls `create`, which deletes the old files and opens new ones.
        self.batch(rows)

    @override
    def stats(self) -> EngineStats:
        """Return the counters of the inner engine, plus those of the earlier ones that `rewrite` has replaced."""
        old = self._replaced
        new = EngineStats() if self._inner is None else self._inner.stats()
        return EngineStats(old.user_bytes + new.user_bytes, old.written_bytes + new.written_bytes)

    @override
    def close(self) -> None:
        """Close the inner engine. Batches in the backlog are not written, because the Raft log still has them."""
        try:
            if self._inner is not None:
                self._inner.close()
        except EngineError:
            # While the disk is full, RocksDB's `close` repeats the error of its last write. Ignore that.
            if not self.is_behind:
                raise

    def _write(self, batch: list[Change[bytes]]) -> None:
        """Write one batch to the inner engine, and create that engine first if there is none."""
        if self._inner is None:
            self._inner = self._create()
        self._inner.batch(batch)
