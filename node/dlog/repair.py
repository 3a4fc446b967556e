"""A storage node copies the batches that it has missed, those of a node that it replaces, and those with too few copies.

It also copies batches that are in too few regions, because a region was down or the regions have changed.
It walks through each partition up to the checkpoint. It asks other nodes only where it has no batch itself.
Records count as checked only when its copies are durable, because then a leaving node stops.

The *checkpoint* is the offset up to which Raft has recorded the partition's records as acknowledged. An *epoch* is
the range of offsets that one sequencer assigned, and has its own set of storage nodes. A *walk* is the repair's
progress in one partition. A *gap* is a range of offsets that none of the answering nodes has; the walk retries gaps
later.
"""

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
"""After this time, the node searches again for batches that nobody had."""


class _Walk(msgspec.Struct):
    """The progress of the repair in one partition."""

    offset: int = 0
    """Where the next step begins. It goes back when the gaps are retried."""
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
        """How many records this repair has copied from other nodes."""
        self.has_begun = False
        """Whether `run` has confirmed that the list of members is current. A restarted node first replays older
        lists from its Raft log, and would fetch the wrong copies if it relied on them."""
        self._host = host
        self._storage = storage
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
        """Tell whether a node that has left may have records that this node has not checked yet."""
        checked = self.checked(known)
        return any(
            (epoch.end is None or checked < epoch.end) and self._has_former_members(epoch)
            for epoch in known.state.epochs
        )

    def may_lack_copies(self, known: Known) -> bool:
        """Tell whether some records of a partition may still have fewer copies than they should.

        That is so if this node has not checked all closed epochs yet. It is also so if the open epoch uses a node
        that has left the cluster, or has fewer than N nodes although more are available.
        """
        state = known.state
        epoch = known.state.open_epoch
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
        """Repair all partitions forever, one step of each in turn. `news` ends a pause early."""
        loop = self._host.loop
        partitions = self._host.partitions
        # Wait until the list of members is current, because it decides which copies belong on this node.
        await self._host.confirm()
        self.has_begun = True
        while True:
            for known in filter(self._has_work, list(partitions.values())):
                await self._step(known, self._walks[known.partition.id])
                await loop.sleep(0)
            if not any(map(self._has_work, partitions.values())):
                # Always rest briefly, so that frequent news cannot keep the repair busy. Then wait for more work.
                await loop.sleep(self._host.liveness.pause_ns(100 * MS))
                pause = self._host.liveness.pause_ns(SECOND)
                await loop.until(lambda: any(map(self._has_work, partitions.values())), news, pause)

    def _has_work(self, known: Known) -> bool:
        """Tell whether a partition has unchecked records, or gaps that are due for a retry."""
        walk = self._walks[known.partition.id]
        is_due = bool(walk.gaps) and self._host.loop.now >= walk.again_at
        return is_due or walk.offset < known.state.checkpoint.offset

    async def _step(self, known: Known, walk: _Walk) -> None:
        """Advance the repair of a partition by one step, which stays within one epoch.

        If the gaps are due for a retry, first go back to the earliest one. If this node cannot be responsible for
        any copy in the epoch, skip the epoch without checking it.
        """
        state = known.state
        loop = self._host.loop
        if walk.gaps and loop.now >= walk.again_at:
            walk.offset = min(walk.gaps)
            walk.silent_before = self.silent(known)
            walk.silent = set()
        start = max(walk.offset, state.start)
        end = start
        gaps: list[Gap] = []
        epoch = state.epoch_at(start)
        if epoch is not None and start < state.checkpoint.offset:
            end = epoch.limit(state.checkpoint.offset)
            nodes = epoch.placement.nodes
            # This node may owe a copy if it is one of the epoch's nodes, if the epoch has fewer than N nodes, or if
            # it may have to replace a node that has left the cluster.
            is_short = len(nodes) < epoch.placement.replication.n
            may_need_copies = (
                self._host.node in nodes or is_short or self._has_former_members(epoch)
            )
            spare = self._spare_nodes(known, epoch) if self._host.regions else ()
            if may_need_copies or self._host.node in spare:
                span = Describe(known.partition.id, epoch.number, start, end)
                end, gaps = await self._check(epoch, span, spare)
                # A leaving node stops once these offsets count as checked. Without the sync,
                # a power cut could then destroy the only remaining copies.
                await self._storage.sync()
        assert end >= start, "a step never goes back"
        self._advance(walk, end, gaps)

    def _advance(self, walk: _Walk, end: int, gaps: list[Gap]) -> None:
        """Record that a step has checked the offsets up to `end`, and has found `gaps` there.

        These gaps replace the ones that were known in the same range. If the step found gaps or was itself a retry,
        schedule the next retry.
        """
        other_gaps = [gap for gap in walk.gaps.values() if not walk.offset <= gap.start < end]
        is_retry = walk.offset < walk.reached
        if gaps or is_retry:
            walk.again_at = self._host.loop.now + _AGAIN_NS
        walk.gaps = {gap.start: gap for gap in (*other_gaps, *gaps)}
        walk.offset = end
        walk.reached = max(walk.reached, end)
        # Once a retry has covered the whole range again, the silent nodes of earlier passes are out of date.
        if end == walk.reached:
            walk.silent_before = set()

    def _spare_nodes(self, known: Known, epoch: Epoch) -> Nodes:
        """Return the nodes that may take extra copies to spread an epoch's batches over more regions.

        Return none if the epoch's nodes already cover as many regions as its N copies can, and none of those nodes
        has changed its region since.
        """
        host = self._host
        placement = epoch.placement
        nodes = known.log.candidates(host.members, epoch.sequencer)
        wanted = min(placement.replication.n, len({host.regions[node] for node in nodes}))
        is_spread = len(set(placement.regions)) >= wanted and not placement.has_moved(host.regions)
        return () if is_spread else nodes

    async def _check(
        self, epoch: Epoch, span: Describe, spare: Nodes = ()
    ) -> tuple[int, list[Gap]]:
        """Copy the batches that this node lacks at the beginning of a span.

        Return the offset that the repair has reached, and the gaps before it, which no answering node has.

        `spare` are the nodes that may take extra copies in further regions (`_spare_nodes`).
        """
        host = self._host
        # Look at this node's own copies first. If they have no gap, no other node needs to be asked.
        local = copies.merge({host.node: self._storage.describe(span)}, span.start, span.end)
        if not any(isinstance(part, Gap) for part in local):
            return local[-1].end, []
        nodes = {*host.members, *host.leaving, *epoch.placement.nodes}
        stretch, answered = await copies.survey(host.loop, nodes, span, _TIMEOUT_NS)
        self._note_silent(self._walks[span.partition], stretch, nodes - answered)

        def belongs_here(found: Found) -> bool:
            """Tell whether this node should hold a batch: in its copyset, as a substitute, or for a further region."""
            copyset_size = epoch.placement.replication.n
            owners = with_substitutes(found.head.copyset, host.members, copyset_size)
            if spare:
                owners += in_further_regions(owners, spare, host.regions)
            return host.node in owners

        wanted = [
            part
            for part in stretch
            if isinstance(part, Found) and host.node not in part.holders and belongs_here(part)
        ]
        while wanted:
            copied = await self._copy(wanted)
            if not copied:
                break
            del wanted[:copied]
        # If a copy has failed, stop before that batch, so that the next step tries it again.
        end = max(span.start, wanted[0].head.offset) if wanted else stretch[-1].end
        return end, [part for part in stretch if isinstance(part, Gap) and part.start < end]

    def _note_silent(self, walk: _Walk, stretch: Sequence[Found | Gap], silent: set[int]) -> None:
        """Record in `walk.silent` the nodes that did not answer and may hold the records of a gap in `stretch`.

        If all members have answered and none has a gap's records, record the gap as lost. A member that goes silent
        later cannot hold those records, so for a lost gap only silent nodes outside the cluster count.
        """
        members = set(self._host.members)
        for gap in (part for part in stretch if isinstance(part, Gap)):
            is_lost = any(start <= gap.start and gap.end <= end for start, end in walk.lost)
            if not is_lost and silent.isdisjoint(members):
                walk.lost.add((gap.start, gap.end))
            walk.silent |= silent - members if is_lost else silent

    async def _copy(self, wanted: list[Found]) -> int:
        """Fetch the first of the wanted batches from other nodes, store them here, and return how many were stored.

        If the storage refuses a batch because the disk is full or busy, pause briefly and leave out the rest.
        """
        loop = self._host.loop
        writes = []
        try:
            for batch in await copies.fetch(loop, wanted, _TIMEOUT_NS):
                writes.append(self._storage.keep(batch))
                self.repaired += batch.head.count
        except RefusalError:
            await loop.sleep(100 * MS)
        for write in writes:
            await write
        return len(writes)
