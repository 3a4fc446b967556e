"""Makes sure that what a log of `open_wal` acknowledges cannot disappear unnoticed.

Before a call acknowledges, the guard notes a new durable end in the bookmark (`wal.bookmark`). Once in
`wal.guard.INTERVAL_NS` and per segment, it also checks that the log's file still exists.

The bookmark is a small file beside the log. It says how far the log was durable, so that the next open notices
missing data. It also stores the trimmed index, up to which the program has removed its oldest records.
"""

from contextlib import suppress

from wal.bookmark import Bookmark, BookmarkFile
from wal.common.system.clock import monotonic_ns
from wal.errors import LostLogError, PoisonedLogError, WalError, is_no_space
from wal.filesystem import Filesystem
from wal.guard import INTERVAL_NS, SegmentWatch
from wal.log import Log
from wal.plain_records import GROUP, Records
from wal.segment import number_of_position, offset_of_position


def remedy_for(directory: str) -> str:
    """Return what the error of a poisoned log advises."""
    return f"close {directory} and open it again"


class FileGuard:
    """The bookmark of one log, and the watch on its file. The caller holds the lock of `Wal`."""

    def __init__(self, log: Log, fs: Filesystem, records: Records) -> None:
        """Nothing is checked or written before the first `check_file`."""
        self.failure: WalError | None = None
        """Why the log takes no more writes, if the `Log` below does not know that."""
        self._log = log
        self._records = records
        self._watch = SegmentWatch("the program")
        """Checks that the current segment's file still exists. Its error calls the log's owner "the program"."""
        self._check_at_ns = 0
        """The monotonic time from which the next acknowledgement checks the file again."""
        self._bookmark = BookmarkFile(fs, log.directory)
        self._noted_end = 0
        """The durable position that was last written to the bookmark."""

    def before_acknowledging(self, closed_reason: str) -> None:
        """Raise if a write must not be acknowledged. Otherwise note the log's durable end in the bookmark.

        A write must not be acknowledged if the log has failed, or if its file was deleted. The file is checked only
        in a new segment or after `INTERVAL_NS`, and never once the log is closed (`closed_reason` is not empty).
        """
        if self.failure is not None:
            raise self.failure.with_traceback(None)
        is_new_segment = number_of_position(self._log.written) != self._watch.number
        is_check_due = is_new_segment or monotonic_ns() >= self._check_at_ns
        if is_check_due and not closed_reason:
            self.check_file()
        elif self._log.durable != self._noted_end:
            self.update_bookmark()

    def check_next_time(self) -> None:
        """Let the next acknowledgement check the file."""
        self._check_at_ns = 0

    def check_file(self) -> None:
        """Raise LostLogError if the log's file was deleted, and remember it, so that later writes fail too.

        The bookmark is updated in either case: after a loss, it tells the next open how much is missing.
        """
        try:
            self._watch.check(self._log)
            with suppress(OSError):  # the log works without a bookmark
                # Make sure that the bookmark file is open. If it is missing, create it with this content.
                self._bookmark.open(self._bookmark_now())
        except LostLogError as error:
            self.failure = error
            raise
        finally:
            self.update_bookmark()
        self._check_at_ns = monotonic_ns() + INTERVAL_NS

    def update_bookmark(self) -> None:
        """Write the durable position, the last index and the trimmed index to the bookmark, without a sync."""
        mark = self._bookmark_now()
        self._noted_end = mark.end
        try:
            self._bookmark.write(mark)
        except OSError:
            return  # the old content is still true: it only proves less

    def store_trim(self, index: int) -> bool:
        """Trim the log up to `index` by writing that index only to the bookmark, and syncing it.

        This is for a full disk, because overwriting the bookmark takes no new space. Return False if even that write
        finds no space. After any other I/O error, the log refuses further writes.
        """
        self.check_file()
        try:
            self._bookmark.open(self._bookmark_now())
            self._bookmark.write(self._bookmark_now()._replace(trimmed_index=index))
        except OSError as error:
            if is_no_space(error):
                return False
            raise self.fail(error.strerror or str(error)) from error
        # The next open may find the new index even if the sync fails, so the records count as trimmed already.
        self._records.trimmed = index
        try:
            self._bookmark.sync()
        except OSError as error:
            raise self.fail(error.strerror or str(error)) from error
        return True

    def fail(self, reason: str) -> WalError:
        """Refuse all further writes, and return the error."""
        directory = self._log.directory
        self.failure = PoisonedLogError(
            f"{directory}: {reason}; no further writes are acknowledged; {remedy_for(directory)}"
        )
        return self.failure

    def close(self) -> None:
        """Write the bookmark a last time."""
        self.update_bookmark()
        self._bookmark.close()

    def _bookmark_now(self) -> Bookmark:
        """Return what the bookmark should say now."""
        log = self._log
        # If the file was deleted, the next open must report all acknowledged records as lost, including
        # those that a buffered log has not synced.
        is_lost = isinstance(self.failure, LostLogError)
        # The log's thread keeps writing. So read the position first: the last index must cover it.
        end = log.written if is_lost else log.durable
        last_index = max(self._records.last, log.group(GROUP).last_index)
        if offset_of_position(end) == 0:
            end = 0  # the first segment has no durable frame yet
        return Bookmark(log.identity, end, last_index, self._records.trimmed)
