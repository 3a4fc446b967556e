"""The values between the committer and its caller: append handles, jobs, and the end of a log."""

from collections.abc import Sequence
from dataclasses import dataclass
from sys import is_finalizing
from threading import Lock
from typing import Final

from wal.arguments import as_timeout
from wal.errors import ClosedLogError, WalError
from wal.frame import FRAME_BYTES_MIN, Buffer, Record, frame_head, frame_size, padding_for
from wal.operations import Operation

OWN_RECORD: Final = object()
"""Context of the log's own records. Their handles can be waited for. `Log.on_complete` gets them only if
they fail."""
NO_TIMEOUT: Final = -1
"""With this timeout, `threading.Lock.acquire` waits without a limit."""


class AppendHandle:
    """Says when the records of one `append` are durable, and where they are.

    The handle of a `flush` has no records. It completes when everything before it is durable.
    """

    __slots__ = (
        "_waiting",
        "_woken",
        "again",
        "context",
        "error",
        "is_atomic",
        "positions",
        "records",
        "remaining",
        "size",
        "synced",
    )

    def __init__(self, records: Sequence[Record], context: object, *, again: bool = False) -> None:
        """Only `Committer.submit` and similar calls create handles."""
        self.records = tuple(records)
        self.again = again
        """Whether the records are copies of batches that are already in the log."""
        self.is_atomic = False
        """Whether a policy counts all its records as one write."""
        self.size = 0
        """The bytes that the records take in the log, with their framing."""
        for record in self.records:
            self.size += frame_size(len(record.body))
        self.remaining = len(self.records) or 1
        """Records that are not complete yet. A flush counts as one."""
        self.positions: list[int] = []
        """The position of each record in the log, added when a job takes that record."""
        self.context = context
        """Any object of the caller's, by which it recognises this append in `Log.on_complete`."""
        self.error: WalError | None = None
        self.synced = False
        """Whether everything was durable when the handle completed. This is False for a buffered log."""
        self._woken = False
        """Whether `wake_waiter` has released `_waiting`, because the append has completed or failed."""
        self._waiting: Lock | None = None
        """Held until `wake_waiter`. A lock costs a tenth of an `Event`, and most handles complete before
        anything waits for them."""
        # A handle with a context of the caller's is reported through `Log.on_complete`, so it needs no lock.
        if context is None or context is OWN_RECORD:
            self._waiting = Lock()
            self._waiting.acquire()

    @property
    def complete(self) -> bool:
        """Whether every record is as safe as the log's policy promises."""
        return self.remaining == 0 and self.error is None

    @property
    def durable(self) -> bool:
        """Whether every record is known to be durable."""
        return self.synced and self.error is None

    def wait(self, timeout_s: float | None = None) -> None:
        """Wait until the append is complete. Raises the log's error if it fails, or TimeoutError.

        On a full disk, this waits until there is space. An append that was given a `context` cannot be waited for,
        because `Log.on_complete` reports it.
        """
        if self._waiting is None:
            raise ValueError("an append with a context completes through on_complete, not wait()")
        if not self._woken:
            # While Python exits, the log's thread is stopped, so the wait would never end.
            if is_finalizing():
                raise ClosedLogError(
                    "Python is exiting, and this write is not durable; close the log first"
                )
            seconds = NO_TIMEOUT if timeout_s in (None, NO_TIMEOUT) else as_timeout(timeout_s)
            if not self.ends_within(seconds):
                raise TimeoutError(f"not durable after {timeout_s} s")
        if self.error is not None:
            raise self.error

    def ends_within(self, seconds: float) -> bool:
        """Wait at most this long, and tell whether the handle has completed or failed."""
        # While Python exits, the log's thread no longer runs, so waiting cannot help.
        if self._woken or self._waiting is None or is_finalizing():
            return self._woken
        # The lock is held until the append ends, so acquiring it is the wait.
        if self._waiting.acquire(True, seconds):
            self._waiting.release()  # for other waiting threads
        return self._woken

    def wake_waiter(self) -> None:
        """Wake a waiting thread. The driver calls this when `complete` or `error` is set."""
        if self._waiting is not None and not self._woken:
            self._woken = True
            self._waiting.release()


@dataclass(slots=True)
class Job:
    """Operations to perform in order, and what they make durable. It never changes.

    It is not frozen, because that costs 2 µs: as long as the rest of the work for a small record.
    """

    operations: tuple[Operation, ...]
    handles: tuple[AppendHandle, ...]
    """One per record, in order, and those of flushes."""
    end: int
    """Position after the last frame."""
    frames: int
    entries: int
    bytes_written: int
    number: int
    durable: int
    """Everything before this position is durable once the operations are done."""
    syncs: int = 1
    """How many of the operations make the content of a segment durable."""
    alone: bool = False
    """Whether no other job may be under way at the same time, because this one prepares or frees space."""


@dataclass(slots=True)
class Head:
    """The end of the log. `number` 0 means that no segment exists yet."""

    number: int = 0
    uid: int = 0
    """The random number that all frames of the current segment carry, unlike old frames in a reused file."""
    offset: int = 0
    filled_to: int = 0
    """Bytes of the file that hold zeros or old data. Writing to them changes no metadata."""
    sequence: int = 0
    """The sequence number of the next frame."""
    durable: int = 0
    """The position up to which the log is synced."""
    oldest: int = 1
    """Number of the oldest segment in use."""
    dropped_to: int = 0
    """Bytes of the file that were dropped from the page cache."""
    dirty: int = 0
    """Bytes written since the last sync, or since their writeback was started."""

    @property
    def position(self) -> int:
        """Position behind the last frame."""
        # This is `position_at` without a call, because it is used per job.
        return self.number << 32 | self.offset

    def move_to_segment(self, number: int, uid: int, *, filled_to: int) -> None:
        """Move the end of the log to the start of a new segment, whose file has `filled_to` bytes allocated already."""
        self.number = number
        self.uid = uid
        self.offset = 0
        self.filled_to = filled_to
        self.dropped_to = 0
        self.dirty = 0

    def add_frame(self, record: Record, buffers: list[Buffer]) -> None:
        """Append a record's frame (headers, body and padding) to `buffers`, and advance the end of the log past it."""
        length = FRAME_BYTES_MIN + len(record.body)
        headers = frame_head(self.uid, self.sequence, self.durable, length, record.header)
        parts = (headers, record.body, padding_for(length))
        buffers.extend(part for part in parts if part)
        self.sequence += 1
        self.offset += frame_size(len(record.body))
