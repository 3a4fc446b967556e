"""Keeps the batches of an engine in memory while its disk is full.

The log has every batch, so an engine may lag behind without risk: its files hold an older state with that
state's applied index. A node on a full disk accepts only deletes, so few batches gather. They are written in
order when there is space again. A node that ends before that applies them again from its log.
"""

from __future__ import annotations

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
from typing import Final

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
        self._retry_at = 0.0

    def add(self, batch: T, size: int) -> None:
        """Write a batch, or keep it. Raises `EngineError` for any other cause than a full disk."""
        self.batches.append((batch, size))
        self._bytes += size
        if time.monotonic() >= self._retry_at:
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
        """Without `inner` it is empty, and calls `create` for its first write."""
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
    def is_behind(self) -> bool:
        """See `Engine.is_behind`."""
        return self._inner is None or bool(self._backlog.batches)

    def get(self, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        if (changed := self._newest.get(key)) is not None:
            return changed[0]
        return None if self._inner is None else self._inner.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        stored = iter(()) if self._inner is None else self._inner.scan(start, end)
        if not self._backlog.batches:
            return stored
        unchanged = ((key, value) for key, value in stored if self._newest.get(key) is None)
        newest = self._newest.scan(start, end)
        changed = ((key, value) for key, (value,) in newest if value is not None)
        return merge(unchanged, changed, key=itemgetter(0))

    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """See `Engine.batch`."""
        batch = byte_changes(changes)
        was_behind = self.is_behind
        self._backlog.add(batch, sum(len(key) + len(value or b"") for key, value in batch))
        if self.is_behind:
            self._newest.batch((key, (value,)) for key, value in batch)
        elif was_behind:
            self._newest = MemoryEngine()

    def snapshot(self) -> Generator[Row[bytes]]:
        """See `Engine.snapshot`."""
        changed = {key: value[0] for key, value, _ in self._newest.snapshot() if value}
        if self._inner is not None:
            yield from (row for row in self._inner.snapshot() if row[0] not in changed)
        yield from ((key, value, 0) for key, value in changed.items() if value is not None)

    def flush(self) -> None:
        """Write as much of the backlog as fits, and sync."""
        self._backlog.write()
        if self._inner is not None and not self.is_behind:
            self._newest = MemoryEngine()
            self._inner.flush()

    def rewrite(self) -> None:
        """Replace the files by new ones with only the live rows. These are in memory meanwhile."""
        rows = [(key, value) for key, value, _ in self.snapshot()]
        stats = self.stats()
        with contextlib.suppress(EngineError):  # its files are removed anyway
            self.close()
        self._replaced = stats
        self._inner = None
        self._backlog = Backlog(self._directory, self._write)
        self._newest = MemoryEngine()
        self.batch(rows)

    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        old = self._replaced
        new = EngineStats() if self._inner is None else self._inner.stats()
        return EngineStats(old.user_bytes + new.user_bytes, old.written_bytes + new.written_bytes)

    def close(self) -> None:
        """See `Engine.close`."""
        try:
            if self._inner is not None:
                self._inner.close()
        except EngineError:
            if not self.is_behind:  # otherwise RocksDB only repeats that its last write failed
                raise

    def _write(self, batch: list[Change[bytes]]) -> None:
        if self._inner is None:
            self._inner = self._create()
        self._inner.batch(batch)
