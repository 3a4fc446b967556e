"""Deletes a log's files on a thread of its own, because freeing the blocks of a file can take seconds.

It only gets spare files, which hold no part of the log. Recovery reads none of them, so a crash may leave any of
them behind. The thread also closes open files, because the last close of a deleted file frees its blocks.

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
        self._fs = fs
        self._directory = directory
        self.pending: deque[str | ReadFile] = deque()
        """Names to delete and files to close, oldest first. Each stays here until it is deleted or closed."""
        self.failure: OSError | None = None
        """The error of a failed deletion or directory sync. Once it is set, the thread never starts again."""
        self._changed = threading.Condition()
        """Guards `pending` and `_thread`, and is notified after each attempt to delete a file."""
        self._syncing = threading.Lock()
        """Held during `sync_dir`, so that one thread stores its error before the other one syncs."""
        self._thread: threading.Thread | None = None
        # When Python exits, give the thread a moment to finish.
        settle_at_exit(self)

    def start(self, *files: str | ReadFile) -> None:
        """Queue names to delete and open files to close, and start the thread unless it is running.

        The thread ends when a deletion finds no space. A later call, even without arguments, tries that deletion
        again. Nothing happens while Python exits, because no thread can start then.
        """
        if is_finalizing():
            return
        with self._changed:
            self.pending += files
            needs_thread = self.pending and self.is_settled()  # there is work, and no thread runs
            if needs_thread and self.failure is None:
                self._thread = threading.Thread(target=self._work, name="wal-delete", daemon=True)
                try:
                    self._thread.start()
                except RuntimeError:  # no thread can start, so the caller does the work
                    self._work()

    def is_settled(self) -> bool:
        """Tell whether no deleting thread is running (see `wal.shutdown.Writer`)."""
        thread = self._thread  # read once, because the thread clears it when it ends
        return thread is None or not thread.is_alive()

    def wait(self, left: int = 0) -> bool:
        """Wait until at most `left` files are pending. Return False if a deletion fails first."""
        if not is_finalizing():
            self.start()  # restarts the thread if it has ended for lack of space
            with self._changed:
                self._changed.wait_for(lambda: len(self.pending) <= left or self.is_settled())
        return len(self.pending) <= left

    def close(self) -> None:
        """Wait for the pending deletions.

        If one fails, close the queued open files here, and leave the remaining names for the next recovery to
        delete.
        """
        is_finished = self.wait()
        # If the thread is still alive, as when Python exits, the pending files still belong to that thread.
        if is_finished or not self.is_settled():
            return
        while self.pending:
            file = self.pending.pop()
            if not isinstance(file, str):  # an open file, not a name
                file.close()

    def sync_dir(self) -> None:
        """Sync the directory, for the deleter's thread or the log's. Once a sync has failed, all later ones raise.

        The kernel reports an error only once. If the deleter's sync got it, the log's next sync would succeed
        although its new segment may not be durable.
        """
        with self._syncing:
            if self.failure is not None:
                raise self.failure
            try:
                self._fs.sync_dir(self._directory)
            except OSError as error:
                self.failure = error
                raise

    def _work(self) -> None:
        """Delete the pending files in order, until none is left or a deletion fails."""
        while True:
            is_deleted = self._delete(self.pending[0])
            with self._changed:
                if is_deleted:
                    self.pending.popleft()
                is_last = not is_deleted or not self.pending
                if is_last:
                    # Clear this under the lock, so that a `start` with more files begins a new thread.
                    self._thread = None
                self._changed.notify_all()
            if is_last:
                return

    def _delete(self, file: str | ReadFile) -> bool:
        """Delete a name, or close an open file. Return whether that succeeded.

        Any error but a lack of space becomes `failure`, which poisons the log.
        """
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
