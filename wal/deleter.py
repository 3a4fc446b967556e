"""Deletes a log's files on a thread of its own, because freeing the blocks of a file can take seconds.

It only gets spare files. Recovery reads none of them, so a crash may leave any of them behind.

| Event | Effect |
|---|---|
| A crash or power cut | Spare files may remain. Recovery does not read them, and the log reuses or deletes them. |
| The disk is full | A file counts as used space until it is deleted. A write without space waits for pending deletions, one at a time. |
| The reserve's file is needed again during its deletion | The log waits before it creates the file. This only follows a crash or a lack of space. |
| A deletion fails | The next write poisons the log. A deletion that only lacked space is repeated. |
| `close()` | It waits for all pending deletions before it unlocks the directory. |

A disk in memory, as in the simulator, deletes files directly and without a thread, so its runs stay deterministic.

Every driver uses this thread, including `inline`. In power-loss mode, the emulated cache deletes files during a sync
of their directory, and appends wait for that.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from sys import is_finalizing

from wal.errors import is_no_space
from wal.filesystem import Filesystem, ReadFile
from wal.shutdown import settle_at_exit


class Deleter:
    """The deletions in one directory. Any thread may call it. Its own thread exists only while it has work."""

    def __init__(self, fs: Filesystem, directory: str) -> None:
        self._fs, self._directory = fs, directory
        self.pending: deque[str | ReadFile] = deque()
        """Names to delete and files to close, with the current or failed one. The disk's size bounds it."""
        self.failure: OSError | None = None
        self._changed = threading.Condition()
        self._syncing = threading.Lock()
        self._thread: threading.Thread | None = None
        settle_at_exit(self)

    def start(self, *files: str | ReadFile) -> None:
        """Queue these files, and repeat a deletion that found no space."""
        if is_finalizing():
            return
        with self._changed:
            self.pending += files
            if self.pending and self.is_settled() and self.failure is None:
                self._thread = threading.Thread(target=self._work, name="wal-delete", daemon=True)
                try:
                    self._thread.start()
                except RuntimeError:  # the process is at a limit, or exits
                    self._work()

    def is_settled(self) -> bool:
        """See `wal.shutdown.Writer`."""
        return (thread := self._thread) is None or not thread.is_alive()

    def wait(self, left: int = 0) -> bool:
        """Wait until at most `left` files are pending. Return False if a deletion fails first."""
        if not is_finalizing():
            self.start()
            with self._changed:
                self._changed.wait_for(lambda: len(self.pending) <= left or self.is_settled())
        return len(self.pending) <= left

    def close(self) -> None:
        """Finish the deletions. After a failure, leave the remaining files to the next recovery."""
        if not self.wait() and self.is_settled():
            while self.pending:
                if not isinstance(file := self.pending.pop(), str):
                    file.close()

    def sync_dir(self) -> None:
        """Sync the directory. A sync that follows a failed one proves nothing, so both threads get the error."""
        with self._syncing:
            if self.failure is not None:
                raise self.failure
            try:
                self._fs.sync_dir(self._directory)
            except OSError as error:
                self.failure = error
                raise

    def _work(self) -> None:
        continues = True
        while continues:
            is_done = self._delete(self.pending[0])
            with self._changed:
                if is_done:
                    self.pending.popleft()
                if not (continues := is_done and bool(self.pending)):
                    self._thread = None
                self._changed.notify_all()

    def _delete(self, file: str | ReadFile) -> bool:
        try:
            if isinstance(file, str):
                with suppress(FileNotFoundError):
                    self._fs.unlink(f"{self._directory}/{file}")
                self.sync_dir()  # some file systems return the space only now
            else:
                file.close()
        except OSError as error:
            if not is_no_space(error):
                self.failure = error
            return False
        except Exception as error:  # no caller may wait for a thread that has ended
            self.failure = OSError(f"a deletion failed: {error!r}")
            return False
        return True
