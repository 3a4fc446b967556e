"""`open_wal`: a log of byte strings that a program appends to, replays and trims.

Theory of operation
-------------------
This is a `Log` with one group and one term. Each call that appends is one batch, so it is atomic. A lock
orders the calls, and they wait for the disk outside of it, so threads share their syncs.

A `Log` releases only whole batches, and its sparse index knows few of their borders. So `trim` releases up to
the nearest known border. If that is not the exact index, it stores the index as the group's configuration,
which every checkpoint and every tool carries along.

`replay` reads the segments through files of its own and takes no lock. A concurrent `trim` may recycle such a
file, so a failed read is damage only if the wanted record is still live afterwards.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple, Self

from wal.arguments import (
    as_bytes,
    as_bytes_list,
    as_path,
    as_timeout,
    as_unsigned,
    check_filesystem,
    wrong_type,
)
from wal.common.system.clock import monotonic_ns
from wal.errors import (
    ClosedLogError,
    CorruptLogError,
    DiskFullError,
    IdentityMismatchError,
    ReleasedError,
    WalError,
)
from wal.filesystem import Filesystem, OsFilesystem
from wal.frame import (
    Buffer,
    Kind,
    batch_of_bytes,
    hard_state_record,
    release_record,
    split_batch_body,
)
from wal.group_log import GroupLog
from wal.job import AppendHandle
from wal.log import Log, LogStats, OpenOptions
from wal.policy import RecoveryMode, SyncPolicy, policy_of_text
from wal.reader import Frame, Stop, read_frames
from wal.segment import (
    LOCK_NAME,
    LogIdentity,
    number_of_position,
    offset_of_position,
    position_at,
    segment_name,
)
from wal.sparse import SparseGroupLog

OWNER: Final = LogIdentity(b"raftdeck-openwal", 0)
GROUP: Final = 0
_TERM: Final = 1
_BASE_POLICY: Final = SyncPolicy(spare_segments_max=2)
"""A node keeps up to 4 GiB of released segments for reuse. A program expects `trim` to free the disk."""
_SPACE_CHECK_S: Final = 0.05
"""A call that has waited this long checks whether the disk is full."""
_CHUNK_BYTES: Final = 64 << 10
"""Small, because a queue often replays a single record."""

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
    CorruptLogError, TornTailError, OtherFormatError and OSError.
    """
    path = os.path.abspath(as_path("directory", directory))
    if isinstance(policy, str):
        policy = policy_of_text(policy, _BASE_POLICY)
    options = OpenOptions(policy, clock=monotonic_ns, recovery=recovery, make_group=SparseGroupLog)
    fs = OsFilesystem() if fs is None else fs
    check_filesystem(fs)
    advice = "give open_wal a directory of its own"
    for inner in ("wal", "n1/wal"):
        if fs.exists(f"{path}/{inner}/{LOCK_NAME}") and not fs.exists(f"{path}/{LOCK_NAME}"):
            raise IdentityMismatchError(f"{path} already holds a log in {inner}/; {advice}")
    try:
        log, _ = Log.open(fs, path, owner, options)
    except IdentityMismatchError as error:
        raise IdentityMismatchError(
            f"{path} holds the log of a node or of another owner; {advice}"
        ) from error
    try:
        return Wal(log, fs)
    except BaseException:
        log.abort()
        raise


def trimmed_index(group: GroupLog) -> int:
    """Return the index up to which the group of such a log was trimmed."""
    return max(group.released_index, int.from_bytes(group.config, "little"))


class _Batch(NamedTuple):
    base_index: int
    position: int
    records: list[memoryview]


class Wal:
    """An open write-ahead log, from `open_wal`. Records are numbered from 1. Any thread may use it.

    A call that writes returns when its change is durable; with the policy "buffered", when the operating
    system has it. It raises DiskFullError, ClosedLogError, or PoisonedLogError after an error of the disk.
    After a TimeoutError the change may stay queued, and `flush` waits for it.
    """

    def __init__(self, log: Log, fs: Filesystem) -> None:
        """Use `open_wal`."""
        self.raw = log
        """The underlying `Log`, for its policy and counters. Do not write to it."""
        assert log._driver is not None
        self._fs, self._driver, self._committer = fs, log._driver, log._committer
        self._committer.remedy = f"close {log.directory} and open it again"
        self._lock = threading.Lock()
        self._closed = ""
        """Why the log takes no more calls; empty while it is open."""
        group = self._committer.groups.get(GROUP) or GroupLog()
        self._trimmed = trimmed_index(group)
        self._last = max(group.last_index, self._trimmed)
        self._last_read = _Batch(0, 0, [])
        """The next replay often starts in this batch, or right behind it."""
        self._submitted: AppendHandle | None = None
        """The newest `submit`, until its failure is reported. It fails whenever an earlier one does."""
        if self._trimmed > group.last_index:  # a repair has lost trimmed records
            log.release(GROUP, self._trimmed, _TERM)
        _open_logs.add(self)

    def __enter__(self) -> Self:
        """Return the log."""
        self._check_open()
        return self

    def __exit__(self, *_: object) -> None:
        """Close it."""
        self.close()

    @property
    def first_index(self) -> int:
        """The index of the oldest record; `last_index + 1` if the log is empty."""
        return self._trimmed + 1

    @property
    def last_index(self) -> int:
        """The index of the newest acknowledged record, even if it was trimmed; 0 in a new log."""
        return self._last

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
        if not (entries := as_bytes_list("records", records)):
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
        if not (entries := as_bytes_list("records", records)):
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
            return self._records(1, self._last)
        start = max(1, self._as_index("start", start, self._last + 1))
        if start <= self._trimmed:
            raise ReleasedError(
                f"{self.raw.directory}: record {start} was trimmed; first_index is {self.first_index}"
            )
        return self._records(start, self._last)

    def trim(self, index: int, *, timeout_s: float | None = None) -> None:
        """Remove all records up to and including `index`. Their indexes are never used again."""
        deadline_ns = _deadline(timeout_s)
        index = self._as_index("index", index, self._last)
        if self._is_reserve_low():
            with suppress(DiskFullError):
                self._drain(deadline_ns)
        with self._lock:
            self._check_open()
            # A repeated trim is written again, because the first one may have been interrupted.
            handle = self._enqueue_trim(max(index, self._trimmed))
        self._wait(handle, deadline_ns)

    def flush(self, *, timeout_s: float | None = None) -> None:
        """Make all earlier changes durable, also with the policy "buffered"."""
        deadline_ns = _deadline(timeout_s)
        with self._lock:
            self._check_open()
            self._check_submitted()
            handle, last = self.raw.flush(), self.raw.next_index(GROUP) - 1
        self._acknowledge(handle, last, deadline_ns)

    def stats(self) -> LogStats:
        """Return the counts of writes and syncs, and their latencies."""
        return self.raw.stats()

    def close(self) -> None:
        """Finish the queued changes, and release the directory. A second call does nothing.

        Raises the unreported error of a `submit`, and that of a buffered log that cannot sync what it has
        acknowledged.
        """
        failure, submitted = None, self._submitted
        try:
            with suppress(ClosedLogError):
                self.flush()  # Ctrl-C may end this wait; the directory then stays locked
        except WalError as error:
            failure = error
        with self._lock:
            if self._closed:
                return
            self._closed = "the log is closed"
            _open_logs.discard(self)
            is_sealed = self.raw.seal_and_close()
        is_dropped = submitted is not None and not submitted.complete
        if failure and (is_dropped or (not is_sealed and self.raw.policy.commit == "buffered")):
            raise failure

    # ---- writing -------------------------------------------------------------------------

    def _enqueue(
        self, entries: list[bytes], deadline_ns: int | None, *, is_awaited: bool = True
    ) -> tuple[AppendHandle, int]:
        """Queue a batch. Return its handle and its first index."""
        committer = self._committer
        if self.raw.disk_full:  # the reserve is kept for `trim`
            self._drain(deadline_ns)
        while True:
            with self._lock:
                if self._closed:
                    self._check_open()
                if self._submitted is not None:
                    self._check_submitted()
                # A counter of our own could fall behind at a Ctrl-C.
                first = committer.next_index(GROUP)
                batch = batch_of_bytes(GROUP, _TERM, first, entries)
                queued = committer.queued_bytes
                if not queued or queued + len(batch.body) <= committer.policy.queue_bytes_max:
                    handle = self._driver.submit(partial(committer.insist, (batch,), None))
                    if not is_awaited:
                        self._submitted = handle
                    return handle, first
            self._drain(deadline_ns)

    def _drain(self, deadline_ns: int | None) -> None:
        """Wait until the queue is written. Raise DiskFullError if the disk has no space for more."""
        with self._lock:
            self._check_open()
            self._look_for_space()
            probe = self.raw.flush()
        with suppress(DiskFullError):
            self._wait(probe, deadline_ns)
        if self.raw.disk_full or not probe.complete:
            raise self._no_space("this call stored nothing")

    def _check_submitted(self) -> None:
        """Report once that submitted records have failed, so that nothing is stored behind a hole unnoticed."""
        handle = self._submitted
        if handle is None or (handle.remaining and handle.error is None):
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
        log, border = self.raw, index
        if index < self._last:
            base, position = self._span_of(index + 1)
            border = base - 1
            if (
                self._is_reserve_low()
                and number_of_position(position) == self._committer.head.oldest
            ):
                raise self._no_space("nothing was trimmed, because that would free no segment")
        records = []
        if border < index:
            records.append(hard_state_record(GROUP, _TERM, 0, index.to_bytes(8, "little")))
        if border == index or border > self._committer.groups[GROUP].released_index:
            records.append(release_record(GROUP, border, _TERM))
            log.look_at_disk()

        def submit() -> AppendHandle:
            queued = self._committer.queued_bytes
            try:
                return self._committer.insist(records, None)
            finally:
                # Also after Ctrl-C, and before a segment is recycled: a replay would take that for damage.
                if self._committer.queued_bytes > queued:
                    self._trimmed = index

        return self._driver.submit(submit)

    def _is_reserve_low(self) -> bool:
        """Tell whether the rest of the reserve must be kept for a trim that frees a segment."""
        return self.raw.disk_full and self.raw.prepared_bytes < self.raw.reserve_bytes // 8

    def _acknowledge(self, handle: AppendHandle, last: int, deadline_ns: int | None) -> None:
        if handle.remaining:
            try:
                self._wait(handle, deadline_ns)
            except WalError as error:
                with self._lock:
                    newest = self._submitted
                    if newest is not None and newest.error is error:
                        self._submitted = None  # it is reported now
                raise
        with self._lock:
            self._last = max(self._last, last)

    def _poll(self, handle: AppendHandle, last: int) -> bool:
        """Tell whether a handle has ended, and acknowledge it if it is complete."""
        with self._lock:
            if not self._closed and self.raw.waits_for_space:
                self._look_for_space()
            if not handle.complete:
                return handle.error is not None
            self._last = max(self._last, last)
            return True

    def _wait(self, handle: AppendHandle, deadline_ns: int | None) -> None:
        """Wait for a handle. A `Log` would wait for space forever; this tries once more and gives up."""
        has_retried = False
        while True:
            left_s = _SPACE_CHECK_S if deadline_ns is None else (deadline_ns - monotonic_ns()) / 1e9
            if handle.ends_within(_SPACE_CHECK_S if left_s >= _SPACE_CHECK_S else max(0, left_s)):
                break
            if left_s < _SPACE_CHECK_S:
                raise TimeoutError(
                    f"{self.raw.directory}: the disk did not answer in time; the change may still be stored"
                )
            with self._lock:
                if handle.error or handle.complete:
                    break
                self._check_open()
                if not self.raw.waits_for_space:
                    continue
                if has_retried and not self._withdraw():
                    raise self._no_space("the change stays queued and may still be stored")
                has_retried = True
                self._look_for_space()
        if handle.error is not None:
            raise handle.error

    def _withdraw(self) -> bool:
        """Fail the appends that wait for space, unless a part is written. Tell whether there were any."""
        victims: list[AppendHandle] = []

        def withdraw() -> AppendHandle:
            victims.extend(self._committer.withdraw(self._no_space("this call stored nothing")))
            return AppendHandle((), None)

        self._driver.submit(withdraw)
        for handle in victims:
            handle.wake_waiter()
        return bool(victims)

    def _look_for_space(self) -> None:
        self.raw.look_at_disk()
        self.raw.retry()

    def _no_space(self, outcome: str) -> DiskFullError:
        return DiskFullError(
            f"{self.raw.directory}: the disk is full; {outcome}. Free space, or trim more records"
        )

    # ---- reading -------------------------------------------------------------------------

    def _records(self, index: int, last: int) -> Iterator[tuple[int, bytes]]:
        while (index := max(index, self._trimmed + 1)) <= last:
            self._check_open()
            for base, _, records in self._read_from(index):
                while index < base + len(records):
                    self._check_open()
                    if index > self._trimmed:
                        yield index, bytes(records[index - base])
                    index += 1
                if index > last:
                    self._last_read = self._last_read._replace(records=[])  # frees their memory
                    return

    def _read_from(self, index: int) -> Iterator[_Batch]:
        """Yield the batch with a record, and some that follow it; nothing if the record is trimmed."""
        recent = self._last_read
        if 0 <= index - recent.base_index < len(recent.records):
            yield recent
            return
        base, position = self._span_of(index)
        if base < recent.base_index <= index:
            position = recent.position
        wanted, stop = index, Stop()
        for frame in self._batches(position, stop):
            _, _, count, _, base, _ = frame.fields
            if base > index:
                break
            if base + count > index:
                index = base + count
                self._last_read = recent = _Batch(
                    base, frame.position, split_batch_body(count, frame.body)
                )
                yield recent
        if index == wanted and index > self._trimmed:
            end = position_at(number_of_position(position), stop.offset)
            reason = f"record {index} cannot be read: {stop.reason}"
            raise CorruptLogError(self.raw.directory, end, reason, cause=stop.cause)

    def _batches(self, position: int, stop: Stop) -> Iterator[Frame]:
        """Yield the batches from a position to the end of its segment, if that still exists."""
        number, start = number_of_position(position), offset_of_position(position)
        path = f"{self.raw.directory}/{segment_name(number)}"
        with suppress(FileNotFoundError), closing(self._fs.open_read(path)) as file:
            for frame in read_frames(file, number, stop, start=start, chunk_bytes=_CHUNK_BYTES):
                if frame.fields[0] == Kind.BATCH:
                    yield frame

    def _span_of(self, index: int) -> tuple[int, int]:
        """Return base index and position of a batch at most 1 MiB before a record; zeros if it is released."""
        group = self._committer.groups[GROUP]
        assert isinstance(group, SparseGroupLog)
        ref = group.start_for(index)
        return (0, 0) if ref is None else (ref.base_index, ref.position)

    # ---- refusing ------------------------------------------------------------------------

    def _as_index(self, name: str, value: int, highest: int) -> int:
        if isinstance(value, bool):
            raise wrong_type(name, "an integer", value)
        if (index := as_unsigned(name, value)) > highest:
            raise ValueError(
                f"{name} {index} is past the end of the log; last_index is {self._last}"
            )
        return index

    def _check_open(self) -> None:
        if self._closed:
            raise ClosedLogError(f"{self.raw.directory}: {self._closed}")


class PendingAppend:
    """Records that `Wal.submit` has queued."""

    def __init__(self, wal: Wal, handle: AppendHandle, indexes: range) -> None:
        """Use `Wal.submit`."""
        self._wal, self._handle, self._indexes = wal, handle, indexes

    @property
    def done(self) -> bool:
        """Whether the records are stored or have failed, so that `wait` ends at once."""
        return self._wal._poll(self._handle, self._indexes[-1])

    def wait(self, timeout_s: float | None = None) -> range:
        """Wait until the records are stored, and return their indexes. Raises as `Wal.append` does."""
        self._wal._acknowledge(self._handle, self._indexes[-1], _deadline(timeout_s))
        return self._indexes


def _deadline(timeout_s: float | None) -> int | None:
    return None if timeout_s is None else monotonic_ns() + int(as_timeout(timeout_s) * 1e9)


def _disown_after_fork() -> None:
    """A child has no writer thread. It must neither write to its parent's logs nor keep them locked."""
    while _open_logs:
        wal = _open_logs.pop()
        wal._lock = threading.Lock()
        wal._closed = "the log belongs to the parent process; open a log after the fork"
        if not wal.raw._closed:
            wal.raw._lock.release()


os.register_at_fork(after_in_child=_disown_after_fork)
