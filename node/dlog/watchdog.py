"""Moves a stuck partition away from the node or the link that stops it.

Theory of operation
-------------------
Raft keeps a leader that hears a majority. A sequencer needs more: storage nodes that really store, group 0 for the
log's settings, and the group of a parent partition. A node can be heard and still offer none of that.

When a partition has made no progress for a while, its node asks every node for a small durable write (`Probe`).

1. If those that succeed can seal the epoch and write in the next one, it begins a new epoch without the others. They
   are *graylisted*, as in LogDevice.
2. Otherwise it asks its peers to probe too (`Canvass`), and hands the group over to one that reaches more.
3. If none does, it stays. A new term would only cost the readers their sequencer.

A preferred node that has handed over for this reason gets its group back only when it reaches as much as the leader.
Nothing here is needed for safety.

A *sequencer* assigns a partition's offsets on the leader of its Raft group, and an *epoch* is one term of it. To
*seal* an epoch is to make enough storage nodes refuse its writes. A `Reach` is the result of one node's probe, and
its `storing` lists the nodes that succeeded. An *obstacle* is a group together with the point at which it waits.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from node.dlog.fitness import Fitness, cores_of
from node.dlog.host import Host, Known
from node.dlog.liveness import PROBE_TIMEOUT_NS_MIN
from node.dlog.loop import Future, growing_timeouts, only
from node.dlog.messages import Canvass, Reach
from node.dlog.partition_groups import PartitionGroups
from node.dlog.quorums import Placement
from node.dlog.sequencer import Sequencer
from node.raft.quorum import is_quorum
from node.raft.types import LONG_AGO, GroupId, NodeId
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from wal.common.quantities import SECOND

_CHECK_NS: Final = SECOND // 2


class Watchdog:
    """Watches the groups of partitions that this node leads."""

    def __init__(
        self,
        host: Host,
        raft: MultiRaft,
        sequencers: Mapping[int, Sequencer],
        groups: PartitionGroups,
    ) -> None:
        self.is_started = False
        self._host = host
        self._loop = host.loop
        self._liveness = host.liveness
        self._raft = raft
        self._sequencers = sequencers
        self._groups = groups
        self._root = raft.groups[GroupId(0)]
        self._since: dict[tuple[GroupRuntime, object], int] = {}
        """When each obstacle was first seen."""
        self._recheck_at = LONG_AGO
        """When `_recheck_preferred` runs next."""
        self._confirming: Future[None] | None = None
        """The latest attempt to confirm that this node's copy of group 0 is current. Calls of `reach` share it."""

    def start(self) -> None:
        """Begin to watch."""
        self.is_started = True
        self._loop.spawn(self._run())

    async def reach(self, request: Canvass) -> Reach:
        """Find out what this node could use as a sequencer, within about `request.wait_ns`.

        The result names the nodes that pass a probe, whether this node could confirm that its copy of group 0 is
        current, and the Raft groups in which it lags.
        """
        loop = self._loop
        began = self._loop.now
        # The confirmation may hang while group 0 is unreachable, so concurrent and later calls share one attempt.
        if self._confirming is None or self._confirming.done:
            self._confirming = Future()
            loop.spawn(self._confirm(self._confirming))
        confirmed = self._confirming
        stored = await self._liveness.probe(request.wait_ns, request.size)
        # Poll for the confirmation during the rest of the allowed time.
        while not confirmed.done and loop.now < began + request.wait_ns + loop.slack_ns:
            await loop.sleep(request.wait_ns // 16)
        lagging = (number for number, group in self._raft.groups.items() if _lags(group))
        return Reach(tuple(sorted(stored)), confirmed.done, tuple(lagging))

    async def _confirm(self, confirmed: Future[None]) -> None:
        """Wait until this node's copy of group 0 is confirmed as current, and then set `confirmed`."""
        await self._host.confirm()
        confirmed.set(None)

    # ---- finding what is stuck ------------------------------------------------------------

    async def _run(self) -> None:
        """Periodically try to free the groups that cannot commit.

        While groups stay stuck, the probes become rarer and get longer timeouts, because all disks may just be slow.

        Also check whether the preferred nodes that had to give up their groups can lead again.
        """
        loop = self._loop
        timeouts = growing_timeouts(PROBE_TIMEOUT_NS_MIN)
        retry_at = LONG_AGO
        while True:
            # Wake at the next multiple of the interval, or later while the node is idle.
            await loop.sleep(self._liveness.pause_ns(_CHECK_NS - loop.now % _CHECK_NS))
            stuck = self._stuck_groups()
            if not stuck:
                timeouts = growing_timeouts(PROBE_TIMEOUT_NS_MIN)
                retry_at = LONG_AGO
            elif loop.now >= retry_at:
                timeout_ns = max(next(timeouts), self._liveness.probe_timeout_ns)
                retry_at = loop.now + timeout_ns  # the next attempt must not overlap this probe
                await self._free(stuck, timeout_ns)
            if loop.now >= self._recheck_at:
                self._recheck_at = loop.now + self._root.policy.config.transfer_ns
                await self._recheck_preferred()

    def _led_groups(self) -> list[GroupRuntime]:
        """Return the groups of partitions that this node leads."""
        # The groups below `key_groups` belong to the key-value store.
        return [
            group
            for number, group in self._raft.groups.items()
            if number >= self._raft.key_groups and group.core.leadership is not None
        ]

    def _obstacles(self) -> Iterator[tuple[GroupRuntime, object]]:
        """Yield each group that waits for something, with a value that changes when the group makes progress."""
        # Group 0 lists the partitions. While this node lags there, it may lack some of their sequencers, so every
        # group that it leads counts as waiting.
        if _lags(self._root):
            yield from (
                (group, (group.core.term, self._root.applied)) for group in self._led_groups()
            )
        for partition, sequencer in self._sequencers.items():
            # Waiting for a parent partition to end is normal, unless this node lags in a group and may miss that
            # end.
            if sequencer.awaits_parent and not any(map(_lags, self._raft.groups.values())):
                continue
            if (place := sequencer.waits_at) is not None:
                yield self._groups.of(partition), (sequencer, place)

    def _stuck_groups(self) -> list[GroupRuntime]:
        """Return the groups that this node leads, and that have waited at the same point for two probe timeouts.

        This also updates when each obstacle was first seen. Groups whose timers are suspended (`is_held`) are left
        out.
        """
        now = self._loop.now
        self._since = {obstacle: self._since.get(obstacle, now) for obstacle in self._obstacles()}
        limit = now - 2 * self._liveness.probe_timeout_ns - self._loop.slack_ns
        stuck = {group for (group, _), since in self._since.items() if since <= limit}
        if not stuck:
            return []
        return [group for group in self._led_groups() if group in stuck and not group.core.is_held]

    # ---- freeing it -----------------------------------------------------------------------

    async def _free(self, stuck: list[GroupRuntime], wait_ns: int) -> None:
        """Free stuck groups by a new epoch, or else by a transfer to a fitter node.

        A group may recover during a probe. So after each probe, only those that are still stuck count.
        """
        # A probe passes only on nodes that have room for the largest batch that is waiting.
        size = max((sequencer.waiting_bytes for sequencer in self._sequencers.values()), default=0)
        canvass = Canvass(0, wait_ns, size)
        own = await self.reach(canvass)
        still_stuck = [group for group in self._stuck_groups() if group in stuck]
        stuck = [group for group in still_stuck if not self._try_new_epoch(group, own)]
        if not stuck:
            return
        reaches = await self._canvass(canvass, own)
        for group in self._stuck_groups():
            if group in stuck and not group.core.hands_over:
                self._hand_over_to_fittest(group, reaches)

    def _hand_over_to_fittest(self, group: GroupRuntime, reaches: Mapping[int, Reach]) -> None:
        """Transfer a group to the fittest node, if that node is fitter than this one."""
        # Among equally fit nodes, prefer the one that reaches the most storage nodes.
        ranks = [
            (self._fitness(group, node, reaches), len(reach.storing), node)
            for node, reach in reaches.items()
            if _could_lead(group, node, reach)
        ]
        if not ranks:
            return
        best_fitness, _, best_node = max(ranks)
        if best_fitness > self._fitness(group, self._host.node, reaches):
            self._host.proposals.hand_over(group, best_node)

    def _try_new_epoch(self, group: GroupRuntime, own: Reach) -> bool:
        """End the group's term if a new epoch would free a stuck partition from a failed node. Return whether it did.

        `own` is the result of this node's probe. This node must itself be able to store, and have a current
        catalog. A new term restarts all partitions of the group, so keep the term if a partition that works now
        could not open a new epoch.
        """
        host = self._host
        storing = set(own.storing)
        if not (own.has_catalog and host.node in storing):
            return False
        # The id of a partition that a new epoch would free, if any is found.
        renewed = None
        for known in self._partitions(group):
            if (sequencer := self._sequencers.get(known.partition.id)) is None:
                continue
            works = self._still_works(known, storing)
            if not self._could_open(known, host.node, storing):
                if works:
                    return False
            elif sequencer.is_ready and not works:
                kept = self._placement(known, host.node, storing).nodes
                # A new epoch helps only if it drops a current node that has failed the probe.
                if set(sequencer.nodes) - storing - set(kept):
                    renewed = known.partition.id
        if renewed is not None:
            host.proposals.end_term(renewed, group.core.term)
        return renewed is not None

    async def _recheck_preferred(self) -> None:
        """Probe again on behalf of the groups whose preferred leader gave them up because it could not serve them.

        Clear a group's `is_preferred_unfit` once every preferred node that answers is as fit as this node. The
        group's policy may then hand the leadership back.
        """
        groups = [group for group in self._led_groups() if group.policy.is_preferred_unfit]
        preferred = {node for group in groups for node in group.policy.preferred_nodes}
        if preferred.isdisjoint(self._liveness.up()):
            return
        canvass = Canvass(0, self._liveness.probe_timeout_ns)
        reaches = await self._canvass(canvass, await self.reach(canvass))
        for group in groups:
            answered = [node for node in group.policy.preferred_nodes if node in reaches]
            if answered:
                own_fitness = self._fitness(group, self._host.node, reaches)
                group.policy.is_preferred_unfit = any(
                    self._fitness(group, node, reaches) < own_fitness for node in answered
                )

    async def _canvass(self, canvass: Canvass, own: Reach) -> dict[int, Reach]:
        """Ask the working peers what they reach. Return their answers and this node's own, by node."""
        peers = set(own.storing) - {self._host.node}
        # A peer's own probe may take all of `wait_ns`, so its answer needs a longer timeout.
        replies = await self._loop.ask_all(peers, canvass, 3 * canvass.wait_ns)
        return {**only(Reach, replies), self._host.node: own}

    def _partitions(self, group: GroupRuntime) -> list[Known]:
        """Return the partitions of a group."""
        number = group.core.config.group
        return [
            known
            for partition, known in self._host.partitions.items()
            if self._groups.number_of(partition) == number
        ]

    def _fitness(self, group: GroupRuntime, node: int, reaches: Mapping[int, Reach]) -> Fitness:
        """Rate `node` as the leader of a group, given the probe results of all nodes in `reaches`.

        The rating covers whether its own disk works, how many of the group's partitions it could serve, and whether
        it is current in group 0 and in the groups of the parent partitions.
        """
        reach = reaches[node]
        partitions = self._partitions(group)

        def served(storing: set[int]) -> int:
            """Count the group's partitions that `node` could serve with only these storage nodes."""
            return sum(
                self._could_open(known, node, storing)
                or (node == self._host.node and self._still_works(known, storing))
                for known in partitions
            )

        parents = {
            self._groups.number_of(parent)
            for known in partitions
            for parent in known.partition.parents
        }
        return Fitness(
            has_disk=node in reach.storing,
            # The most that it could serve with one majority whose nodes all reach each other.
            promised=max(map(served, cores_of(node, reaches, group.core.membership)), default=0),
            served=served(set(reach.storing)),
            has_catalog=reach.has_catalog,
            hears_parents=(parents - {group.core.config.group}).isdisjoint(reach.lagging),
        )

    def _could_open(self, known: Known, node: int, storing: set[int]) -> bool:
        """Tell whether `node` could seal the partition's epoch and write in a new one, using only `storing`."""
        epoch = known.state.open_epoch
        if epoch is not None and not epoch.placement.can_seal(storing):
            return False
        # A partition that was split or merged only has to end, so it needs no new write quorum.
        return known.partition.closed or self._placement(known, node, storing).can_write(storing)

    def _placement(self, known: Known, node: int, storing: set[int]) -> Placement:
        """Return the placement that `node` would choose for the partition's next epoch."""
        host = self._host
        partition = known.partition.id
        return known.log.placement(partition, host.members, node, storing, regions=host.regions)

    def _still_works(self, known: Known, storing: set[int]) -> bool:
        """Tell whether this node's sequencer makes progress, and `storing` includes a write quorum for it."""
        sequencer = self._sequencers.get(known.partition.id)
        epoch = known.state.open_epoch
        if sequencer is None or epoch is None or not sequencer.is_ready:
            return False
        # A busy partition always waits for some batch. It is stuck only if that batch stays the same.
        obstacle = (
            self._groups.of(known.partition.id),
            (sequencer, sequencer.waits_at),
        )
        waited_ns = self._loop.now - self._since.get(obstacle, self._loop.now)
        is_stuck = waited_ns >= self._liveness.probe_timeout_ns
        return not is_stuck and epoch.placement.can_write(storing)


def _lags(group: GroupRuntime) -> bool:
    """Tell whether this node knows no leader of a group, or lacks entries that the leader has committed."""
    core = group.core
    heartbeat = group.policy.last_beat
    is_behind = core.leadership is None and heartbeat is not None and core.commit < heartbeat.commit
    return not core.leader or is_behind


def _could_lead(group: GroupRuntime, node: int, reach: Reach) -> bool:
    """Tell whether a node is a voter of the group, and reaches a quorum of it."""
    membership = group.core.membership
    return node in membership.voters and is_quorum(membership, [*map(NodeId, reach.storing)])
