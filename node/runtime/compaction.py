"""Decides when to snapshot a group, how much log to release, and which batches to append again.

Theory of operation
-------------------
A group is due when the log has grown by `CompactionPolicy.log_bytes`: three times a large state, eight times a
small one. So these snapshots add at most a third to what is written, while the disk has room. A start reads at
most four times a large state, and what the log got while the snapshot was written. The same limit holds for
the sum of all groups, and many small writes cause snapshots sooner (`node.runtime.budget`).
The machine is frozen at `applied`, which is a batch end. It must be durable here, because after a crash the log
must reach the snapshot. While syncs are off, a quorum syncs it first (`node.runtime.quorum_sync`). The chunks are
read out in slices between turns, and the file is written and synced in the background. Only then the
log releases its prefix, and never beyond

* what the leader says that some voter still needs (`Core.release_limit`, bounded by
  `CoreConfig.hold_bytes_max`), nor
* `trailing_bytes` before the snapshot, so that a voter that was briefly away finds its entries, nor
* what was appended less than `retain_ns` ago, as long as all that is kept for its age alone takes at
  most `retain_bytes_max`. Age is told by marks of our own clock, taken while the log grows: after a
  start, what was recovered counts as new.

These three limits hold for the node, and its groups share them (`node.sharing`).

A segment is released when no group needs it and no group's policy keeps anything in it.

What is kept for later, and the log between two snapshots, shrink with what the disk has free
(`DiskSpace.share_bytes`), the latter down to the size of the state. `node.runtime.shortage` decides what else
goes when space is short.

All groups share one log. A group that writes little has a small tail in an old segment, which keeps
every segment behind it from being used again. One that pins more than `pinned_segments_max` of them
is snapshotted early if that gives up at least as many bytes of log as it writes. Otherwise its tail
is appended again, in slices: one per turn, the next when that is durable. Two exceptions:

* A tail of more than `pinned_segments_max` segments is held for a voter, or its group writes enough
  to be snapshotted in its turn: it waits, and so does all that lies behind it.
* If the tails of all groups together take more than half a segment, twice their size may be pinned.
  Without that, copying them would itself push the first one out of bounds, for ever. With it, the
  copies add at most as much as the groups write.

One snapshot and one copy at a time. A snapshot that fails releases nothing, and its group is tried again
after a pause, which doubles with each failure in a row. A large snapshot for which the disk has no space
fails before it writes anything: otherwise it would take the last space from the logs.

Terms: a group's *tail* is all the log that it has not released. The *head* is the segment that is being written. A
group *pins* the segments from its oldest batch up to the head, because they cannot be reused.
"""

import errno
import math
from collections import defaultdict, deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import msgspec

from node.limits import QUEUED_BYTES_MAX as LOG_QUEUED_BYTES_MAX
from node.ports import Clock, FrozenState, LogStore, SnapshotDone, Snapshots, SnapshotSink
from node.raft.types import GroupId, Index, LogStart
from node.runtime.budget import ReplayBudget
from node.runtime.group import GroupRuntime
from node.runtime.quorum_sync import QuorumSync
from node.runtime.shortage import Shortage
from node.sharing import FairShares
from node.storage.transfer import reason_of

_ALWAYS_DUE: Final = 1 << 62
"""More bytes than any state or log has."""
CHUNK_BYTES: Final = 256 << 10
"""About 250 entries of 1 KiB take 0.3 ms, which is much less than a slice."""
QUEUED_BYTES_MAX: Final = 8 << 20
"""Bytes that may wait for the snapshot's file. With more, the reading waits, so that memory stays small."""
CHECK_NS: Final = 200_000_000
"""How often groups are checked, in addition to each new segment."""
GROUPS_PER_CHECK: Final = 128
"""With more groups, the checks are rarer in proportion."""
PINNED_SEGMENTS_MAX: Final = 4
"""Segments that one group may keep from reuse: 256 MiB, about as much as a voter may lag behind."""
RETAIN_BYTES_MAX: Final = 1 << 30
"""Log that a node keeps for its age: a busy hour must not fill the disk."""
AGE_MARKS_MAX: Final = 64
"""Marks per group. The age of an entry is known to a 64th of `retain_ns`. 1,024 groups need 6 MB."""
RETRY_NS_MIN: Final = 1_000_000_000
RETRY_NS_MAX: Final = 8_000_000_000
"""Pause of a group after a failed snapshot. It is short, because the log grows until the next attempt. For
the most frequent cause, a full disk, an attempt costs one check of the free space."""
SMALL_BYTES: Final = 8 << 20
"""A state of this size is written even if the disk seems full. It may fit into the reserve for snapshots
(`node.storage.reserve`)."""
RELEASED_BATCHES_MAX: Final = 8_192
"""Batches that a group releases in one turn. Each takes 0.5 µs, so all take 4 ms."""
COPY_BYTES_MAX: Final = 1 << 20
"""Bytes of a tail that are appended again in one slice: 1 ms to read, 1 ms to write."""
COPY_BATCHES_MAX: Final = 256
"""Batches in a slice. Reading one back takes 15 µs, so all take 4 ms."""


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """Bytes: `log_bytes_min` between two snapshots of a group, `trailing_bytes` kept before each."""

    log_bytes_min: int = 64 << 20
    trailing_bytes: int = 64 << 20
    pinned_segments_max: int = PINNED_SEGMENTS_MAX
    """0: a tail moves whenever a segment begins (the hardest case, for the simulator)."""
    look_ns: int = CHECK_NS
    """The interval between two checks of the groups. Stored schedules of the simulator have this name."""
    retain_ns: int = 0
    retain_bytes_max: int = RETAIN_BYTES_MAX
    log_states: float = 1.5
    log_states_small: float = 1.5
    """A process uses LOG_STATES and LOG_STATES_SMALL. Simulated runs are short, and need snapshots sooner."""
    work_min: int = 0
    """See `node.runtime.budget`. 0: the node has no budget, as in schedules of earlier releases."""
    shares_trailing: bool = False
    """Whether a group keeps less than its part of `trailing_bytes` if it writes little (`ReplayBudget`)."""

    def log_bytes(self, state_bytes: int) -> int:
        """Return by how many bytes the log may grow between two snapshots of a state of `state_bytes`.

        That is `log_states` times the state, and at least `log_bytes_min`. A small state gets the factor
        `log_states_small`, up to the result for a state of `log_bytes_min`.
        """
        # With the factors 3 and 8 and a minimum of 64 MiB: a state of 1 MiB gets 64 MiB, one of 16 MiB gets 128 MiB,
        # one of 32 to 64 MiB gets 192 MiB, and one of 1 GiB gets 3 GiB.
        small = min(self.log_states_small * state_bytes, self.log_states * self.log_bytes_min)
        return int(max(self.log_bytes_min, small, self.log_states * state_bytes))

    def within(self, share_bytes: int) -> CompactionPolicy:
        """Return this policy with each of its three byte limits reduced to `share_bytes`, the disk space for each."""
        if share_bytes >= max(self.log_bytes_min, self.trailing_bytes, self.retain_bytes_max):
            return self
        return replace(
            self,
            log_bytes_min=min(self.log_bytes_min, share_bytes),
            trailing_bytes=min(self.trailing_bytes, share_bytes),
            retain_bytes_max=min(self.retain_bytes_max, share_bytes),
        )


class CompactionPorts(msgspec.Struct, frozen=True):
    """What compaction needs from its surroundings."""

    store: LogStore
    snapshots: Snapshots
    clock: Clock


@dataclass(slots=True)
class _Active:
    """The snapshot that is being written."""

    group: GroupId
    place: LogStart
    frozen: FrozenState
    writer: SnapshotSink
    bytes_before: int
    """The group's `bytes_at_snapshot` before. It is restored if this snapshot fails."""
    is_read: bool = False
    """Whether all chunks of the frozen state have gone to the writer."""


class _Retry(NamedTuple):
    """The pause of a group after a failed snapshot, and when it ends (ns)."""

    pause_ns: int = 0
    at: int = 0


class _Mark(NamedTuple):
    at: int
    last_index: int


class _Ages:
    """Which index the log of one group had reached at which time, oldest first."""

    __slots__ = ("_marks",)

    def __init__(self) -> None:
        self._marks: deque[_Mark] = deque()

    def mark(self, now: int, last_index: int, span_ns: int) -> None:
        """Record that the log ends at `last_index` now, unless the previous mark is too recent.

        The marks are spaced so that `AGE_MARKS_MAX` of them cover `span_ns`. Older marks are dropped.
        """
        marks = self._marks
        interval_ns = math.ceil(span_ns / AGE_MARKS_MAX)
        if not marks or now - marks[-1].at >= interval_ns:
            marks.append(_Mark(now, last_index))
            # N intervals need N + 1 marks. With one more, the oldest mark is safely older than `span_ns`.
            while len(marks) > AGE_MARKS_MAX + 2:
                marks.popleft()

    def older_than(self, moment: int) -> int:
        """Return the last index that is known to have been in the log at `moment`; 0 if no mark is that old."""
        index = 0
        for at, last_index in self._marks:
            if at > moment:
                break
            index = last_index
        return index


@dataclass(slots=True)
class _Copy:
    """A tail that is being appended again: from `following` up to `last`, which is fixed."""

    group: GroupId
    following: Index
    last: Index


class Compactor:
    """Takes snapshots and shortens the logs of one node's groups.

    Called once per turn, on the main thread.
    """

    def __init__(
        self,
        groups: Mapping[GroupId, GroupRuntime],
        ports: CompactionPorts,
        policy: CompactionPolicy,
    ) -> None:
        """Compact `groups`, with the store and the snapshots of `ports`."""
        self.snapshots_taken = 0
        self.snapshots_failed = 0
        self.last_failure: SnapshotDone | None = None
        self._retries: dict[GroupId, _Retry] = {}
        """The groups whose last snapshot failed."""
        self._groups = groups
        self._sharing = len(groups)
        """How many groups divide the disk space for logs. Groups for partitions, which join later, write little."""
        self._store = ports.store
        self._snapshots = ports.snapshots
        self._clock = ports.clock
        self._shortage = Shortage(groups, ports.store, ports.snapshots)
        self._budget = ReplayBudget()
        self.quorum_sync = QuorumSync(groups, ports.store)
        self.policy = policy
        """The knob `kept_bytes` replaces it (`node.process.tuning`)."""
        self._limits = policy
        """The policy, reduced to what the disk had room for at the last check."""
        self._share_bytes = 0
        """The disk space that one group's log may take between two snapshots, beyond the size of its state."""
        self._logs = FairShares()
        """The sizes of the groups' logs."""
        self._young = FairShares()
        """The sizes of their parts that are younger than `retain_ns`."""
        self._active: _Active | None = None
        self._copies: deque[_Copy] = deque()
        """The tails that must be appended again, to free their old segments. The first is being copied."""
        self._check_at = 0
        self._head_at_check = 0
        """The number of the head segment at the last check. A new segment causes a check at once."""
        self._releasing = False
        """Whether the last release of log was cut short, so that the next turn must continue it."""
        self._ages: defaultdict[GroupId, _Ages] = defaultdict(_Ages)
        """For each group, when its log reached which index. This tells the age of entries, for `retain_ns`."""

    @property
    def busy(self) -> bool:
        """Whether the next turn should run at once: to send messages, write a snapshot, copy a tail or release log."""
        if self.quorum_sync.outbox:
            return True
        # A shortcut for the usual turn, in which no snapshot or copy is under way.
        if self._active is None and not self._copies:
            return self._releasing
        return self._can_read_out or self._can_copy or self._releasing

    @property
    def _can_copy(self) -> bool:
        """Whether a tail waits, the previous slice is durable, and the log and the disk have room for another."""
        store = self._store
        return (
            bool(self._copies)
            and not store.copying
            and store.queued_bytes <= LOG_QUEUED_BYTES_MAX
            and store.space.free_bytes >= 4 * COPY_BYTES_MAX
        )

    @property
    def _can_read_out(self) -> bool:
        """Whether the active snapshot has more chunks, and may give them to its writer now."""
        active = self._active
        return (
            active is not None
            and not active.is_read
            and not self.quorum_sync.is_waiting
            and active.writer.queued_bytes <= QUEUED_BYTES_MAX
        )

    @property
    def writing(self) -> bool:
        """Whether the snapshot of any group is being written now."""
        return self._active is not None

    @property
    def problem(self) -> str:
        """Why a snapshot failed, until every such group has written one; else `LogStore.problem`."""
        if not self._retries or self.last_failure is None:
            return self._store.problem
        return f"cannot write a snapshot: {reason_of(self.last_failure.error)}"

    def writes(self, group: GroupId) -> bool:
        """Tell whether a snapshot of a group is being written now."""
        return self._active is not None and self._active.group == group

    def step(self, now: int, slice_ns: int) -> None:
        """Do one turn's share of compaction.

        Collect a finished snapshot, check the groups if that is due, and begin the next snapshot. Then copy one
        slice of a tail, and pass chunks to the snapshot's writer for about `slice_ns`.
        """
        if self._active is not None:
            self._take_completion(self._active)
        head = self._store.head_number
        # Check at regular times, after each new segment, and while a release is unfinished.
        if now >= self._check_at or head != self._head_at_check or self._releasing:
            pause_ns = self.policy.look_ns * max(1, len(self._groups) // GROUPS_PER_CHECK)
            self._check_at = now + pause_ns
            self._head_at_check = head
            self._check()
        if self._active is None and self._budget.round:
            self._continue_round()
        if self._copies and self._can_copy:
            self._copy_slice()
        # `quorum_sync.step` returns False if a quorum has not synced the snapshot's entries in time.
        if self._active is not None and not self.quorum_sync.step(now):
            self._give_up(self._active)
        if self._active is not None and self._can_read_out:
            self._read_out(self._clock.now_ns() + slice_ns)

    def _take_completion(self, active: _Active) -> None:
        """If the writer has finished the active snapshot, tell the core, or plan a retry after a failure."""
        done = active.writer.done
        if done is None:
            return
        self._active = None
        group = self._groups[done.group]
        if done.error is not None:
            # Count the log's growth from the previous snapshot again, so that the group stays due.
            group.bytes_at_snapshot = active.bytes_before
            self._failed(done)
            return
        self._retries.pop(done.group, None)
        # Check all groups at once, to release log and find the next due snapshot. While the replay budget has more
        # snapshots queued, skip that: a check of all groups after each snapshot would take quadratic time.
        if not self._budget.round:
            self._check_at = 0
        # The budget has asked for a new segment, so that the current one can be released.
        if self._budget.ends_segment:
            self._budget.ends_segment = False
            self._store.end_segment()
        group.core.note_snapshot(done.place)
        self.snapshots_taken += 1

    def _give_up(self, active: _Active) -> None:
        """Drop the active snapshot, because no quorum has synced its entries in time, and schedule a retry.

        `bytes_at_snapshot` is the point from which the log's growth counts towards the next snapshot. `_freeze` has
        advanced it, so it goes back to its earlier value, and the group stays due.
        """
        active.frozen.close()
        active.writer.drop()
        self._active = None
        self._groups[active.group].bytes_at_snapshot = active.bytes_before
        error = TimeoutError("syncs are off, and no quorum has synced its entries")
        self._failed(SnapshotDone(active.group, active.place, error))

    def _failed(self, done: SnapshotDone) -> None:
        """Record a failed snapshot, and schedule the group's retry. The pause doubles with each failure in a row."""
        self.snapshots_failed += 1
        self.last_failure = done
        last_pause_ns = self._retries.get(done.group, _Retry()).pause_ns
        pause_ns = min(max(RETRY_NS_MIN, 2 * last_pause_ns), RETRY_NS_MAX)
        retry_at = self._clock.now_ns() + pause_ns
        if self._store.space.disk_full:
            # Nodes that share a full disk take turns: it may have space for only one of their snapshots.
            node = self._groups[done.group].core.config.node
            # Each node adds 0 to 7 eighths of the previous pause, depending on its number.
            retry_at += last_pause_ns * (node % 8) // 8
        self._retries[done.group] = _Retry(pause_ns, retry_at)

    def take_again(self, group: GroupId) -> None:
        """Take a snapshot soon, because the last one was deleted or is damaged."""
        runtime = self._groups[group]
        runtime.core.note_snapshot(LogStart())  # until then nothing is released
        # Pretend that the log has grown enormously since the last snapshot, which makes `_due` true.
        runtime.bytes_at_snapshot = -_ALWAYS_DUE

    def hurry(self, group: GroupId) -> None:
        """Make a group's snapshot due at the next step, unless one is being written already."""
        if not self.writes(group):
            # Pretend that the log has grown enormously since the last snapshot, which makes `_due` true.
            self._groups[group].bytes_at_snapshot = -_ALWAYS_DUE
            self._check_at = 0

    def _check(self) -> None:
        """Release what no node needs, start a due snapshot, and find tails that keep old segments."""
        self._releasing = False
        self._shortage.check(self._clock.now_ns())
        # Reduce the limits of the policy to what the disk has room for.
        self._share_bytes = self._store.space.share_bytes // self._sharing
        self._limits = self.policy.within(self._store.space.share_bytes)
        # Record where each log ends now, so that the age of its entries is known later.
        if self.policy.retain_ns:
            now = self._clock.now_ns()
            for number, group in self._groups.items():
                self._ages[number].mark(now, group.core.log.last_index, self.policy.retain_ns)
        if len(self._groups) > 1:
            self._share_limits()
        for group in self._groups.values():
            self._release(group)
        # If the node limits the log that a restart replays, see whether that limit calls for snapshots.
        if self.policy.work_min and self._active is None and not self._budget.round:
            groups = [group for group in self._groups.values() if not self._must_wait(group)]
            self._budget.check(groups, self.policy.work_min, self._limits.log_bytes)
        pinning = self._begin_due_snapshot()
        self._plan_copies(pinning)

    def _begin_due_snapshot(self) -> dict[GroupId, int]:
        """Begin a snapshot of the first group that is due and not waiting for a retry, unless one is being written.

        Return the groups that pin too many segments but are not due, each with its number of pinned segments. Their
        tails must be copied instead.
        """
        pinned_max = self._pinned_max()
        pinning = {}
        for number, group in self._groups.items():
            pinned = self._store.pinned_segments(number)
            if self._due(group, pinning=pinned > pinned_max):
                retry_at = self._retries.get(number, _Retry()).at
                if self._active is None and self._clock.now_ns() >= retry_at:
                    self._freeze(group)
            elif pinned > pinned_max:
                pinning[number] = pinned
        return pinning

    def _plan_copies(self, pinning: Mapping[GroupId, int]) -> None:
        """Queue the tails that should be copied to the head of the log, so that old segments can be reused.

        `pinning` maps each group that pins too many segments to their number. Groups that are already being copied
        or snapshotted are skipped.
        """
        copied_max = max(1, self.policy.pinned_segments_max) * self._store.segment_bytes
        # A tail that is too large to copy keeps its segments, so it is no use to move another one out of them.
        pinned_by_large_tails = 0
        for number, pinned in pinning.items():
            if self._groups[number].core.log.bytes > copied_max:
                pinned_by_large_tails = max(pinned_by_large_tails, pinned)
        busy = {copy.group for copy in self._copies}
        if self._active is not None:
            busy.add(self._active.group)
        for number, pinned in pinning.items():
            # Copy only the tails that begin in an older segment than every large tail does.
            if pinned > pinned_by_large_tails and number not in busy:
                log = self._groups[number].core.log
                self._copies.append(_Copy(number, Index(log.start.index + 1), log.last_index))

    def _share_limits(self) -> None:
        """Divide the node's three limits on kept log fairly among its groups.

        The limits apply to the log before a snapshot, the log that is younger than `retain_ns`, and the log that is
        held for lagging voters.
        """
        groups = self._groups.values()
        self._logs = FairShares(group.core.log.bytes for group in groups)
        if self.policy.retain_ns:
            young_sizes = [group.core.log.bytes_after(self._last_old(group)) for group in groups]
            self._young = FairShares(young_sizes)
        # The log after `release_limit` is what a group holds for its slowest voter.
        held_sizes = [group.core.log.bytes_after(group.core.release_limit) for group in groups]
        held = FairShares(held_sizes)
        for group, held_bytes in zip(groups, held_sizes, strict=True):
            core = group.core
            core.share_log(held.of)
            # Only an awake leader raises the limit up to which its group may release the log.
            if held_bytes and core.quiescent and core.can_release_more:
                group.wake(self._clock.now_ns())

    def _must_wait(self, group: GroupRuntime) -> bool:
        """Tell whether a group's next snapshot must wait, for a follower's fetch or for the pause after a failure."""
        leadership = group.core.leadership
        if leadership is not None and leadership.is_snapshot_fetched:
            return True
        retry = self._retries.get(group.core.config.group)
        return retry is not None and self._clock.now_ns() < retry.at

    def _continue_round(self) -> None:
        """Begin a snapshot of the next group that the replay budget has queued (`ReplayBudget.round`).

        A group leaves the queue if it has nothing new or must wait. It moves to the end of the queue if it is in
        the middle of a batch or snapshot, or if its applied entries are not durable yet.
        """
        waiting = self._budget.round
        for _ in range(len(waiting)):
            number = waiting.popleft()
            group = self._groups[number]
            if group.applied <= group.snapshot_index or self._must_wait(group):
                continue
            if not group.is_loading and group.core.durable_index >= group.applied:
                self._freeze(group)
                return
            waiting.append(number)

    def _trailing_bytes(self, group: GroupRuntime) -> int:
        """Return how many bytes of log a group keeps before its snapshot, for followers that are slightly behind."""
        fair_bytes = self._logs.of(self._limits.trailing_bytes)
        if not self.policy.shares_trailing:
            return fair_bytes
        return self._budget.trailing_bytes(group.core.config.group, fair_bytes)

    def _pinned_max(self) -> int:
        """Return how many old segments a group may keep from reuse before it is snapshotted or its tail is copied.

        Copying tails grows the log, which can put the oldest tail over the limit and trigger endless copying. So
        once the tails total half a segment, allow at least twice their size.
        """
        tail_bytes = sum(group.core.log.bytes for group in self._groups.values())
        segment_bytes = self._store.segment_bytes
        if 2 * tail_bytes < segment_bytes:
            return self.policy.pinned_segments_max
        return max(self.policy.pinned_segments_max, 2 * math.ceil(tail_bytes / segment_bytes))

    def _due(self, group: GroupRuntime, *, pinning: bool) -> bool:
        """Tell whether a group should take a snapshot now. `pinning` says that the group pins too many segments.

        A snapshot needs newly applied entries that are durable. It is then due if the last one failed (on a node
        with a replay budget), if it frees pinned log, if it frees space on a full disk, or if the log has grown
        enough.
        """
        core = group.core
        has_news = group.applied > group.snapshot_index
        if group.is_loading or not has_news or core.durable_index < group.applied:
            return False
        if self._limits.work_min and core.config.group in self._retries:
            # The replay budget may have asked for the failed snapshot, and its round is over by now.
            return True
        grown_bytes = group.applier.bytes - group.bytes_at_snapshot
        state_bytes = group.machine.state_bytes
        # An early snapshot is worthwhile if it frees at least as many bytes as it writes.
        if pinning and core.release_limit > group.snapshot_index:
            freed_bytes = min(grown_bytes, core.log.bytes - self._trailing_bytes(group))
            if freed_bytes >= max(1, state_bytes):
                return True
        if self._shortage.wants_snapshot(group):
            return True
        log_bytes = self._limits.log_bytes(state_bytes)
        if core.leadership is not None and core.leadership.keeps_snapshot:
            # A follower needs the present snapshot, and a new one would make it begin again.
            log_bytes = max(log_bytes, core.config.hold_bytes_max)
        # On a disk that is short of space, the log may grow only by the state's size plus this group's share.
        return grown_bytes >= min(log_bytes, state_bytes + self._share_bytes)

    def _copy_slice(self) -> None:
        """Copy the next batches of the first queued tail to the head of the log. Dequeue the tail if none is left."""
        copy = self._copies[0]
        log = self._groups[copy.group].core.log
        # Meanwhile the log may have been released or truncated, and grown again with other batches.
        batch = log.batch_of(max(copy.following, log.start.index + 1))
        if batch is None or batch.base_index > copy.last:
            self._copies.popleft()
            return
        batches = log.batches_from(batch.base_index, COPY_BYTES_MAX, COPY_BATCHES_MAX)
        self._store.append_again(copy.group, [batch.base_index for batch in batches])
        copy.following = Index(batches[-1].last_index + 1)

    def _freeze(self, group: GroupRuntime) -> None:
        """Begin a snapshot at the applied index, or count a failure if the disk has no room for it.

        The log's growth towards the next snapshot counts from here (`bytes_at_snapshot`).
        """
        term = group.core.log.term_at(group.applied)
        assert term is not None
        place = LogStart(Index(group.applied), term)
        group_id = group.core.config.group
        needed = group.machine.snapshot_bytes
        free = max(0, self._store.space.free_bytes)
        # A small snapshot is tried even on a full disk, because it may fit into the reserve for snapshots.
        if needed > max(free, SMALL_BYTES):
            error = OSError(
                errno.ENOSPC, f"it needs {needed:,} bytes, and the disk has {free:,} free"
            )
            self._failed(SnapshotDone(group_id, place, error))
            return
        membership = group.core.memberships.committed(group.core.commit)
        writer = self._snapshots.begin(group_id, place, membership)
        # If the replay budget has queued this group, this snapshot serves that purpose too.
        with suppress(ValueError):
            self._budget.round.remove(group_id)
        frozen = group.machine.freeze()
        self._active = _Active(group_id, place, frozen, writer, group.bytes_at_snapshot)
        group.bytes_at_snapshot = group.applier.bytes
        self._shortage.snapshot_begun(group)
        self.quorum_sync.begin(group.core, place, self._clock.now_ns())

    def _read_out(self, stop_at: int) -> None:
        """Pass chunks of the frozen state to the snapshot's writer, until its queue is full or the time is `stop_at`.

        After the last chunk, or if the writer has failed, close the frozen state and tell the writer to finish.
        """
        active = self._active
        assert active is not None
        while active.writer.queued_bytes <= QUEUED_BYTES_MAX:
            chunk = None if active.writer.failed else active.frozen.next_chunk(CHUNK_BYTES)
            if chunk is None:
                active.frozen.close()
                active.is_read = True
                active.writer.finish()
                return
            active.writer.write(chunk)
            if self._clock.now_ns() >= stop_at:
                return

    def _release(self, group: GroupRuntime) -> None:
        """Release the start of a group's log, as far as its snapshot covers it and no voter needs it.

        The trailing bytes before that point stay, and so do the entries that `retain_ns` keeps. One call releases
        at most `RELEASED_BATCHES_MAX` batches.
        """
        core = group.core
        limit = min(group.snapshot_index, core.release_limit)
        if limit <= core.log.start.index:
            return
        # Step back from `limit` to a batch end, so that the trailing bytes stay.
        index = core.log.end_with_bytes_behind(limit, self._trailing_bytes(group))
        if self.policy.retain_ns:
            index = min(index, self._old_enough(group, limit))
        if index > core.log.start.index:
            batches = min(len(core.log), RELEASED_BATCHES_MAX)
            slice_end = core.log.batch_at(batches - 1).last_index
            if index > slice_end:  # the next turn releases the rest
                index = slice_end
                self._releasing = True
            term = core.log.term_at(index)
            assert term is not None
            core.compact(index)
            self._store.release(core.config.group, index, term)

    def _old_enough(self, group: GroupRuntime, limit: Index) -> Index:
        """Return the index up to which the rule `retain_ns` allows a group's log to be released.

        That covers all entries older than `retain_ns`. It also covers younger ones, if those before `limit` exceed
        the group's share of `retain_bytes_max`.
        """
        share = self._young.of(self._limits.retain_bytes_max)
        return max(group.core.log.end_with_bytes_behind(limit, share), self._last_old(group))

    def _last_old(self, group: GroupRuntime) -> Index:
        """Return the end of the newest batch that is entirely older than `retain_ns`, or else the log's start."""
        log = group.core.log
        moment = self._clock.now_ns() - self.policy.retain_ns
        index = self._ages[group.core.config.group].older_than(moment)
        # `index` is the last old entry. Batches are released whole, so step back to the end of a batch.
        if index >= log.last_index:
            return log.last_index
        first_young_batch = log.batch_of(index + 1)
        return (
            log.start.index
            if first_young_batch is None
            else Index(first_young_batch.base_index - 1)
        )
