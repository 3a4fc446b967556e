"""`open_wal`: a log of byte strings that a program appends to, replays and trims.

Theory of operation
-------------------
This is a `Log` with one group and one term. Each call that appends is one batch, so it is atomic. A lock
orders the calls, and they wait for the disk outside of it, so threads share their syncs.

A `Log` releases only whole batches, and its sparse index knows few of their boundaries. So `trim` releases up to
the nearest known boundary. If that is not the exact index, it stores the index as the group's configuration,
which every checkpoint and every tool carries along.

When a full disk has left little of the reserve, the rest is kept for releases that free a segment. Other trims
then go only to the bookmark (`wal.bookmark`), which takes no new space. The trimmed index is the highest of the three.

`wal.plain_records` reads the records back, and `wal.plain_guard` notices if the log's file is deleted.

On disk, the log belongs to node 0 of the cluster `raftdeck-openwal`, and has group 0 and term 1. The configuration is
the trimmed index as a u64. A batch without a body stands for records that a repair has lost.

Terms: to "trim" is to remove the oldest records. A "release" is the record with which a `Log` drops its oldest
batches. The "reserve" is disk space that the log allocates in advance, so that a trim can be written to a full disk.
The "sparse index" knows the first batch of each MiB, which it calls a span. `Wal.raw` is the underlying `Log`.
"""

import os
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from sys import is_finalizing
from typing import Final, Self

from wal.arguments import (
    as_bytes,
    as_bytes_list,
    as_path,
    as_timeout,
    check_filesystem,
)
from wal.bookmark import ForeignBookmarkError
from wal.common.mutex import Mutex
from wal.common.system.clock import monotonic_ns
from wal.errors import (
    ClosedLogError,
    DiskFullError,
    IdentityMismatchError,
    LostLogError,
    PoisonedLogError,
    WalError,
)
from wal.filesystem import Filesystem, OsFilesystem
from wal.frame import Buffer, hard_state_record, release_record
from wal.job import AppendHandle
from wal.log import Log, LogStats, OpenOptions
from wal.plain_guard import FileGuard, remedy_for
from wal.plain_records import GROUP, TERM, Records
from wal.policy import RecoveryMode, SyncPolicy, policy_of_text
from wal.segment import LOCK_NAME, LogIdentity, number_of_position
from wal.shutdown import STOPPED
from wal.sparse import SparseGroupLog

OWNER: Final = LogIdentity(b"raftdeck-openwal", 0)
_BASE_POLICY: Final = SyncPolicy(spare_segments_max=2)
"""A node keeps up to 4 GiB of released segments for reuse. A program expects `trim` to free the disk."""
_SPACE_CHECK_S: Final = 0.05
"""A call that has waited this long checks whether the disk is full."""

_open_logs: Final[set[Wal]] = set()


def open_wal(
    directory: str | os.PathLike[str],
    policy: SyncPolicy | str = "natural",
    *,
    recovery: RecoveryMode = "default",
    fs: Filesystem | None = None,
    owner: LogIdentity = OWNER,
) -> Wal:
    """Open the write-ahead log in a directory, or create it. Opening verifies every record.

    `policy` is a `SyncPolicy`, or text such as "buffered" or "low_latency,io=direct". `recovery="strict"`
    refuses a torn tail instead of cutting it. `fs` replaces the real disk, for example with one that has
    faults. A log opens only with the `owner` that created it.

    Raises LockedError if the log is open already, IdentityMismatchError for the directory of a node,
    CorruptLogError, LostLogError, TornTailError, OtherFormatError and OSError.
    """
    path = os.path.abspath(as_path("directory", directory))
    if isinstance(policy, str):
        policy = policy_of_text(policy, _BASE_POLICY)
    options = OpenOptions(
        policy,
        clock=monotonic_ns,
        recovery=recovery,
        make_group=SparseGroupLog,
        saves_reserve=True,
        remedy=remedy_for(path),
    )
    fs = OsFilesystem() if fs is None else fs
    check_filesystem(fs)
    advice = "give open_wal a directory of its own"
    for inner in ("wal", "n1/wal"):  # where a node and a cluster keep their logs
        # Every log has a lock file. Refuse to create a new log in the directory of a node or a cluster.
        if fs.exists(f"{path}/{inner}/{LOCK_NAME}") and not fs.exists(f"{path}/{LOCK_NAME}"):
            raise IdentityMismatchError(f"{path} already holds a log in {inner}/; {advice}")
    try:
        log, found = Log.open(fs, path, owner, options)
    # This subclass of IdentityMismatchError has the right message already.
    except ForeignBookmarkError:
        raise
    except IdentityMismatchError as error:
        raise IdentityMismatchError(
            f"{path} holds the log of a node or of another owner; {advice}"
        ) from error
    try:
        trimmed = found.bookmark.trimmed_index if found.bookmark else 0
        return Wal(log, fs, trimmed=trimmed)
    except BaseException:
        log.abort()
        raise


class Wal:
    """An open write-ahead log, from `open_wal`. Records are numbered from 1. Any thread may use it.

    A call that writes returns when its change is durable; with the policy "buffered", when the operating
    system has it. It raises DiskFullError, ClosedLogError, PoisonedLogError after an error of the disk, or
    LostLogError if the log's file was deleted. After a TimeoutError the change may stay queued, and `flush`
    waits for it.

    `len(log)` is the number of records. Unlike a list, a log is true even if it is empty.
    """

    def __init__(self, log: Log, fs: Filesystem, *, trimmed: int = 0) -> None:
        """Use `open_wal`."""
        self.raw = log
        """The underlying `Log`, for its policy and counters. Do not write to it."""
        self._lock = Mutex()
        self._closed_reason = ""
        """Why the log takes no more calls; empty while it is open."""
        self._records = Records(log, fs, trimmed, self._check_open)
        """Knows which indexes are readable, and reads their records."""
        self._guard = FileGuard(log, fs, self._records)
        """Notices if the log's file is deleted, and keeps the bookmark file up to date."""
        self._submitted: AppendHandle | None = None
        """The handle of the newest `submit`, kept so that a later call can report its failure. One handle is enough,
        because the failure of an earlier `submit` also fails all that are queued behind it."""
        if self._records.trimmed > log.group(GROUP).last_index:
            # The log ends before the trimmed index, because a power cut or an old repair has lost trimmed records.
            # The release moves its end forward, so that their indexes are not used again.
            log.release(GROUP, self._records.trimmed, TERM)
        self._guard.check_file()
        # A forked child uses this set to close the logs that it has inherited.
        _open_logs.add(self)

    def __enter__(self) -> Self:
        """Return the log."""
        self._check_open()
        return self

    def __exit__(self, *_: object) -> None:
        """Close it."""
        self.close()

    def __len__(self) -> int:
        """Return how many records `replay` would yield."""
        return self._records.count()

    def __bool__(self) -> bool:
        """Return True, so that `if log:` tells a log from None."""
        return True

    @property
    def first_index(self) -> int:
        """The index of the oldest record; `last_index + 1` if the log is empty."""
        return self._records.live_from(1)

    @property
    def last_index(self) -> int:
        """The index of the newest acknowledged record, even if it was trimmed; 0 in a new log."""
        return self._records.last

    def append(self, record: Buffer, *, timeout_s: float | None = None) -> int:
        """Store a record, and return its index."""
        deadline_ns = None if timeout_s is None else _deadline(timeout_s)
        entry = record if type(record) is bytes else as_bytes("record", record)
        handle, index = self._enqueue([entry], deadline_ns)
        self._acknowledge(handle, index, deadline_ns)
        return index

    def append_many(self, records: Iterable[Buffer], *, timeout_s: float | None = None) -> range:
        """Store records with one sync, and return their indexes. A crash keeps all of them or none."""
        deadline_ns = _deadline(timeout_s)
        entries = as_bytes_list("records", records)
        if not entries:
            self._check_open()
            return range(0)
        handle, first = self._enqueue(entries, deadline_ns)
        self._acknowledge(handle, first + len(entries) - 1, deadline_ns)
        return range(first, first + len(entries))

    def submit(self, records: Iterable[Buffer]) -> PendingAppend:
        """Start an `append_many` without waiting for it. Records are stored in the order of the calls.

        `replay` shows them after their `wait`, a later `append` or a `flush`. If they fail and no `wait`
        reports it, the next call that appends, flushes or closes raises their error.
        """
        entries = as_bytes_list("records", records)
        if not entries:
            raise ValueError("records must not be empty")
        handle, first = self._enqueue(entries, None, is_awaited=False)
        return PendingAppend(self, handle, range(first, first + len(entries)))

    def replay(self, start: int | None = None) -> Iterator[tuple[int, bytes]]:
        """Yield (index, record) from `start`, or from the oldest record, to the `last_index` at this call.

        Records that are trimmed meanwhile are left out. Raises ReleasedError if `start` is trimmed already,
        and CorruptLogError instead of yielding damaged bytes.
        """
        self._check_open()
        if start is None:
            return self._records.between(1, self._records.last)
        return self._records.between(self._records.as_start(start), self._records.last)

    def read(self, index: int) -> bytes:
        """Return one record.

        Raises ReleasedError if it was trimmed or lost in a repair, ValueError if no record had this index yet,
        and CorruptLogError instead of returning damaged bytes.
        """
        self._check_open()
        index = self._records.as_index("index", index, self._records.last)
        if index == 0:
            raise ValueError("index 0 does not exist; records are numbered from 1")
        return self._records.read(index)

    def read_next(
        self, start: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[int, bytes]:
        """Return the first (index, record) of `replay(start)`. If there is none, wait until one is appended.

        The record stays in the log. Raises TimeoutError, ClosedLogError if another thread closes the log, and
        what `replay` raises.
        """
        deadline_ns = _deadline(timeout_s)
        self._check_open()
        index = 1 if start is None else self._records.as_start(start)
        while True:
            found = next(self._records.between(index, self._records.last), None)
            if found is not None:
                return found
            self._await_record(index, deadline_ns)

    def trim(self, index: int, *, timeout_s: float | None = None) -> None:
        """Remove all records up to and including `index`. Their indexes are never used again."""
        deadline_ns = _deadline(timeout_s)
        index = self._records.as_index("index", index, self._records.last)
        if self.raw.is_reserve_low:
            # Try to refill the reserve. If the disk is full, the trim goes ahead anyway.
            with suppress(DiskFullError):
                self._drain(deadline_ns)
        with self._locked():
            self._check_writable()
            # A repeated trim is written again, because the first one may have been interrupted.
            index = max(index, self._records.trimmed)
            must_save_reserve = self.raw.disk_full and self.raw.is_reserve_low
            # This trim would use the last of the reserve and free nothing, so store it only in the bookmark file.
            if must_save_reserve and not self._frees_segment(index):
                if not self._guard.store_trim(index):
                    raise self._no_space("nothing was trimmed, because that would free no segment")
                return
            handle = self._enqueue_trim(index)
        self._wait(handle, deadline_ns)
        with self._locked():
            self._guard.update_bookmark()
            self._guard.before_acknowledging(self._closed_reason)

    def flush(self, *, timeout_s: float | None = None) -> None:
        """Make all earlier changes durable, also with the policy "buffered"."""
        deadline_ns = _deadline(timeout_s)
        with self._locked():
            self._check_writable()
            self._check_submitted()
            handle = self.raw.flush()
            last = self.raw.next_index(GROUP) - 1
            # A flush always checks that the log's file still exists. Appends check that only now and then.
            self._guard.check_next_time()
        self._acknowledge(handle, last, deadline_ns)

    def stats(self) -> LogStats:
        """Return the counts of writes and syncs, and their latencies."""
        return self.raw.stats()

    def close(self) -> None:
        """Finish the queued changes, and release the directory. A second call does nothing.

        Raises the unreported error of a `submit`, and that of a buffered log that cannot sync what it has
        acknowledged. Raises LostLogError if it is the first call to find the log's file deleted.
        """
        failure = None
        submitted = self._submitted
        was_loss_reported = self._guard.failure is not None
        try:
            with suppress(ClosedLogError):
                self.flush()  # Ctrl-C may end this wait; the directory then stays locked
        except WalError as error:
            failure = error
        with self._locked():
            if self._closed_reason:
                return
            self._closed_reason = "the log is closed"
            _open_logs.discard(self)
            self._records.wake_readers()
            self._guard.close()
            # To seal is to mark a clean stop on the disk. A log that has failed must not claim one.
            is_sealed = self._guard.failure is None and self.raw.seal_and_close()
            self.raw.abort()  # does nothing if `seal_and_close` has run
        if failure is None:
            return
        # The flush has failed. Raise that only if it tells the caller of a loss that no other call has reported.
        if isinstance(failure, LostLogError):
            must_report = not was_loss_reported
        else:
            has_lost_submit = submitted is not None and not submitted.complete
            may_lose_acknowledged = not is_sealed and self.raw.policy.commit == "buffered"
            must_report = has_lost_submit or may_lose_acknowledged
        if must_report:
            raise failure

    # ---- writing -------------------------------------------------------------------------

    def _enqueue(
        self, entries: list[bytes], deadline_ns: int | None, *, is_awaited: bool = True
    ) -> tuple[AppendHandle, int]:
        """Queue a batch, and return its handle and its first index. If the queue is full, wait for room.

        A batch that the caller does not wait for is remembered, so that a later call can report its failure.
        """
        # Appends must not use the reserve, which is kept for `trim`. `_drain` raises unless space has returned.
        if self.raw.disk_full:
            self._drain(deadline_ns)
        while True:
            with self._locked():
                # The two `if`s only save calls in the usual case, in which neither check has anything to do.
                if self._closed_reason or self._guard.failure:
                    self._check_writable()
                if self._submitted is not None:
                    self._check_submitted()
                # None means that the queue is full. The loop then waits for it to empty, and tries again.
                queued = self.raw.append_entries(GROUP, TERM, entries)
                if queued is not None:
                    if not is_awaited:
                        self._submitted, _ = queued
                    return queued
            self._drain(deadline_ns)

    def _drain(self, deadline_ns: int | None) -> None:
        """Let the log retry its writes, and wait until everything queued is durable.

        Raises DiskFullError if the disk is still full after that.
        """
        with self._locked():
            self._check_writable()
            self._retry_for_space()
            # A flush completes only after everything before it, so it shows whether the disk takes writes.
            probe = self.raw.flush()
        with suppress(DiskFullError):
            self._wait(probe, deadline_ns)
        # Either the reserve could not be refilled, or the queued records could not be written.
        if self.raw.disk_full or not probe.complete:
            raise self._no_space("this call stored nothing")

    def _check_submitted(self) -> None:
        """Raise the error of the newest `submit` if it has failed, but only once.

        Otherwise the caller could store later records without noticing that earlier ones are missing.
        """
        handle = self._submitted
        if handle is None:
            return
        is_pending = handle.remaining > 0 and handle.error is None
        if is_pending:
            return
        self._submitted = None
        if isinstance(handle.error, DiskFullError):
            raise DiskFullError(
                f"{self.raw.directory}: the disk was full; an earlier submit and this call stored nothing."
                f" The log ends at index {self.raw.next_index(GROUP) - 1}"
            )
        if handle.error is not None:
            raise handle.error

    def _enqueue_trim(self, index: int) -> AppendHandle:
        """Queue the records that trim the log up to `index`. The caller holds the lock.

        A release must end at a batch boundary that the sparse index knows. If the nearest one is before `index`,
        a hard state stores the exact index.
        """
        boundary = index
        if index < self._records.last:
            first_kept, _ = self._records.span_of(index + 1)
            boundary = first_kept - 1
        records = []
        if boundary < index:
            # The vote (0) is unused. The index goes into the field for the group's configuration.
            records.append(hard_state_record(GROUP, TERM, 0, index.to_bytes(8, "little")))
        # Write a release if it is the only record of this trim, or if it drops more than earlier releases did.
        if boundary == index or boundary > self.raw.group(GROUP).released_index:
            records.append(release_record(GROUP, boundary, TERM))
            self._check_free_space()

        def note_trim() -> None:
            # Readers must learn of the trim before its segments are recycled. Otherwise a concurrent
            # replay would find other data there, and report corruption.
            self._records.trimmed = index

        return self.raw.insist(records, note_trim)

    def _frees_segment(self, index: int) -> bool:
        """Tell whether a trim up to `index` may free a segment file.

        It may if the first record that stays is in a later segment than the oldest unreleased record. It also may if
        it releases the last records of the log, because the current segment can then end early and be released.
        """
        released = self.raw.group(GROUP).released_index
        if index == self._records.last:
            return index > released
        _, oldest_position = self._records.span_of(released + 1)
        _, kept_position = self._records.span_of(index + 1)
        return number_of_position(kept_position) > number_of_position(oldest_position)

    def _acknowledge(self, handle: AppendHandle, last: int, deadline_ns: int | None) -> None:
        """Wait for a handle, then show the records up to `last` to readers. Raise if the write fails."""
        # `remaining` counts the records that are not stored yet. It stays above 0 if the write has failed.
        if handle.remaining:
            try:
                self._wait(handle, deadline_ns)
            except WalError as error:
                with self._locked():
                    newest = self._submitted
                    if newest is not None and newest.error is error:
                        # This call reports the error of that `submit`, so the next call must not raise it again.
                        self._submitted = None
                raise
        with self._locked():
            self._advance(last)

    def _advance(self, last: int) -> None:
        """Make the written records up to index `last` visible to readers, and wake those that wait.

        Raises instead if the log has failed or its file was deleted. The caller holds the lock.
        """
        self._guard.before_acknowledging(self._closed_reason)
        records = self._records
        if last > records.last:
            records.last = last
            if records.waiters:
                records.wake_readers()

    def _poll(self, handle: AppendHandle, last: int) -> bool:
        """Tell whether an append has completed or failed, without waiting for it.

        If it has completed, its records up to index `last` become visible to readers. If the log waits for disk
        space, this lets it try again, so that a caller who only polls still makes progress.
        """
        with self._locked():
            # After these errors the append counts as finished, and `PendingAppend.wait` raises them.
            with suppress(LostLogError, PoisonedLogError):
                # While Python exits, no thread writes. The retry then performs the queued jobs.
                is_stuck = self.raw.waits_for_space or is_finalizing()
                if is_stuck and not self._closed_reason:
                    self._retry_for_space()
                if not handle.complete:
                    return handle.error is not None
                self._advance(last)
            return True

    def _wait(self, handle: AppendHandle, deadline_ns: int | None) -> None:
        """Wait for a handle, and raise its error or TimeoutError.

        On a full disk, a `Log` would wait for space forever. So this wakes up regularly to check for that.
        It retries the write once, and then fails the queued appends with DiskFullError.
        """
        has_retried = False
        while True:
            wait_s = _SPACE_CHECK_S
            if deadline_ns is not None:
                left_s = max(0, deadline_ns - monotonic_ns()) / 1e9
                wait_s = min(wait_s, left_s)
            if handle.ends_within(wait_s):
                break
            if wait_s < _SPACE_CHECK_S:  # this wait has lasted until the deadline
                raise TimeoutError(
                    f"{self.raw.directory}: the disk did not answer in time; the change may still be stored"
                )
            with self._locked():
                if handle.error or handle.complete:
                    break
                self._check_writable()
                if is_finalizing():
                    self.raw.retry()  # the log's thread is stopped, so the caller writes
                if not self.raw.waits_for_space:
                    continue
                # The retry has not helped. Take the queued appends back, which fails their handles. A write that has
                # begun cannot be taken back, and neither can a trim.
                if has_retried:
                    has_withdrawn = self.raw.withdraw(self._no_space("this call stored nothing"))
                    if not has_withdrawn:
                        raise self._no_space("the change stays queued and may still be stored")
                has_retried = True
                self._retry_for_space()
        if handle.error is not None:
            raise handle.error

    def _retry_for_space(self) -> None:
        """Measure the free space, and let the log try again to prepare space and to write."""
        self._check_free_space()
        self.raw.retry()

    def _check_free_space(self) -> None:
        """Let the log fit its segments to the free space. Raise LostLogError if its directory was deleted."""
        try:
            self.raw.look_at_disk()
        except FileNotFoundError:
            self._guard.check_file()  # raises the clearer error
            raise

    def _no_space(self, outcome: str) -> DiskFullError:
        """Return the error for a full disk. `outcome` says what has happened to the change."""
        return DiskFullError(
            f"{self.raw.directory}: the disk is full; {outcome}. Free space, or trim more records"
        )

    def _locked(self) -> Mutex:
        """Return the lock for a `with` statement.

        While Python exits, a thread that holds the lock never runs again (`wal.shutdown`). Waiting for it would
        hang, so this replaces the lock. It also refuses further writes, because that thread's change is half done.
        """
        if is_finalizing() and self._lock.locked():
            self._lock = Mutex()
            self._guard.fail(STOPPED)
        return self._lock

    # ---- reading -------------------------------------------------------------------------

    def _await_record(self, index: int, deadline_ns: int | None) -> None:
        """Wait until a record with `index` or a higher one may be readable. The caller then checks again.

        Any new record ends the wait, and so does closing the log. Raises TimeoutError at the deadline, and
        ClosedLogError if the log is closed already or Python is exiting.
        """
        waiter = threading.Lock()
        waiter.acquire()  # `Records.wake_readers` releases it
        try:
            with self._locked():
                self._check_open()
                if self._records.live_from(index) <= self._records.last:
                    return
                if is_finalizing():
                    raise ClosedLogError(
                        f"{self.raw.directory}: Python is exiting; no record can arrive"
                    )
                self._records.waiters.add(waiter)
            left_s = None if deadline_ns is None else max(0, deadline_ns - monotonic_ns()) / 1e9
            if not waiter.acquire(True, as_timeout(left_s)):
                raise TimeoutError(f"{self.raw.directory}: no record arrived in time")
        finally:
            with self._locked():
                self._records.waiters.discard(waiter)

    # ---- refusing ------------------------------------------------------------------------

    def _check_writable(self) -> None:
        """Raise if the log is closed, or has failed."""
        self._check_open()
        if self._guard.failure is not None:
            raise self._guard.failure.with_traceback(None)

    def _check_open(self) -> None:
        if self._closed_reason:
            raise ClosedLogError(f"{self.raw.directory}: {self._closed_reason}")


class PendingAppend:
    """Records that `Wal.submit` has queued."""

    def __init__(self, wal: Wal, handle: AppendHandle, indexes: range) -> None:
        """Use `Wal.submit`. `handle` tracks the write, and `indexes` are those that the records will have."""
        self._wal = wal
        self._handle = handle
        self._indexes = indexes

    @property
    def done(self) -> bool:
        """Whether the records are stored or have failed, so that `wait` ends at once."""
        return self._wal._poll(self._handle, self._indexes[-1])

    def wait(self, timeout_s: float | None = None) -> range:
        """Wait until the records are stored, and return their indexes. Raises as `Wal.append` does."""
        self._wal._acknowledge(self._handle, self._indexes[-1], _deadline(timeout_s))
        return self._indexes


def _deadline(timeout_s: float | None) -> int | None:
    """Return the monotonic time (ns) at which a timeout ends; None for no timeout."""
    return None if timeout_s is None else monotonic_ns() + int(as_timeout(timeout_s) * 1e9)


def _disown_after_fork() -> None:
    """Close the inherited logs in a forked child.

    The child has no writer thread. It must neither write to its parent's logs nor keep them locked.
    """
    while _open_logs:
        wal = _open_logs.pop()
        # Another thread may have held the lock at the fork, and that thread does not exist in the child.
        wal._lock = Mutex()
        wal._closed_reason = "the log belongs to the parent process; open a log after the fork"
        wal.raw.disown()


os.register_at_fork(after_in_child=_disown_after_fork)
