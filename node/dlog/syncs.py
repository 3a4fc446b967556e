"""Makes released records durable while syncs are off.

Then a storage node answers `Buffered`, and the producer gets its acknowledgement. A power cut may take such a
record, and another one then gets its offset. So nothing else may rely on it: a consumer group would skip that other
record, and retention, compaction and the archiver would give up durable records for a lost one.

Therefore the sequencer syncs the records on W nodes before it commits a checkpoint, tells a reader of them, or
acknowledges a part of a transaction. A recovery ends the epoch at the first lost batch. So once the sequencer's node
syncs again, it acknowledges a batch only when all earlier ones are durable too.

With syncs on, records are durable when they are released, and nothing happens here.

The *sequencer* assigns a partition's offsets, and *releases* a batch when W storage nodes have confirmed it. Its
term in that role is an *epoch*.
"""

from collections.abc import Callable
from typing import Final

from node.dlog import copies
from node.dlog.epochs import Epoch
from node.dlog.host import Host, names
from node.dlog.loop import Signal, growing_timeouts
from node.dlog.messages import Sync
from node.dlog.records import Head
from node.dlog.refusals import Problem, RefusalError
from wal.common.quantities import SECOND

WAIT_NS: Final = 4 * SECOND
"""After this time no client waits for its answer any more."""


class Syncs:
    """The durable end of one partition in one term. `run` does the work."""

    def __init__(self, host: Host, partition: int) -> None:
        self.problem = ""
        """Why the current sync keeps failing, for the status; empty if none is failing."""
        self._host = host
        self._id = partition
        self._start = 0
        self._end = 0
        """The released records with `_start` ≤ offset < `_end` may lack W durable copies."""
        self._wanted = 0
        """The highest offset up to which `request` has asked for a sync."""
        self._is_over = False
        """Whether the sequencer's term has ended."""
        self._changed = Signal()

    def note_buffered(self, head: Head) -> None:
        """Record that a batch was released without W durable copies, by adding it to the range that needs a sync."""
        # If the range is empty, it begins with this batch.
        if self._start >= self._end:
            self._start = head.offset
        self._end = head.end

    def has(self, offset: int) -> bool:
        """Tell whether the released records below an offset are durable."""
        return self._start >= min(offset, self._end)

    def durable(self, released: int) -> int:
        """Return the offset below which all released records are durable."""
        return released if self.has(released) else self._start

    def request(self, offset: int) -> None:
        """Begin to sync up to an offset."""
        self._wanted = max(self._wanted, offset)
        self._changed.fire()

    async def reach(self, offset: int, timeout: int | None = None) -> bool:
        """Make the released records below `offset` durable, and return whether they are.

        The result is False if the timeout passes or the term ends first.
        """
        if not self.has(offset):
            self.request(offset)
            await self._host.loop.until(
                lambda: self.has(offset) or self._is_over, self._changed, timeout
            )
        return self.has(offset)

    async def require(self, offset: int, problem: Problem = Problem.NOT_READY) -> None:
        """Sync the released records below an offset, for a client. Raises `RefusalError` if that takes too long."""
        if not await self.reach(offset, WAIT_NS + self._host.loop.slack_ns):
            raise RefusalError(problem, self.problem or "its newest records are not synced yet")

    def close(self) -> None:
        """End all waits, because the term is over."""
        self._is_over = True
        self._changed.fire()

    async def run(self, epoch: Epoch, renew: Callable[[], None]) -> None:
        """Sync released records whenever `request` asks for it, and retry until the sync makes progress.

        If a batch cannot get W durable copies and waiting cannot help, call `renew`, which tries to end the epoch.
        The recovery of the epoch then copies the batch to other nodes, or ends the epoch before it.
        """
        loop = self._host.loop
        while await loop.until(lambda: not self.has(self._wanted), self._changed):
            for attempt, timeout in enumerate(growing_timeouts()):
                start = self._start
                up = self._host.liveness.up()
                silent = await self._sync(epoch, timeout)
                # `_sync` has made more batches durable.
                if self._start > start:
                    break
                if attempt:  # at first, a copy may still be on its way
                    reason = f"no sync on {names(silent)}" if silent else "they were lost"
                    self.problem = f"offset {start} lacks durable copies ({reason})"
                    # All nodes have answered, or every silent node is down.
                    waiting_cannot_help = silent.isdisjoint(up)
                    if waiting_cannot_help:
                        renew()
                await loop.sleep(timeout // 16)
            self.problem = ""
            self._changed.fire()

    async def _sync(self, epoch: Epoch, timeout: int) -> set[int]:
        """Ask the epoch's live nodes to sync the batches that may not be durable. Return the nodes that did not answer.

        Move `_start` past the leading batches that at least W nodes have confirmed.
        """
        nodes = set(epoch.placement.nodes)
        needed = epoch.placement.replication.w
        span = Sync(self._id, epoch.number, self._start, self._end)
        stretch, answered = await copies.survey(
            self._host.loop, nodes & self._host.liveness.up(), span, timeout, needed
        )
        for part in stretch:
            if isinstance(part, copies.Gap) or len(part.holders) < needed:
                break
            self._start = part.end
        return nodes - answered
