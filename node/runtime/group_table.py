"""The groups of one node: which exist, which are active, and the settings that each of them gets.

A group for partitions does not exist until a log needs it. Its first voters are the cluster's first nodes if the log of
group 0 proves that the members had not changed when the need arose. Otherwise the supervisor names them
(`cluster.emulator.supervisor.members`). A message or a stored vote proves nothing, so a node that knows of the group only
in that way does not campaign.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

from node.limits import BATCH_ENTRIES_MAX
from node.policy import members
from node.policy.state import PolicyConfig
from node.ports import Clock
from node.raft.election import Timeouts
from node.raft.trace import Remarks
from node.raft.types import CoreConfig, GroupId, Membership, NodeId
from node.runtime.backlog import SYNCS_AHEAD
from node.runtime.failure_detector import FailureDetector
from node.runtime.group import ActiveGroups, GroupRuntime

type Change[T] = Callable[[T], T]
"""Makes a new configuration of a group from its present one."""


class GroupTable:
    """Remembers what was told to all groups, so that a group that joins later learns it too."""

    def __init__(
        self,
        groups: Mapping[GroupId, GroupRuntime],
        unused: Mapping[GroupId, Callable[[], GroupRuntime]],
        active: ActiveGroups,
        detector: FailureDetector,
        clock: Clock,
        *,
        remarks: Remarks,
    ) -> None:
        """Begin with the `groups` that hold keys, all of them active.

        `remarks` collects what their cores say about their decisions, for the dashboard.
        """
        self.groups = dict(sorted(groups.items()))
        self.key_groups = list(self.groups.values())
        """The groups that hold the keys of clients, by their numbers."""
        self.unused = dict(unused)
        """Groups for partitions that nobody has needed yet, and how to create them."""
        self.active = active
        """The groups that take part in the next turn."""
        self.memberships: dict[GroupId, Membership] = {}
        """The membership of each group, as the failure detector knows it."""
        self.disk_full = False
        self._queue_ns = 0
        """How long a write waits for its sync, as last told to the groups (`note_queue`)."""
        self._changes: tuple[Change[CoreConfig], Change[PolicyConfig]] | None = None
        """The two functions of the latest `change_timers`, for groups that join later."""
        self._detector = detector
        self._clock = clock
        self._remarks = remarks
        active.update(self.groups)
        for group in self.key_groups:
            group.core.remark_in(remarks)

    # ---- groups for partitions -------------------------------------------------------------

    def join(self, number: GroupId) -> GroupRuntime | None:
        """Return the group with this number; None if the cluster has no such group.

        A group for partitions is created at its first use, with the settings that the other groups have received.
        It can vote and follow at once, but with an empty log it campaigns only after it has learned its first
        voters.
        """
        if number not in self.unused:
            return self.groups.get(number)
        group = self.unused.pop(number)()
        self.groups[number] = group
        self.active[number] = group
        core = group.core
        now = self._clock.now_ns()
        core.note_disk(now, full=self.disk_full)
        core.use_timeouts(self._detector.timeouts)
        core.trust_first_voters(is_known=False)
        core.note_queue(self._queue_ns, now)
        core.remark_in(self._remarks)
        self._configure(group, now)
        return group

    def start(self, number: GroupId) -> GroupRuntime | None:
        """Create a group that group 0 has assigned to a partition, if necessary, and return it as `join` does.

        If the cluster's members have never changed, the configured voters are the group's first voters. Then the
        group may campaign.
        """
        group = self.join(number)
        # The log of group 0 records every change of the cluster's members.
        root = self.key_groups[0].core
        # A snapshot may have replaced the entries that would show a change.
        may_have_changed = bool(root.memberships.changes or root.log.start.index)
        if group is not None and not may_have_changed:
            group.core.trust_first_voters(is_known=True)
        return group

    def begin(self, numbers: Iterable[GroupId], voters: tuple[NodeId, ...], now: int) -> None:
        """Create these groups if necessary, and tell them their first voters (see `Core.begin_with`)."""
        for number in numbers:
            group = self.join(number)
            if group is not None:
                group.core.begin_with(voters, now)

    # ---- members ---------------------------------------------------------------------------

    def change_voters(
        self,
        voters: tuple[NodeId, ...],
        now: int,
        learners: tuple[NodeId, ...] = (),
        down: Collection[int] = (),
    ) -> None:
        """Move each group that we lead one step towards these `voters` and permanent `learners` (`members.change`).

        A membership change takes several steps, so the caller repeats this call until all groups are done.
        `down` are the nodes that the caller knows to be dead or frozen. `silent` are those that this node cannot hear.
        """
        target = Membership(voters, permanent_learners=learners)
        for group in self.groups.values():
            core = group.core
            if core.leadership is None or core.membership == target:
                continue
            group.wake(now)
            peers = set(core.membership.members) - {core.config.node}
            silent = peers - self._detector.alive(now)
            members.change(group.policy, target, silent, down)

    def note_members(self) -> None:
        """Record the memberships of the active groups, and tell the failure detector the nodes of all groups."""
        for number, group in self.active.items():
            self.memberships[number] = group.core.membership
        nodes = {node for membership in self.memberships.values() for node in membership.members}
        self._detector.set_peers(nodes)

    # ---- settings and news for all groups --------------------------------------------------

    def limit_batches(self, writes_max: int) -> None:
        """Put at most `writes_max` writes of clients into each new batch; 0 means no limit.

        Each batch then takes one sync. The groups share `SYNCS_AHEAD` batches that may wait for the disks at a
        time, but each group gets at least one.
        """
        syncs_ahead = max(1, SYNCS_AHEAD // len(self.key_groups))
        for group in self.key_groups:
            group.writes.limit_batches(min(writes_max, BATCH_ENTRIES_MAX), writes_max * syncs_ahead)

    def delay_commits(self, delay_ns: int, siblings: int) -> None:
        """Set the commit delay (`node.runtime.commit_delay`); 0 switches it off."""
        for group in self.key_groups:
            group.writes.delay_commits(delay_ns, siblings)

    def change_timers(
        self,
        change_core: Change[CoreConfig],
        change_policy: Change[PolicyConfig] = lambda config: config,
    ) -> None:
        """Change the configurations of all groups, including those that join later (`node.runtime.timers`)."""
        self._changes = (change_core, change_policy)
        now = self._clock.now_ns()
        self._detector.change_timers(change_core(self.key_groups[0].core.config))
        for number, group in self.groups.items():
            self._configure(group, now)
            self.active[number] = group

    def _configure(self, group: GroupRuntime, now: int) -> None:
        """Apply the latest `change_timers` to one group."""
        if self._changes is None:
            return
        change_core, change_policy = self._changes
        core_config = change_core(group.core.config)
        policy_config = change_policy(group.policy.config)
        group.policy.configure(policy_config, core_config, self._detector.timeouts, now)

    def use_timeouts(self, timeouts: Timeouts) -> None:
        """Let all groups draw their election timeouts from a new range."""
        for group in self.groups.values():
            group.core.use_timeouts(timeouts)

    def note_disk(self, now: int, *, full: bool) -> None:
        """Tell all groups, also the quiescent ones, that the disk has become full or has space again."""
        self.disk_full = full
        for number, group in self.groups.items():
            group.core.note_disk(now, full=full)
            self.active[number] = group

    def note_queue(self, queue_ns: int, now: int) -> None:
        """Tell all groups how long a write waits for its sync (`node.runtime.sync_queue`)."""
        self._queue_ns = queue_ns
        for group in self.groups.values():
            group.core.note_queue(queue_ns, now)
