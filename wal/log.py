"""A write-ahead log: open, append, read back, release, stop. `wal.plain` is a simpler interface to it.

In short:

    log, found = Log.open(OsFilesystem(), "/data/n1/wal", LogIdentity(cluster_id, 1))
    index = log.next_index(0)
    handle = log.append([batch_record(0, term, index, [entry])])
    handle.wait()                       # durable
    log.release(0, index, term)         # nothing up to index is needed any more
    log.seal_and_close()

Terms:

* A group is one of the Raft groups that share the log. A batch is a record with consecutive entries of one group.
* A segment is one file of the log. It is released when no group needs it, and its file may be kept as a "spare".
* The committer queues records and turns them into jobs, and the driver performs these, usually on its own thread.
* The reserve is disk space that the log allocates in advance, so that a full disk still takes small records.
* A log is "sealed" by a clean stop, and "poisoned" by an I/O error, after which it refuses all writes.
"""

import os
import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from numbers import Integral
from sys import is_finalizing
from typing import Final

import msgspec

from wal.arguments import as_number, as_path, as_unsigned, check_filesystem, wrong_type
from wal.committer import NODE_REMEDY, Committer, CommitterState
from wal.deleter import Deleter
from wal.driver import Driver, InlineDriver, JobRunner, OnComplete, ThreadDriver
from wal.errors import (
    ClosedLogError,
    CorruptLogError,
    FrameError,
    PoisonedLogError,
    ReleasedError,
    WalError,
    is_no_space,
)
from wal.filesystem import Filesystem, Lock, Space, TunableFilesystem
from wal.frame import (
    Kind,
    Record,
    RecordHeader,
    batch_of_bytes,
    record_of,
    release_record,
)
from wal.group_log import BatchRef, GroupLog
from wal.job import OWN_RECORD, AppendHandle, Head
from wal.operations import Unlink
from wal.pipeline import PipelineDriver
from wal.policy import (
    CAPABILITIES,
    RECOVERY_MODES,
    Capability,
    DriverName,
    Missing,
    RecoveryMode,
    SyncPolicy,
    fixed_changes,
    needs,
    with_fallbacks,
)
from wal.pool import Spare
from wal.recovery import Recovered, cut, recover, refuse_lost, refuse_torn
from wal.sealed import forget_sealed, write_sealed
from wal.segment import (
    LOCK_NAME,
    LogIdentity,
    number_of_position,
    offset_of_position,
    segment_name,
    spare_number,
)
from wal.segment_io import SegmentIO
from wal.segment_reader import SegmentReader

MakeDriver = Callable[[JobRunner, OnComplete], Driver]


_DRIVERS: Final[Mapping[DriverName, MakeDriver]] = {
    "thread": ThreadDriver,
    "inline": InlineDriver,
    "pipeline": PipelineDriver,
}


def _no_clock() -> int:
    """Return 0. This is the clock of a log that was opened without one."""
    return 0


def _ignore_handles(handles: Sequence[AppendHandle]) -> None:
    """Do nothing. This is `Log.on_complete` until the owner sets it."""


@dataclass(frozen=True, slots=True)
class OpenOptions:
    """How to open a log."""

    policy: SyncPolicy = field(default_factory=SyncPolicy)
    make_driver: MakeDriver | None = None
    """Creates the driver that performs the jobs; None: as the policy says."""
    draw_uid: Callable[[], int] = lambda: secrets.randbits(64)
    """Returns a fresh random u64 for each use of a segment. In the simulator it comes from the seed."""
    clock: Callable[[], int] = _no_clock
    """A monotonic clock in ns, for latencies and for groups that gather. Without one, latencies are 0,
    and a policy with `gather_us` is refused."""
    recovery: RecoveryMode = "default"
    known_end: int = 0
    """The owner knows the log to be durable up to this position. A log that ends before it is refused."""
    make_group: Callable[[], GroupLog] = field(default=GroupLog, kw_only=True)
    """Creates the index that is kept in memory for each group."""
    saves_reserve: bool = field(default=False, kw_only=True)
    """Whether opening and closing write no frame while `Log.is_reserve_low`. For an owner that opens a log often."""
    remedy: str = field(default=NODE_REMEDY, kw_only=True)
    """What the error of a poisoned log advises."""
    on_progress: Callable[[int, int], None] | None = field(default=None, kw_only=True)
    """Gets the bytes that recovery has read so far, and the size of all segments."""

    def __post_init__(self) -> None:
        """Check the types and values of the options, so that a mistake raises here and not while the log runs."""
        if not isinstance(self.policy, SyncPolicy):
            raise wrong_type("policy", "a SyncPolicy", self.policy)
        if self.recovery not in (*RECOVERY_MODES, None):
            raise ValueError(f"recovery: {self.recovery!r} is not one of {RECOVERY_MODES}")
        as_number("known_end", self.known_end)
        for name in ("make_driver", "draw_uid", "clock", "make_group", "on_progress"):
            value = getattr(self, name)
            is_omitted = value is None and name in ("make_driver", "on_progress")
            if not callable(value) and not is_omitted:
                raise wrong_type(name, "a function", value)


class LogStats(msgspec.Struct, frozen=True):
    """What a log did since it was opened. Latencies in ns cover the two seconds up to the newest sync."""

    syncs: int
    jobs: int
    frames: int
    entries: int
    bytes_written: int
    queued_bytes: int
    segments: int
    spares: int
    head: int
    durable: int
    sync_p50_ns: int
    sync_p99_ns: int
    sync_ns: int
    """The sum of all times in `sync_latency_us`."""
    disk_full: bool
    segments_released: int
    segments_recycled: int
    bytes_copied: int
    sync_entries: tuple[int, ...]
    """Syncs by number of entries: bucket n counts numbers below 2^n, from 0. Empty buckets at the end
    are left out."""
    sync_latency_us: tuple[int, ...]
    """Syncs by time in µs, in the same way."""
    missing: tuple[Missing, ...]
    """What the policy asked for and the file system cannot do, and what is used instead."""


class Log:
    """An open log. One writer per directory; `append` and `read` from one thread."""

    def __init__(
        self,
        fs: Filesystem,
        directory: str,
        lock: Lock,
        runner: JobRunner,
        *,
        options: OpenOptions | None = None,
        missing: tuple[Missing, ...] = (),
    ) -> None:
        """Start the driver. Use `Log.open`."""
        options = options or OpenOptions()
        self.directory = directory
        self.identity = runner.committer.chain.identity
        """The owner of the log."""
        self.on_complete: OnComplete = _ignore_handles
        """Called with completed (or failed) handles that have a context, on the driver's thread.

        If one of the log's own records fails, this gets its handle with `error` set.
        """
        self._fs = fs
        self._lock = lock
        """The directory's lock file, which keeps other writers out until the log is closed."""
        self._runner = runner
        """Performs the committer's jobs on the disk for the driver, and counts them."""
        self._committer = runner.committer
        self._reader = SegmentReader(fs, directory, runner.io.deleter)
        self._closed = False
        self._missing = missing
        """The features that the policy asked for and the file system lacks, each with its replacement."""
        self._saves_reserve = options.saves_reserve
        """Whether to leave out the SEAL record at a clean stop if the disk is full and little of the reserve is
        left."""
        # Fit the segment size to the free space first, because the driver begins to allocate files when it starts.
        self.look_at_disk()
        # No thread can start while Python exits, so the caller then writes ("inline").
        driver_name: DriverName = "inline" if is_finalizing() else self.policy.driver
        make_driver = options.make_driver or _DRIVERS[driver_name]
        self._driver = make_driver(runner, self._report_completed)

    @classmethod
    def open(
        cls,
        fs: Filesystem,
        directory: str | os.PathLike[str],
        identity: LogIdentity,
        options: OpenOptions | None = None,
    ) -> tuple[Log, Recovered]:
        """Lock, recover and open a directory (created if missing). Return the log and its content.

        Raises LockedError, CorruptLogError, LostLogError (`OpenOptions.known_end`), TornTailError
        (strict recovery), IdentityMismatchError, OtherFormatError. Then the directory is unchanged.
        Raises OSError. After any error the lock is released. `LogStats.missing` says what the policy
        asked for and the file system cannot do.
        """
        options = options or OpenOptions()
        _check_open_arguments(fs, identity, options)
        directory = as_path("directory", directory)
        fs.mkdirs(directory)
        # If a step fails, `undo` closes what the earlier steps have opened. `pop_all` cancels that on success.
        with ExitStack() as undo:
            lock = fs.lock(f"{directory}/{LOCK_NAME}")
            undo.callback(lock.release)
            found = recover(
                fs,
                directory,
                identity,
                make_group=options.make_group,
                on_progress=options.on_progress,
            )
            refuse_lost(found, options.known_end)
            if options.recovery == "strict":
                refuse_torn(found)
            _clean_end(fs, found, options.policy.reserve)
            capabilities = _capabilities_for(fs, directory, options.policy)
            policy, missing = with_fallbacks(options.policy, capabilities)
            committer = _committer_at(found, identity, replace(options, policy=policy))
            io = SegmentIO(fs, directory, policy)
            # A real disk can take seconds to delete a file, so a separate thread does that.
            if getattr(fs, "has_slow_unlink", False):
                io.deleter = Deleter(fs, directory)
                undo.callback(io.deleter.close)
            _find_spares(fs, directory, committer, io)
            runner = JobRunner(committer, io, options.clock)
            log = cls(fs, directory, lock, runner, options=options, missing=missing)
            undo.callback(log._driver.close)
            # Each start writes an OPEN record, unless the owner wants to save a low reserve. Then a sync replaces the
            # record. A new log (`found.number` is 0) always writes it, which creates the first segment.
            if options.saves_reserve and found.number and log.is_reserve_low:
                log.flush(OWN_RECORD)  # an OPEN record at each start would use up the reserve
            else:
                log.append([record_of(RecordHeader(Kind.OPEN))], context=OWN_RECORD)
            undo.pop_all()
        return log, found

    def append(self, records: Sequence[Record], context: object = None) -> AppendHandle:
        """Queue records after all earlier ones. The handle says when they are durable.

        In a buffered log it says when the operating system has them (`wal.policy.Commit`). A handle with
        a `context` completes through `on_complete`, others by `wait`. Raises PoisonedLogError,
        DiskFullError (too much is queued), RecordTooLargeError, ClosedLogError. The batches of a group
        must be consecutive. A wrong record raises TypeError or ValueError, and nothing is queued.
        """
        return self._driver.submit(partial(self._committer.submit, records, context))

    def next_index(self, group: int) -> int:
        """Return the index at which the next batch of a group must begin."""
        return self._committer.queue.next_index(as_unsigned("group", group, 32))

    def append_as_one(self, records: Sequence[Record], context: object = None) -> AppendHandle:
        """Queue records as `append` does, but count them as one write towards the policy's limit of writes per sync.

        This does not make them atomic on the disk: a crash may keep only the first few.
        """

        def submit() -> AppendHandle:
            handle = self._committer.submit(records, context)
            handle.is_atomic = True
            return handle

        return self._driver.submit(submit)

    def append_entries(
        self, group: int, term: int, entries: Sequence[bytes]
    ) -> tuple[AppendHandle, int] | None:
        """Queue one batch at the end of a group. Return its handle and its first index; None if the queue is full.

        The arguments are not checked, so this is for `wal.plain`.

        An empty queue accepts a batch of any size.
        """
        committer = self._committer
        # The queue supplies the index. If the caller counted, a Ctrl-C between queueing and counting would
        # leave its counter behind.
        first = committer.queue.next_index(group)
        batch = batch_of_bytes(group, term, first, entries)
        queued = committer.queue.queued_bytes
        if queued and queued + len(batch.body) > committer.policy.queue_bytes_max:
            return None
        # `insist` skips the committer's own checks of the record and of the queue's size.
        handle = self._driver.submit(partial(committer.insist, (batch,), None))
        return handle, first

    def insist(self, records: Sequence[Record], on_queued: Callable[[], None]) -> AppendHandle:
        """Queue records even if the queue is full. Use this only for records that `wal` itself has made.

        Once the records are queued, `on_queued` is called, before any of them is written. That happens even if a
        Ctrl-C interrupts this call. If nothing was queued, it is not called.
        """

        def submit() -> AppendHandle:
            bytes_before = self._committer.queue.queued_bytes
            try:
                return self._committer.insist(records, None)
            finally:
                # A Ctrl-C may come before or after the queueing. Only the queue's size tells which.
                if self._committer.queue.queued_bytes > bytes_before:
                    on_queued()

        return self._driver.submit(submit)

    def withdraw(self, error: WalError) -> bool:
        """If the log waits for disk space, fail the queued batches and flushes with `error`, and wake their callers.

        Return whether there were any. This is safe only if each batch was appended alone, and no other queued record
        refers to a queued batch. A log of `open_wal` meets both conditions.
        """
        victims: list[AppendHandle] = []

        def withdraw() -> AppendHandle:
            victims.extend(self._committer.withdraw(error))
            return AppendHandle((), None)  # unused, but `Driver.submit` expects a handle

        self._driver.submit(withdraw)  # runs it under the driver's lock
        for handle in victims:
            handle.wake_waiter()
        return bool(victims)

    def group(self, number: int) -> GroupLog:
        """Return the index of a group, with the records that are being written. The driver changes it."""
        return self._committer.groups.get(number) or self._committer.make_group()

    def has_segment(self, number: int) -> bool:
        """Tell whether the file of a segment exists."""
        return self._fs.exists(f"{self.directory}/{segment_name(number)}")

    @property
    def policy(self) -> SyncPolicy:
        """The policy in force, with the replacements for what is `LogStats.missing`."""
        return self._committer.policy

    def change_policy(self, policy: SyncPolicy) -> AppendHandle:
        """Use another policy, also for queued records. The handle says when all earlier appends are durable.

        Only `commit`, the `gather_` and `job_` fields, `queue_bytes_max` and `fill_step_bytes` can change.
        Raises ValueError for any other change, and what `append` raises.
        """
        if not isinstance(policy, SyncPolicy):
            raise wrong_type("policy", "a SyncPolicy", policy)
        # Replace what this file system cannot do, as `open` did. Otherwise such a field would count as a change.
        present = set(CAPABILITIES) - {missing.capability for missing in self._missing}
        policy, _ = with_fallbacks(policy, present)
        if fixed := fixed_changes(self.policy, policy):
            raise ValueError(f"a running log cannot change {', '.join(fixed)}; open it again")
        if policy.gather_us and self._runner.clock is _no_clock:
            raise ValueError("a policy with gather_us needs OpenOptions.clock")
        return self._driver.submit(partial(self._committer.change_policy, policy))

    def append_again(self, records: Sequence[Record], context: object = None) -> AppendHandle:
        """Queue exact copies of live batches. A durable copy replaces the original.

        Until the handle is durable, the original can still be read. After that its segment may be
        released. So a group that writes little does not keep old segments. Raises as `append` does.
        """
        return self._driver.submit(lambda: self._committer.submit_again(records, context))

    def flush(self, context: object = None) -> AppendHandle:
        """Make everything durable that was appended so far.

        The handle says when. Raises as `append` does. Only logs that gather or are buffered need it.
        Others write at once.
        """
        return self._driver.submit(lambda: self._committer.flush(context))

    def release(self, group: int, index: int, term: int) -> AppendHandle:
        """Record that `group` no longer needs entries up to `index`.

        When this is durable, it frees segments. It is accepted even if the queue is full, because it
        frees space. Raises ValueError if `index` is inside a batch.
        """
        # Close the files of segments that earlier calls have released, because an open file keeps its disk space.
        self._reader.close_before(self._committer.head.oldest)
        records = [release_record(group, index, term)]
        return self._driver.submit(lambda: self._committer.insist(records, OWN_RECORD))

    def end_segment(self) -> None:
        """Begin a new segment with one of the next records, because only whole segments are released."""
        self._committer.reserve.ending = self.head_number

    def read(self, group: int, ref: BatchRef) -> Record:
        """Read a durable batch. Both CRCs and its position are checked.

        Raises CorruptLogError, ReleasedError, ClosedLogError. It never returns damaged bytes.
        """
        as_unsigned("group", group, 32)
        if not isinstance(ref, BatchRef):
            raise wrong_type("ref", "a BatchRef", ref)
        try:
            self._reader.close_before(self._committer.head.oldest)
            self._check_readable(ref)
            return self._reader.read(group, ref)
        except (FrameError, FileNotFoundError) as error:
            # Rule out two harmless causes before reporting corruption: the log's thread may have
            # released the segment during the read, or the caller may have named the wrong group.
            self._check_readable(ref)
            # Iterate over a copy, because the log's thread may add a group meanwhile.
            groups = self._committer.groups.copy()
            owners = [
                owner for owner, log in groups.items() if log.by_base.get(ref.base_index) == ref
            ]
            if owners and group not in owners:
                raise ValueError(f"that batch belongs to group {owners[0]}, not {group}") from None
            raise CorruptLogError(
                self.directory,
                ref.position,
                str(error),
                cause=error if isinstance(error, FrameError) else None,
            ) from None

    def _check_readable(self, ref: BatchRef) -> None:
        """Raise if the log is closed, or the segment with this batch was released."""
        if self._closed:
            raise ClosedLogError("the log is closed")
        number = number_of_position(ref.position)
        if number < self._committer.head.oldest:
            raise ReleasedError(
                f"{segment_name(number)} was released, because none of its records is needed"
            )

    @property
    def disk_full(self) -> bool:
        """Whether the reserve could not be prepared, or records wait for space; see `retry`."""
        return self._committer.reserve.cramped or self._committer.state is CommitterState.FULL

    @property
    def waits_for_space(self) -> bool:
        """Whether nothing more can be written, because the next record does not fit the reserve."""
        return self._committer.state is CommitterState.FULL

    @property
    def holds_back(self) -> bool:
        """Whether records wait for space before any byte of them is written. A `retry` alone does not end it."""
        return self._committer.reserve.holds_back

    @property
    def prepared_bytes(self) -> int:
        """Bytes that can be appended even if other programs take all free space."""
        return self._committer.reserve.ahead

    @property
    def reserve_bytes(self) -> int:
        """The minimum of `prepared_bytes` that the log tries to keep."""
        return self._committer.pool.reserve_bytes

    @property
    def is_reserve_low(self) -> bool:
        """Whether less than an eighth of the reserve is left; for a log without a reserve, whether the disk is full.

        While this is true, the owner should write only release records that free a segment.
        """
        if not self.reserve_bytes:
            return self.disk_full
        return self.prepared_bytes < self.reserve_bytes // 8

    @property
    def segment_bytes(self) -> int:
        """Approximate size of a segment. It is smaller while the disk has little space."""
        return self._committer.pool.segment_bytes

    @property
    def older_bytes(self) -> int:
        """Size of the files of all segments before the current one."""
        return sum(self._committer.chain.sizes.copy().values())

    @property
    def head_number(self) -> int:
        """Number of the current segment; 0 before the first."""
        return self._committer.head.number

    @property
    def durable(self) -> int:
        """Position up to which the log is durable; byte 0 of the first segment before that exists."""
        return self._committer.head.durable

    @property
    def written(self) -> int:
        """Position up to which the operating system has the log. In a buffered log it is ahead of `durable`."""
        return self._committer.written

    @property
    def bytes_written(self) -> int:
        """Bytes of all completed writes. Unlike `durable`, it also grows in a buffered log."""
        return self._runner.bytes_written

    @property
    def sync_totals(self) -> tuple[int, int]:
        """The number of syncs, and the time that they have taken with their writes (ns)."""
        return self._runner.syncs, self._runner.sync_ns

    @property
    def queued_bytes(self) -> int:
        """Bytes that were submitted and are not durable yet."""
        return self._committer.queue.queued_bytes

    def look_at_disk(self, *, working_bytes: int = 0) -> Space:
        """Measure and return the free space of the disk. If little is free, the log switches to smaller segments.

        Call this often. `open` calls it once. `working_bytes` is space that the owner needs temporarily in order to
        free space, and that the log must leave alone (see `Space.room_beside`).
        """
        # A released segment keeps its disk space while its file is open for reading.
        if self._reader.open_files:
            self._reader.close_before(self._committer.head.oldest)
        space = self._fs.space(self.directory)
        self._committer.pool.fit(space.room_beside(working_bytes))
        return space

    def retry(self) -> None:
        """Try a job again that found no space. The caller decides how often."""
        self._driver.retry()

    def stats(self) -> LogStats:
        """Return counters and latencies."""
        runner = self._runner
        committer = self._committer
        head = committer.head
        p50_ns, p99_ns = runner.times.quantiles(0.5, 0.99)
        return LogStats(
            syncs=runner.syncs,
            jobs=runner.jobs,
            frames=runner.frames,
            entries=runner.entries,
            bytes_written=runner.bytes_written,
            queued_bytes=committer.queue.queued_bytes,
            segments=head.number - head.oldest + 1 if head.number else 0,
            spares=len(committer.pool),
            head=head.position,
            durable=head.durable,
            sync_p50_ns=p50_ns,
            sync_p99_ns=p99_ns,
            sync_ns=runner.sync_ns,
            disk_full=self.disk_full,
            segments_released=committer.chain.released,
            segments_recycled=committer.chain.recycled,
            bytes_copied=committer.builder.bytes_copied,
            sync_entries=_without_empty_end(runner.sync_entries),
            sync_latency_us=_without_empty_end(runner.sync_latency_us),
            missing=self._missing,
        )

    def seal_and_close(self) -> bool:
        """Stop cleanly: everything queued becomes durable, and then a note that the log ended here.

        With this note, damage of any byte of the log is recognised as corruption. Returns False for a
        log that closes without it, because it is poisoned or has no space. Waiting handles then end with
        an error. A second call, also after `abort`, does nothing.
        """
        if self._closed:
            return False
        try:
            self._queue_last_write()
            if self.disk_full:
                self._driver.retry()  # a last attempt, in case space was freed meanwhile
            self._driver.close()  # waits until the queued records are written
            if not self._await_deletions():
                return False
            head = self._committer.head
            is_running = self._committer.state is CommitterState.RUNNING
            # A clean stop needs a log that is neither full nor poisoned, and that is synced up to its end.
            if not is_running or head.durable != head.position:
                return False
            return self._write_sealed(head.position)
        finally:
            self._close()

    def _queue_last_write(self) -> None:
        """Queue the SEAL record that marks a clean stop.

        If the disk is full and the owner wants the last of the reserve saved, queue only a flush, which takes no
        space.
        """
        must_save_reserve = self._saves_reserve and self.disk_full and self.is_reserve_low
        queue_last = self._committer.finish if must_save_reserve else self._committer.seal
        with suppress(PoisonedLogError):  # `seal_and_close` finds that in the committer's state
            self._driver.submit(partial(queue_last, OWN_RECORD))

    def _await_deletions(self) -> bool:
        """Wait for the pending deletions. Return False if one has failed, except for lack of space."""
        deleter = self._runner.io.deleter
        return deleter is None or deleter.wait() or deleter.failure is None

    def _write_sealed(self, end: int) -> bool:
        """Write the file that proves a clean stop at `end`. Return False if the disk has no space for it."""
        try:
            write_sealed(self._fs, self.directory, end)
        except OSError as error:
            if is_no_space(error):
                return False
            raise
        return True

    def abort(self) -> None:
        """Close without a seal, as after a crash. Queued records may or may not be written."""
        if self._closed:
            return
        try:
            self._driver.close()
        finally:
            self._close()

    def disown(self) -> None:
        """In a forked child, close the inherited lock. The parent keeps the log, and the child must not use it."""
        if not self._closed:
            self._lock.release()

    def _close(self) -> None:
        """Fail the unfinished handles, close the files, and unlock the directory."""
        self._closed = True
        try:
            victims = self._committer.close()
            for handle in victims:
                handle.wake_waiter()
            if victims:
                self._report_completed(victims)
            self._reader.close()
            if deleter := self._runner.io.deleter:
                deleter.close()  # the next owner of the directory may reuse a spare file
        finally:
            self._lock.release()

    def _report_completed(self, handles: Sequence[AppendHandle]) -> None:
        """Pass finished handles to `on_complete`.

        Handles without a context are left out, because their callers use `wait`. The handles of records that the log
        appends itself (`OWN_RECORD`) are passed on only if they failed.
        """
        reported = []
        for handle in handles:
            if handle.context is None:
                continue
            if handle.context is not OWN_RECORD or handle.error is not None:
                reported.append(handle)
        if reported:
            self.on_complete(reported)


def _check_open_arguments(fs: Filesystem, identity: LogIdentity, options: OpenOptions) -> None:
    """Raise TypeError or ValueError for a wrong argument of `Log.open`, before any file changes."""
    check_filesystem(fs)
    if not isinstance(identity, LogIdentity):
        raise wrong_type("the log's identity", "a LogIdentity", identity)
    if not isinstance(options, OpenOptions):
        raise wrong_type("options", "OpenOptions", options)
    if options.policy.gather_us and options.clock is _no_clock:
        raise ValueError("a policy with gather_us needs OpenOptions.clock")
    now = options.clock()
    if not isinstance(now, Integral):
        raise wrong_type("the result of clock", "an integer, as from time.monotonic_ns", now)


def _without_empty_end(buckets: Sequence[int]) -> tuple[int, ...]:
    """Return the buckets up to the last one that is not empty."""
    used = len(buckets)
    while used and not buckets[used - 1]:
        used -= 1
    return tuple(buckets[:used])


def _capabilities_for(fs: Filesystem, directory: str, policy: SyncPolicy) -> frozenset[Capability]:
    """Return the optional I/O features, such as O_DIRECT, that work in `directory`.

    If the policy needs none of them, return an empty set without probing the file system.
    """
    if not needs(policy):
        return frozenset()
    if isinstance(fs, TunableFilesystem):
        return fs.capabilities(directory)
    return frozenset({"fallocate"})  # `File.allocate`, which every file system of ours has


def _clean_end(fs: Filesystem, found: Recovered, reserve_bytes: int) -> None:
    """Prepare a recovered log for appending. Both steps are durable when this returns.

    Unless the log was stopped cleanly, cut off what follows its last valid record, but keep up to `reserve_bytes` as
    zeros. Then remove the file SEALED, because the end position in it is about to become wrong.
    """
    if not found.sealed:
        cut(fs, found, reserve_bytes)
    forget_sealed(fs, found.directory)


def _committer_at(found: Recovered, identity: LogIdentity, options: OpenOptions) -> Committer:
    """Return a committer that continues writing where the recovered log ends."""
    groups = {number: log.copy() for number, log in found.groups.items()}
    head = Head(sequence=found.sequence)
    sizes = dict(found.segments)
    if found.number:  # 0 for a log without segments
        head.number = found.number
        head.uid = found.uid
        head.offset = offset_of_position(found.end)
        # The whole file of the current segment is allocated already. `sizes` keeps only the older segments.
        head.filled_to = sizes.pop(found.number)
        head.durable = found.end
        head.oldest = min(found.segments)
    return Committer(
        options.policy,
        identity,
        head,
        groups,
        options.draw_uid,
        segment_sizes=sizes,
        make_group=options.make_group,
        remedy=options.remedy,
    )


def _find_spares(fs: Filesystem, directory: str, committer: Committer, io: SegmentIO) -> None:
    """Give the directory's spare files to the pool for reuse. Delete those that are too small, or that it refuses."""
    for name in fs.listdir(directory):
        if spare_number(name) is None:
            continue
        with closing(fs.open_read(f"{directory}/{name}")) as file:
            spare = Spare(name, file.size())
        # A file below half the reserve may be left from an attempt to allocate the reserve on a full disk.
        is_too_small = 2 * spare.size < committer.pool.reserve_bytes
        if is_too_small or not committer.pool.add(spare):
            io.perform(Unlink(name))
