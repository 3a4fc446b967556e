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
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from node.dlog.fitness import Fitness, cores_of
from node.dlog.host import Host, Known
from node.dlog.loop import Later, only, patience
from node.dlog.messages import Canvass, Done, Probe, Reach
from node.dlog.quorums import Placement
from node.dlog.sequencer import Sequencer
from node.raft.quorum import is_quorum
from node.raft.types import NEVER, GroupId, NodeId
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from wal.common.quantities import SECOND

_WAIT_NS_MIN: Final = SECOND // 2
"""A probe gets this time, or an election timeout. A partition is stuck after twice as long."""
_CHECK_NS: Final = SECOND // 2
_GRAY_WAITS: Final = 10
"""The graylist lasts for so many times the wait of its probe, which is enough to open the next epoch."""


class Watchdog:
    """Watches the groups of partitions that this node leads."""

    def __init__(
        self,
        host: Host,
        raft: MultiRaft,
        sequencers: Mapping[int, Sequencer],
        group_of: Callable[[int], GroupId],
    ) -> None:
        self._host, self._loop, self._raft = host, host.loop, raft
        self._sequencers, self._group_of = sequencers, group_of
        self._root = raft.groups[GroupId(0)]
        self._since: dict[tuple[GroupRuntime, object], int] = {}
        """When each obstacle was first seen."""
        self._gray: set[int] = set()
        self._gray_until = self._recheck_at = NEVER
        self._confirming: Later[None] | None = None

    def storing(self, partition: int) -> set[int]:
        """See `Host`. An acknowledged entry of this term proves both directions of the link, and the disk."""
        group, nodes = self._raft.groups[self._group_of(partition)], self._host.up()
        core = group.core
        for peer, its in group.policy.tenure.peers.items() if core.leadership else ():
            if its.is_stuck or its.is_full or core.log.term_at(its.progress.match) != core.term:
                nodes = nodes - {peer}
        return nodes

    def graylist(self) -> set[int]:
        """See `Host`."""
        return self._gray if self._loop.now < self._gray_until else set()

    async def probe(self, wait_ns: int = 0, size: int = 0) -> set[int]:
        """See `Host`."""
        host, wait_ns = self._host, max(wait_ns, self._wait_ns)
        nodes = {*self._raft.detector.peers, *host.up()}
        stored = set(only(Done, await self._loop.ask_all(nodes, Probe(0, size), wait_ns)))
        self._gray = nodes - stored - host.disconnected()
        self._gray_until = self._loop.now + _GRAY_WAITS * (wait_ns + self._loop.slack_ns)
        return stored

    async def reach(self, request: Canvass) -> Reach:
        """See `Canvass`."""
        loop, began = self._loop, self._loop.now
        if self._confirming is None or self._confirming.done:
            self._confirming = Later()
            loop.spawn(self._confirm(self._confirming))
        confirmed = self._confirming
        stored = await self.probe(request.wait_ns, request.size)
        while not confirmed.done and loop.now < began + request.wait_ns + loop.slack_ns:
            await loop.sleep(request.wait_ns // 16)
        lagging = (number for number, group in self._raft.groups.items() if _lags(group))
        return Reach(tuple(sorted(stored)), confirmed.done, tuple(lagging))

    async def _confirm(self, confirmed: Later[None]) -> None:
        await self._host.confirm()
        confirmed.set(None)

    @property
    def _wait_ns(self) -> int:
        return max(_WAIT_NS_MIN, self._raft.detector.timeouts.high)

    # ---- finding what is stuck ------------------------------------------------------------

    async def run(self) -> None:
        """Watch for ever. Probes that do not help become rarer, and get more time, because all disks may be slow."""
        loop, waits, retry_at = self._loop, patience(_WAIT_NS_MIN), NEVER
        while True:
            await loop.sleep(self._host.pause_ns(_CHECK_NS - loop.now % _CHECK_NS))
            if not (stuck := self._stuck()):
                waits, retry_at = patience(_WAIT_NS_MIN), NEVER
            elif loop.now >= retry_at:
                wait_ns = max(next(waits), self._wait_ns)
                retry_at = loop.now + wait_ns
                await self._free(stuck, wait_ns)
            if loop.now >= self._recheck_at:
                self._recheck_at = loop.now + self._root.policy.config.transfer_ns
                await self._recheck_preferred()

    def _led(self) -> list[GroupRuntime]:
        groups = (x for number, x in self._raft.groups.items() if number >= self._raft.key_groups)
        return [group for group in groups if group.core.leadership is not None]

    def _obstacles(self) -> Iterator[tuple[GroupRuntime, object]]:
        """Yield values that stay equal for as long as something makes no progress."""
        if _lags(self._root):  # then we may not even know the partitions
            yield from ((group, (group.core.term, self._root.applied)) for group in self._led())
        for partition, sequencer in self._sequencers.items():
            if sequencer.awaits_parent and not any(map(_lags, self._raft.groups.values())):
                continue
            if (place := sequencer.waits_at) is not None:
                yield self._raft.groups[self._group_of(partition)], (sequencer, place)

    def _stuck(self) -> list[GroupRuntime]:
        now = self._loop.now
        self._since = {each: self._since.get(each, now) for each in self._obstacles()}
        limit = now - 2 * self._wait_ns - self._loop.slack_ns
        groups = {group for (group, _), since in self._since.items() if since <= limit}
        return [x for x in self._led() if x in groups and not x.core.is_held] if groups else []

    # ---- freeing it -----------------------------------------------------------------------

    async def _free(self, stuck: list[GroupRuntime], wait_ns: int) -> None:
        host = self._host
        size = max((each.waiting_bytes for each in self._sequencers.values()), default=0)
        canvass = Canvass(0, wait_ns, size)
        own = await self.reach(canvass)
        stuck = [x for x in self._stuck() if x in stuck and not self._renews(x, own)]
        if not stuck:
            return
        reaches = await self._canvass(canvass, own)
        for group in (x for x in self._stuck() if x in stuck and not x.core.hands_over):
            ranks = [
                (self._fitness(group, node, reaches), len(reach.storing), node)
                for node, reach in reaches.items()
                if _could_lead(group, node, reach)
            ]
            if ranks and (best := max(ranks))[0] > self._fitness(group, host.node, reaches):
                host.hand_over(group.core.config.group, best[2])

    def _renews(self, group: GroupRuntime, own: Reach) -> bool:
        """Begin a new term if that rids a waiting partition of a failed storage node, and stops no other."""
        host, storing = self._host, set(own.storing)
        if not (own.has_catalog and host.node in storing):
            return False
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
                if set(sequencer.nodes) - storing - set(kept):
                    renewed = known.partition.id
        if renewed is not None:
            host.end_term(renewed, group.core.term)
        return renewed is not None

    async def _recheck_preferred(self) -> None:
        groups = [group for group in self._led() if group.policy.is_preferred_unfit]
        if (
            not {node for group in groups for node in group.policy.preferred_nodes}
            & self._host.up()
        ):
            return
        canvass = Canvass(0, self._wait_ns)
        reaches = await self._canvass(canvass, await self.reach(canvass))
        for group in groups:
            if nodes := [node for node in group.policy.preferred_nodes if node in reaches]:
                ours = self._fitness(group, self._host.node, reaches)
                group.policy.is_preferred_unfit = any(
                    self._fitness(group, x, reaches) < ours for x in nodes
                )

    async def _canvass(self, canvass: Canvass, own: Reach) -> dict[int, Reach]:
        peers = set(own.storing) - {self._host.node}
        replies = await self._loop.ask_all(peers, canvass, 3 * canvass.wait_ns)
        return {**only(Reach, replies), self._host.node: own}

    def _partitions(self, group: GroupRuntime) -> list[Known]:
        number = group.core.config.group
        return [x for each, x in self._host.partitions.items() if self._group_of(each) == number]

    def _fitness(self, group: GroupRuntime, node: int, reaches: Mapping[int, Reach]) -> Fitness:
        reach, partitions = reaches[node], self._partitions(group)

        def served(storing: set[int]) -> int:
            return sum(
                self._could_open(known, node, storing)
                or (node == self._host.node and self._still_works(known, storing))
                for known in partitions
            )

        parents = {self._group_of(x) for known in partitions for x in known.partition.parents}
        return Fitness(
            has_disk=node in reach.storing,
            promised=max(map(served, cores_of(node, reaches, group.core.membership)), default=0),
            served=served(set(reach.storing)),
            has_catalog=reach.has_catalog,
            hears_parents=(parents - {group.core.config.group}).isdisjoint(reach.lagging),
        )

    def _could_open(self, known: Known, node: int, storing: set[int]) -> bool:
        epoch = known.state.open_epoch
        if epoch is not None and not epoch.placement.can_seal(storing):
            return False
        return known.partition.closed or self._placement(known, node, storing).can_write(storing)

    def _placement(self, known: Known, node: int, storing: set[int]) -> Placement:
        host, partition = self._host, known.partition.id
        return known.log.placement(partition, host.members, node, storing, regions=host.regions)

    def _still_works(self, known: Known, storing: set[int]) -> bool:
        sequencer, epoch = self._sequencers.get(known.partition.id), known.state.open_epoch
        if sequencer is None or epoch is None or not sequencer.is_ready:
            return False
        # A busy partition always waits for some batch.
        obstacle = (
            self._raft.groups[self._group_of(known.partition.id)],
            (sequencer, sequencer.waits_at),
        )
        is_stuck = self._since.get(obstacle, self._loop.now) <= self._loop.now - self._wait_ns
        return not is_stuck and epoch.placement.can_write(storing)


def _lags(group: GroupRuntime) -> bool:
    core, beat = group.core, group.policy.last_beat
    is_behind = core.leadership is None and beat is not None and core.commit < beat.commit
    return not core.leader or is_behind


def _could_lead(group: GroupRuntime, node: int, reach: Reach) -> bool:
    membership = group.core.membership
    return node in membership.voters and is_quorum(membership, [*map(NodeId, reach.storing)])
