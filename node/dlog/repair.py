"""A storage node copies the batches that it has missed, those of a node that it replaces, and those with too few copies.

It also copies batches that are in too few regions, because a region was down or the regions have changed.
It walks through each partition up to the checkpoint. It asks other nodes only where it has no batch itself.
Records count as checked only when its copies are durable, because then a leaving node stops.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec

from node.dlog import copies
from node.dlog.copies import Found, Gap
from node.dlog.copysets import in_further_regions, with_substitutes
from node.dlog.epochs import Epoch
from node.dlog.host import Host, Known
from node.dlog.loop import Signal
from node.dlog.messages import Describe
from node.dlog.records import Nodes
from node.dlog.refusals import RefusalError
from node.dlog.storage import Storage
from wal.common.quantities import MS, SECOND

_TIMEOUT_NS: Final = 2 * SECOND
_AGAIN_NS: Final = 5 * SECOND
"""After this time, the node looks again for batches that nobody had."""


class _Walk(msgspec.Struct):
    offset: int = 0
    reached: int = 0
    """The highest `offset` so far."""
    gaps: dict[int, Gap] = {}
    """By their start."""
    again_at: int = 0
    silent: set[int] = set()
    """The nodes that did not answer for a gap, since the walk last went back."""
    silent_before: set[int] = set()
    """Those of earlier passes, until this pass is complete."""
    lost: set[tuple[int, int]] = set()
    """Start and end of the gaps for which all members have answered. None of them can have those records."""


class Repair:
    """The repair of one node, for one set of members. `run` does the work."""

    def __init__(self, host: Host, storage: Storage) -> None:
        self.repaired = 0
        self.has_begun = False
        """Whether the members are confirmed. A node that replays old ones must not copy for them."""
        self._host, self._storage = host, storage
        self._walks: defaultdict[int, _Walk] = defaultdict(_Walk)

    def checked(self, known: Known) -> int:
        """Return the offset below which the records of a partition are checked or trimmed."""
        return max(self._walks[known.partition.id].reached, known.state.start)

    def behind(self, known: Known) -> int:
        """Return how many records of a partition were never checked."""
        return max(0, known.state.checkpoint.offset - self.checked(known))

    def missing(self, known: Known) -> int:
        """Return how many records of a partition no node had."""
        gaps = self._walks[known.partition.id].gaps.values()
        return sum(max(0, gap.end - max(gap.start, known.state.start)) for gap in gaps)

    def needs_former_members(self, known: Known) -> bool:
        """Tell whether a node that has left may have records that this node has not yet looked for."""
        checked = self.checked(known)
        return any(
            (epoch.end is None or checked < epoch.end) and self._has_former_members(epoch)
            for epoch in known.state.epochs
        )

    def may_lack_copies(self, known: Known) -> bool:
        """Tell whether a closed epoch is not checked, or the open one is from before a change of the members."""
        state, epoch = known.state, known.state.open_epoch
        if self.checked(known) < (epoch.start if epoch else state.checkpoint.offset):
            return True
        if epoch is None:
            return False
        possible = len(known.log.candidates(self._host.members, epoch.sequencer))
        is_short = len(epoch.placement.nodes) < min(epoch.placement.replication.n, possible)
        return is_short or self._has_former_members(epoch)

    def silent(self, known: Known) -> set[int]:
        """Return the nodes that may have missing records, but did not answer."""
        walk = self._walks[known.partition.id]
        return walk.silent | walk.silent_before

    def _has_former_members(self, epoch: Epoch) -> bool:
        return not set(epoch.placement.nodes) <= set(self._host.members)

    async def run(self, news: Signal) -> None:
        """Take one step in each partition in turn, for ever."""
        loop, partitions = self._host.loop, self._host.partitions
        await self._host.confirm()
        self.has_begun = True
        while True:
            for known in filter(self._has_work, list(partitions.values())):
                await self._step(known, self._walks[known.partition.id])
                await loop.sleep(0)
            if not any(map(self._has_work, partitions.values())):
                await loop.sleep(self._host.liveness.pause_ns(100 * MS))
                pause = self._host.liveness.pause_ns(SECOND)
                await loop.until(lambda: any(map(self._has_work, partitions.values())), news, pause)

    def _has_work(self, known: Known) -> bool:
        walk = self._walks[known.partition.id]
        is_due = bool(walk.gaps) and self._host.loop.now >= walk.again_at
        return is_due or walk.offset < known.state.checkpoint.offset

    async def _step(self, known: Known, walk: _Walk) -> None:
        state, loop = known.state, self._host.loop
        if walk.gaps and loop.now >= walk.again_at:
            walk.offset = min(walk.gaps)
            walk.silent, walk.silent_before = set(), self.silent(known)
        start = end = max(walk.offset, state.start)
        epoch, gaps = state.epoch_at(start), list[Gap]()
        if epoch is not None and start < state.checkpoint.offset:
            end = epoch.limit(state.checkpoint.offset)
            nodes = epoch.placement.nodes
            is_short = len(nodes) < epoch.placement.replication.n
            is_ours = self._host.node in nodes or is_short or self._has_former_members(epoch)
            spare = self._spare_nodes(known, epoch) if self._host.regions else ()
            if is_ours or self._host.node in spare:
                span = Describe(known.partition.id, epoch.number, start, end)
                end, gaps = await self._check(epoch, span, spare)
                await self._storage.sync()
        assert end >= start, "a step never goes back"
        kept = (gap for gap in walk.gaps.values() if not walk.offset <= gap.start < end)
        if gaps or walk.offset < walk.reached:
            walk.again_at = loop.now + _AGAIN_NS
        walk.gaps = {gap.start: gap for gap in (*kept, *gaps)}
        walk.offset, walk.reached = end, max(walk.reached, end)
        if end == walk.reached:
            walk.silent_before = set()

    def _spare_nodes(self, known: Known, epoch: Epoch) -> Nodes:
        """Return the nodes that may take additional copies; none if the epoch is in enough regions."""
        host, placement = self._host, epoch.placement
        nodes = known.log.candidates(host.members, epoch.sequencer)
        wanted = min(placement.replication.n, len({host.regions[node] for node in nodes}))
        is_spread = len(set(placement.regions)) >= wanted and not placement.has_moved(host.regions)
        return () if is_spread else nodes

    async def _check(
        self, epoch: Epoch, span: Describe, spare: Nodes = ()
    ) -> tuple[int, list[Gap]]:
        """Repair the beginning of a span. Return up to where, and the gaps before that."""
        host = self._host
        own = copies.merge({host.node: self._storage.describe(span)}, span.start, span.end)
        if not any(isinstance(each, Gap) for each in own):
            return own[-1].end, []
        nodes = {*host.members, *host.leaving, *epoch.placement.nodes}
        stretch, answered = await copies.survey(host.loop, nodes, span, _TIMEOUT_NS)
        self._note_silent(self._walks[span.partition], stretch, nodes - answered)

        def is_ours(each: Found) -> bool:
            own = with_substitutes(each.head.copyset, host.members, epoch.placement.replication.n)
            return host.node in (
                own + in_further_regions(own, spare, host.regions) if spare else own
            )

        wanted = [
            each
            for each in stretch
            if isinstance(each, Found) and host.node not in each.holders and is_ours(each)
        ]
        while wanted and (count := await self._copy(wanted)):
            del wanted[:count]
        end = max(span.start, wanted[0].head.offset) if wanted else stretch[-1].end
        return end, [each for each in stretch if isinstance(each, Gap) and each.start < end]

    def _note_silent(self, walk: _Walk, stretch: Sequence[Found | Gap], silent: set[int]) -> None:
        """Note who may have the records of the gaps. A member that stops after their loss does not."""
        members = set(self._host.members)
        for gap in (each for each in stretch if isinstance(each, Gap)):
            is_lost = any(start <= gap.start and gap.end <= end for start, end in walk.lost)
            if not is_lost and silent.isdisjoint(members):
                walk.lost.add((gap.start, gap.end))
            walk.silent |= silent - members if is_lost else silent

    async def _copy(self, wanted: list[Found]) -> int:
        """Copy the first of some batches. Return how many."""
        loop, writes = self._host.loop, []
        try:
            for batch in await copies.fetch(loop, wanted, _TIMEOUT_NS):
                writes.append(self._storage.keep(batch))
                self.repaired += batch.head.count
        except RefusalError:
            await loop.sleep(100 * MS)
        for write in writes:
            await write
        return len(writes)
