"""Which brokers hold a partition, and which of them leads it."""

import contextlib
import time
from typing import Final

from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.types import ClientError
from cluster.emulator.status.brokers import BrokerSessions, Roles
from cluster.services.kafka.topics import Topics
from node.dlog.catalog import LogSpec
from node.dlog.copysets import alternating
from node.dlog.loop import Signal
from node.dlog.messages import EndEpoch, Inspect, PartitionReport
from node.dlog.records import Nodes
from node.policy.preference import preferred_node
from wal.common.quantities import SECOND

_HANDOVER_S: Final = 2.0
"""An idle group moves to its preferred node within a few heartbeats. A busy one does not move."""
_POLL_S: Final = 0.02


class Placement:
    """Places replicas on brokers, and follows their roles. Any thread may use it."""

    def __init__(self, admin: Admin, topics: Topics) -> None:
        self.brokers = topics.brokers
        self.roles_changed = Signal()
        """For the thread of the session."""
        self._admin = admin
        self._topics = topics
        self._spec = topics.spec
        self._staying: dict[int, int] = {}
        """By Raft group: a term whose leader has not handed over in time."""

    def roles(self, partition: int) -> Roles | None:
        """Return the brokers of a partition; None if it was removed."""
        place = self._topics.catalog.places.get(partition)
        return self.brokers.sessions.roles(partition, self.replicas(*place)) if place else None

    def replicas(self, log: LogSpec, number: int) -> Nodes:
        """See `LogSpec.replicas`. While all is well, the first one also runs the sequencer."""
        group = self._group_of(log.partitions[number].id)
        first = preferred_node(group, range(1, self._spec.nodes + 1), self._spec.preferred_leader)
        members = tuple(sorted(self.brokers.members))
        return log.replicas(number, members, first, regions=self.brokers.regions)

    def _group_of(self, partition: int) -> int:
        """Return the Raft group that elects the sequencer of a partition."""
        return self._spec.groups + partition % self._spec.dlog_groups

    def pinned(self, log: LogSpec, since: int = 0) -> LogSpec:
        """Return the log with its replicas written into it, so that new nodes do not move them.

        From the partition `since` on, avoid fenced brokers, unless the client has assigned the replicas.
        """
        able = self.brokers.able
        assigned = []
        for number in range(len(log.partitions)):
            nodes = self.replicas(log, number)
            is_assigned = number < len(log.assigned) and log.assigned[number]
            if number >= since and not is_assigned:
                order = sorted(dict.fromkeys((*nodes, *able)), key=lambda node: node not in able)
                order[: len(able)] = alternating(order[: len(able)], self.brokers.regions)
                nodes = tuple(order[: len(nodes)])
            assigned.append(nodes)
        return replace(log, assigned=tuple(assigned))

    def on_sessions_change(self, old: BrokerSessions, new: BrokerSessions) -> None:
        """React to a change of the brokers' sessions. It does not block."""
        self._admin.session.submit(lambda: self._take_over(old, new))

    async def _take_over(self, old: BrokerSessions, new: BrokerSessions) -> None:
        """Begin a new leader epoch in the partitions that have come to this broker."""
        self.roles_changed.fire()
        router = self._admin.session.router
        gained = {}  # one partition for each Raft group, because the epoch is the group's term
        for partition, (log, number) in self._topics.catalog.places.items():
            replicas = self.replicas(log, number)
            old_leader = old.roles(partition, replicas).leader
            new_leader = new.roles(partition, replicas).leader
            if new_leader != old_leader and new_leader == self.brokers.node:
                gained[self._group_of(partition)] = partition

        async def renew(partition: int) -> None:
            router.sequencers.pop(partition, None)
            deadline = router.loop.now + SECOND
            report = await router.ask(Inspect(partition), deadline)
            if isinstance(report, PartitionReport):
                await router.ask(EndEpoch(partition, report.now.term, drain=True), deadline)

        await router.loop.gather(map(renew, gained.values()))

    def await_leaders(self, name: str) -> None:
        """Wait until the partitions of a topic have leaders. Late leaders are no error: the partitions exist."""
        with contextlib.suppress(ClientError):
            self._await_handovers(self._topics.log(name))
            self._admin.offsets(name)

    def _await_handovers(self, log: LogSpec) -> None:
        """Wait until the preferred nodes lead the log's Raft groups.

        Any node may win the first election of a group. Clients should not see it hand over.
        """
        deadline = None
        pending = {
            self._group_of(partition.id): number for number, partition in enumerate(log.partitions)
        }
        while pending:
            reports = self._admin.describe(log.name, pending.values())
            deadline = deadline or time.monotonic() + _HANDOVER_S
            for group, number in list(pending.items()):
                status = reports[number].now
                members = reports[number].members
                preferred = preferred_node(group, members, self._spec.preferred_leader)
                if time.monotonic() >= deadline:
                    self._staying[group] = status.term
                will_move = preferred != status.sequencer and preferred in self.brokers.able
                if not will_move or self._staying.get(group) == status.term:
                    del pending[group]
            time.sleep(_POLL_S if pending else 0)
