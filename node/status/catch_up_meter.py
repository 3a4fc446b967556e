"""Times a node's catch-up with its groups. It only watches, and decides nothing. Main thread.

Theory of operation
-------------------
A catch-up begins with the process. A later one begins if the node learns after an absence that it lacks committed
entries: from the first Append after a silence, or from any message just after a freeze. An offered snapshot always
begins one. A follower that merely trails under load was not absent.

It ends when each group has stored and applied the commit index that its leader has named. Under load, a slow node never reaches
the newest index. So it also ends after ten rounds, as for a new member in the thesis (§4.2.1): each round applies what
was committed when it began, and the last one must be short.

Each moment is charged to exactly one phase, so the phases add up to the whole.

A catch-up is *open* while it is under way. A node has *thawed* when its process runs again after a freeze. It then
reads old messages first, so for `ABSENT_NS` a catch-up that seemed complete may be opened again.
"""

import contextlib
import os
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from node.raft.messages import Append, AppendReply, Heartbeat, Message, SnapshotOffer
from node.raft.types import Batch
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.status import catch_up
from node.status.catch_up import ReturnPhase, ReturnSnapshot
from node.storage.transfer import Fetch
from wal.common.quantities import MS, SECOND

ABSENT_NS: Final = 500 * MS
"""A silence or a freeze of this length is an absence."""
ROUNDS: Final = 10
ROUND_NS_MAX: Final = SECOND
PUBLISH_NS: Final = 100 * MS


@dataclass(slots=True)
class _Group:
    """One group during a catch-up."""

    runtime: GroupRuntime
    own: int
    """Entries up to this index come from the node's own WAL."""
    entries: int
    bytes: int
    """Both are the runtime's counters at the last check."""
    named: tuple[int, int] = (0, 0)
    """The newest term and commit index that a leader has sent."""
    goal: int = 0
    """The index that ends the present round."""
    offered: int = 0
    """The index of the snapshot that the leader offers; 0 once it sends entries that fit the log."""

    @property
    def commit(self) -> int:
        """The highest commit index known, from the core or from a message of the current leader."""
        core = self.runtime.core
        return max(core.commit, self.named[1] if self.named[0] >= core.term else 0)

    @property
    def done(self) -> int:
        """The index that is both stored and applied. With a slow disk, applying comes first."""
        return min(self.runtime.applied, self.runtime.core.durable_index)

    @property
    def is_led(self) -> bool:
        """Whether the group has a leader, and `commit` is that leader's current commit index.

        A new leader knows the commit index only after it has committed an entry of its own term.
        """
        core = self.runtime.core
        # Either the leader has announced a commit index beyond ours, or our last committed entry is of its term.
        is_current = self.commit > core.commit or core.log.matches(core.commit, core.term)
        return bool(core.leader) and is_current

    def note_conflicts(self, append: Append) -> None:
        """Lower `own` if an Append overwrites entries from the node's own WAL.

        The new entries at those indexes then count as fetched from the leader, and not as replayed from the WAL.
        """
        if append.prev_index >= self.own:
            return
        core = self.runtime.core
        for batch in append.batches:
            meta = batch.meta if isinstance(batch, Batch) else batch
            # An uncommitted batch that our log lacks, or has with another term, replaces our entries from its start.
            if meta.base_index > core.commit and not core.log.matches(meta.last_index, meta.term):
                self.own = min(self.own, meta.base_index - 1)


class CatchUpMeter:
    """The catch-ups of one process."""

    def __init__(self, clock: Callable[[], int], path: Path | None = None) -> None:
        """Begin the first catch-up, which is the start of the process. `clock` is the machine's.

        Until `started` is called, the node answers no requests, so the meter writes its report to the file `path`.
        """
        self.check_at = 0
        """`before_turn` is needed only from this time on, so a node in step seldom pays for it."""
        self._clock, self._path = clock, path
        self._number = self._thawed_until = 0
        """How many catch-ups have begun, and until when the node counts as just thawed."""
        self._appended_at = self._published_at = clock()
        """When the node last saw an Append or a reply to one, and when the meter last wrote its report to the file."""
        self._begin(self._appended_at, catch_up.STARTING)

    def _begin(self, now: int, phase: str) -> None:
        """Begin a catch-up in `phase`, with all counters at zero."""
        self.is_open = True
        """Whether `after_turn` is needed."""
        self._number += 1
        # The start of the catch-up, the time up to which the phases are charged, and the start of the current round.
        self._began_at = self._charged_at = self._round_at = now
        self._phase = phase
        self._share: float | None = None
        # The time, the bytes and the entries of each phase, by its name.
        self._ns, self._bytes, self._entries = Counter[str](), Counter[str](), Counter[str]()
        self._groups: dict[int, _Group] = {}
        self._fetch: Fetch | None = None
        self._rounds = self._snapshots = self._fetched_bytes = self._read_bytes = 0
        self._final: ReturnSnapshot | None = None
        """The report of a finished catch-up, once it can no longer change."""

    def report(self) -> ReturnSnapshot:
        """Return the report of the catch-up that is under way, or else of the last one.

        The report of a finished catch-up becomes final here, unless the node has just thawed and may open it again.
        """
        if self._final is not None:
            return self._final
        if self.is_open:
            self._charge()
        phases = tuple(
            ReturnPhase(name, self._ns[name], self._bytes[name], self._entries[name])
            for name in catch_up.PHASES
            if self._ns[name] or self._bytes[name]
        )
        if self.is_open or self._clock() < self._thawed_until:
            share = None if self._share is None else round(self._share, 3)
            return ReturnSnapshot(
                self._number, self._began_at, phases, self._phase, share, self._snapshots
            )
        self._final = ReturnSnapshot(
            self._number, self._began_at, phases, snapshots=self._snapshots
        )
        return self._final

    def _charge(self) -> None:
        """Add the time since the last call to the present phase."""
        now = self._clock()
        self._ns[self._phase] += now - self._charged_at
        self._charged_at = now

    def enter(self, phase: str, share: float | None = None) -> None:
        """Charge the elapsed time to the current phase, and switch to `phase`, of which the fraction `share` is done.

        While the node is starting, also write the report to its file, at most once in `PUBLISH_NS`.
        """
        self._charge()
        self._phase, self._share = phase, share
        if self._path is not None and self._charged_at >= self._published_at + PUBLISH_NS:
            self._published_at = self._charged_at
            with contextlib.suppress(OSError):  # the start matters more than its display
                self._path.write_bytes(msgspec.json.encode((os.getpid(), self.report())))

    # ---- files -------------------------------------------------------------------------------

    def read_wal(self, done: int, size: int) -> None:
        """Note how many bytes of the log recovery has read."""
        self._bytes[catch_up.READING_WAL] = done
        self.enter(catch_up.READING_WAL, done / max(1, size))

    def read_snapshot(self, done: int, size: int) -> None:
        """Record that `done` of the `size` bytes of a snapshot file have been read. Each file begins with `done` 0."""
        if not self.is_open:
            return
        # `_groups` is empty until the first turn. Before that, the node is reading its own snapshots as it starts.
        phase = catch_up.LOADING_SNAPSHOT if self._groups else catch_up.READING_SNAPSHOT
        self._bytes[phase] += max(0, done - self._read_bytes)
        self._read_bytes = done
        # At the start of the process, the end of a file leads back to the phase "starting".
        if done < size or self._groups:
            self.enter(phase, done / size)
        else:
            self.enter(catch_up.STARTING)

    def started(self) -> None:
        """Record that the node answers requests from now on, and remove the file that showed its progress until now."""
        path, self._path = self._path, None
        if path is not None:
            with contextlib.suppress(OSError):  # a quick start has written none
                path.unlink()
        self.enter(catch_up.WAITING)

    # ---- turns -------------------------------------------------------------------------------

    def before_turn(self, node: MultiRaft, messages: Sequence[Message], late_ns: int) -> None:
        """Inspect the messages of a turn, and begin a catch-up if they show that the node lacks entries.

        The turn runs `late_ns` after its deadline. A long delay means that the process was frozen. This also sets
        `check_at`, the time from which the caller must call again.
        """
        now = self._clock()
        if late_ns > ABSENT_NS and not self.is_open:
            self.report()  # called for its effect: it makes the report of the last catch-up final
            self._thawed_until = now + ABSENT_NS
        if not self.is_open and self._shows_lack(node, messages, now):
            # A catch-up that seemed complete just after a freeze is reopened. Otherwise a new one begins.
            if self._final is None and now < self._thawed_until:
                self.is_open, self._rounds = True, 0  # the messages so far were old ones
            else:
                self._begin(now, catch_up.FETCHING_ENTRIES)
        if any(type(x) is Append or type(x) is AppendReply for x in messages):
            self._appended_at = now
        is_alert = self.is_open or now < self._thawed_until
        # During a catch-up or after a thaw, see every turn. Otherwise check twice in each `ABSENT_NS`, so that steady
        # traffic renews `_appended_at` before it looks like a silence.
        self.check_at = 0 if is_alert else self._appended_at + ABSENT_NS // 2
        if self.is_open:
            self._charge()
            self._take(node, messages)

    def _shows_lack(self, node: MultiRaft, messages: Sequence[Message], now: int) -> bool:
        """Tell whether the node lacks committed entries after an absence, or needs a snapshot."""
        is_thawed = now < self._thawed_until
        was_silent = now - self._appended_at > ABSENT_NS
        # Just after a thaw, a lack would reopen the catch-up that has ended. Under load a few entries are always
        # missing, so tolerate a tenth of the number that this catch-up has applied.
        slack = self._entries.total() // 10 if is_thawed and self._final is None else 0
        for message in messages:
            if not isinstance(message, Append | Heartbeat | SnapshotOffer):
                continue
            if (group := node.groups.get(message.group)) is None:
                continue
            if isinstance(message, SnapshotOffer):
                if message.index > group.core.commit:
                    return True
            elif is_thawed or (was_silent and isinstance(message, Append)):
                was_silent = False  # only the first Append after a silence counts
                # The log's last entries are sure to match the leader's only if they are from the leader's term.
                log = group.core.log
                held = log.last_index if log.last_term == message.term else group.core.commit
                # An Append that fits the log, and has no committed entries to deliver, shows that nothing is missing.
                is_in_step = isinstance(message, Append) and (
                    message.commit <= message.prev_index
                    and log.matches(message.prev_index, message.prev_term)
                )
                # The leader has committed more entries than this node is sure to hold.
                if message.commit > held + slack and not is_in_step:
                    return True
        # No message shows a lack. But a node that is fetching a snapshot is behind in any case.
        return node.snapshot_transfer is not None and node.snapshot_transfer.fetch is not None

    def _take(self, node: MultiRaft, messages: Sequence[Message]) -> None:
        """Track any new groups, and record the commit index and the snapshot that each group's leader announces."""
        for number in node.groups.keys() - self._groups.keys():
            new = node.groups[number]
            own = new.core.log.last_index
            self._groups[number] = _Group(new, own, new.applier.entries, new.applier.bytes)
        for message in messages:
            if not isinstance(message, Append | Heartbeat | SnapshotOffer):
                continue
            if (group := self._groups.get(message.group)) is not None:
                index = message.index if isinstance(message, SnapshotOffer) else message.commit
                group.named = max(group.named, (message.term, index))
                if isinstance(message, Append):
                    group.note_conflicts(message)
                    # The leader sends entries that fit our log, so no snapshot is needed any more.
                    if group.runtime.core.log.matches(message.prev_index, message.prev_term):
                        group.offered = 0
                elif isinstance(message, SnapshotOffer):
                    group.offered = message.index

    def after_turn(self, node: MultiRaft) -> None:
        """Count what the turn has done, and enter the next phase or end the catch-up."""
        self._count_entries()
        fetch = self._count_snapshots(node)
        groups = self._groups.values()
        # The first case that applies to any group decides: loading a snapshot, fetching one, replaying the node's own
        # WAL, waiting for an offered snapshot, and last fetching entries.
        if any(group.runtime.applied < group.runtime.snapshot_index for group in groups):
            # `read_snapshot` updates the progress of this phase, so keep its value.
            is_begun = self._phase == catch_up.LOADING_SNAPSHOT
            self.enter(catch_up.LOADING_SNAPSHOT, self._share if is_begun else 0)
        elif fetch is not None:
            self.enter(catch_up.FETCHING_SNAPSHOT, fetch.got / max(1, fetch.size))
        elif left := sum(
            max(0, min(group.own, group.runtime.core.commit) - group.runtime.applied)
            for group in groups
        ):
            self._enter_with(catch_up.REPLAYING_WAL, left)
        elif any(
            group.offered > group.runtime.core.commit and group.runtime.core.leader
            for group in groups
        ):
            self.enter(catch_up.WAITING_FOR_SNAPSHOT)
        else:
            left = sum(group.commit - group.done for group in groups if group.runtime.core.leader)
            is_led = all(self._groups[number].is_led for number in range(node.key_groups))
            if is_led and (not left or self._ends_last_round()):
                # The node has caught up.
                self.enter(self._phase, 1)
                self.is_open = False
            elif left:
                self._enter_with(catch_up.FETCHING_ENTRIES, left)
            else:
                self.enter(catch_up.WAITING)

    def _enter_with(self, phase: str, entries_left: int) -> None:
        """Enter a phase whose progress is counted in entries."""
        self.enter(phase, self._entries[phase] / (self._entries[phase] + entries_left))

    def _count_entries(self) -> None:
        """Count the newly applied entries and their bytes, as fetched from the leader or replayed from the own WAL.

        The time of the turn goes to whichever of these two phases had more entries, unless a snapshot is under way.
        """
        for group in self._groups.values():
            runtime = group.runtime
            if not (count := runtime.applier.entries - group.entries):
                continue
            size = runtime.applier.bytes - group.bytes
            group.entries, group.bytes = runtime.applier.entries, runtime.applier.bytes
            # The applied entries above `own` came from the leader. The others were in the node's own WAL.
            fetched = min(count, max(0, runtime.applied - group.own))
            if runtime.core.leadership is not None:  # it writes new entries itself
                fetched = 0
            parts = {catch_up.FETCHING_ENTRIES: fetched, catch_up.REPLAYING_WAL: count - fetched}
            for phase, entries in parts.items():
                self._entries[phase] += entries
                # Only the total size is known, so divide it in proportion to the entries.
                self._bytes[phase] += size * entries // count
            if self._phase not in (catch_up.FETCHING_SNAPSHOT, catch_up.LOADING_SNAPSHOT):
                self._phase = max(parts, key=parts.__getitem__)

    def _count_snapshots(self, node: MultiRaft) -> Fetch | None:
        """Update the counts of fetched snapshots and their bytes, and return the fetch that is under way, if any.

        A fetch that failed or was abandoned does not count.
        """
        last = self._fetch
        fetch = node.snapshot_transfer.fetch if node.snapshot_transfer else None
        # The fetch of the previous call has ended, and its file was stored without an error.
        if last and last is not fetch and last.sink.done and last.sink.done.error is None:
            self._snapshots += 1
            self._fetched_bytes += last.size
        self._fetch = fetch
        self._bytes[catch_up.FETCHING_SNAPSHOT] = self._fetched_bytes + (fetch.got if fetch else 0)
        return fetch

    def _ends_last_round(self) -> bool:
        """Begin the next round if every group has reached its goal, the commit index at the start of this round.

        Return True if the catch-up may end: more than `ROUNDS` rounds are complete, and the last one was short.
        """
        if any(group.done < min(group.goal, group.commit) for group in self._groups.values()):
            return False
        began_at = self._round_at
        self._round_at = self._clock()
        self._rounds += 1
        for group in self._groups.values():
            group.goal = group.commit
        return self._rounds > ROUNDS and self._round_at - began_at < ROUND_NS_MAX
