"""Key compaction: a storage node removes a record if it has a later, released one with the same key.

Each node cleans its own copies, as in Kafka. Offsets stay. So does the last record of each key, also if it
says that the key is deleted: another node may still have an older value.

A record of a transaction replaces others only if this node has its commit marker.

A topic of Kafka has segments, which exist only as offsets in memory. The records of the active segment, and of
segments that are too young, neither go nor replace others.

A *pass* compacts one partition once. A *head* is the metadata of a batch, and its `totals` are the partition's
cumulative size and latest times. The *checkpoint* is the offset up to which Raft has recorded the records as
*released*, which means acknowledged. Below the checkpoint's `stable` offset, no transaction is open.
"""

from collections import defaultdict, deque
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from node.dlog.catalog import LogSpec, Segments
from node.dlog.epochs import PartitionState
from node.dlog.host import Host, Known
from node.dlog.loop import Future, Signal
from node.dlog.messages import Describe
from node.dlog.records import Batch, Head, Origin, Totals, pack, unpack_records
from node.dlog.storage import Storage
from node.limits import MIB
from wal.checksum import crc32c
from wal.common.quantities import SECOND

KEYS_BYTES_MAX: Final = 64 * MIB
"""Memory of one pass. It compacts the newest keys that fit: about 500,000 short ones."""
_KEY_BYTES: Final = 100
_SLICE_BYTES: Final = 128 << 10
"""After this many bytes, the node does its other work."""
_BATCH_COST_BYTES: Final = 2 << 10
"""The fixed work for a batch counts as this many bytes."""
_HEADS_PER_TURN: Final = 1_024


class _SegmentStart(NamedTuple):
    size: int
    """The partition's total size before the segment."""
    time_ms: int
    """The time of its first batch."""


class _SegmentEnd(NamedTuple):
    offset: int
    totals: Totals


class _Progress(msgspec.Struct):
    """How far a node is with one partition. After a start, it finds the segments again."""

    rules: Segments | None = None
    """The other fields hold only for these rules."""
    due: int = 0
    """Without segments: the total size above which the next pass begins."""
    walked: int = 0
    """The batches below this offset have their segments."""
    totals: Totals = Totals()
    """At `walked`."""
    active: _SegmentStart | None = None
    closed: deque[_SegmentEnd] = msgspec.field(default_factory=deque)
    """The ends of the segments that are still too young."""
    cleanable: _SegmentEnd = _SegmentEnd(0, Totals())
    """The end of the newest segment that is old enough."""
    cleaned: int = 0
    left: int = 0
    """The total size up to which the last pass went, and the bytes that it has left."""


class Cleaner:
    """The compaction of one node. It makes one pass at a time, or a pass could undo the work of another."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._progress: defaultdict[int, _Progress] = defaultdict(_Progress)
        self._wanted: dict[int, Future[bool]] = {}
        """The passes that `compact` has requested and that have not begun: the future result, by partition."""

    def compact(self, partition: int) -> Future[bool]:
        """Request a pass up to the checkpoint, regardless of segments.

        The result is False if a full disk or new settings prevent it.
        """
        return self._wanted.setdefault(partition, Future())

    async def run(self, storage: Storage) -> None:
        """Forever compact the partitions that are due or requested, and free the space of deleted batches."""
        host = self._host
        while True:
            for partition, known in list(host.partitions.items()):
                if known.log.compact and not storage.log.disk_full:
                    await self._compact_if_due(storage, partition, known)
            await self._compact_requested(storage)
            for partition in self._progress.keys() - host.partitions.keys():
                del self._progress[partition]
            await storage.collect()
            await host.loop.sleep(host.liveness.pause_ns(SECOND // 4))

    async def _compact_requested(self, storage: Storage) -> None:
        """Run the passes that `compact` has requested, and report whether each has succeeded."""
        requested = self._wanted
        self._wanted = {}
        for partition, done in requested.items():
            known = self._host.partitions.get(partition)
            # The bytes that remain after the pass. None means that the pass did not run.
            left = None
            if known is not None and not storage.log.disk_full:
                left = await self._run_pass(
                    storage, known, known.log, known.state.checkpoint.offset
                )
            done.set(left is not None and not storage.log.disk_full)

    async def _compact_if_due(self, storage: Storage, partition: int, known: Known) -> None:
        """Compact a partition if it is due: by its dirty ratio if the log has segments, and otherwise by its growth.

        If the segment settings have changed, first discard the progress that was tracked under the old ones.
        """
        rules = known.log.segments
        if self._progress[partition].rules != rules:
            self._progress[partition] = _Progress(rules)
        progress = self._progress[partition]
        if rules is None:
            await self._compact_if_grown(storage, known, progress)
        else:
            await self._compact_if_dirty(storage, known, progress, rules)

    async def _compact_if_grown(self, storage: Storage, known: Known, progress: _Progress) -> None:
        """Compact a partition without segments once it has grown by half of what the last pass left."""
        checkpoint = known.state.checkpoint
        # A pass reads the whole partition. Waiting for growth in proportion to its size bounds the work per new byte:
        # if 100 MB are left, the next pass begins after 50 MB more.
        if checkpoint.totals.size > progress.due:
            left = await self._run_pass(storage, known, known.log, checkpoint.offset)
            if left is not None:
                progress.due = checkpoint.totals.size + left // 2

    async def _compact_if_dirty(
        self, storage: Storage, known: Known, progress: _Progress, rules: Segments
    ) -> None:
        """Compact a partition's old segments if enough of their bytes have never been compacted.

        First assign the new batches to segments. Then find the newest closed segment that is older than
        `rules.lag_ms` and lies before every open transaction. Run a pass up to its end if the share of uncompacted
        ("dirty") bytes exceeds `rules.dirty_ratio`.
        """
        host = self._host
        log = known.log  # the pass checks that these settings still hold
        checkpoint = known.state.checkpoint
        for count, head in enumerate(_heads(storage, known, progress.walked), 1):
            _assign_segment(head, rules, progress)
            if count % _HEADS_PER_TURN == 0:
                await host.loop.sleep(0)
        while progress.closed and progress.closed[0].offset <= checkpoint.stable:
            if rules.lag_ms and progress.closed[0].totals.time_ms > host.wall_ms() - rules.lag_ms:
                break
            progress.cleanable = progress.closed.popleft()
        end, totals = progress.cleanable
        # Below `end` lie the bytes that no pass has seen (`dirty`), and those that the last pass kept (`left`).
        dirty = totals.size - progress.cleaned
        if dirty > rules.dirty_ratio * (dirty + progress.left):
            left = await self._run_pass(storage, known, log, end)
            if left is not None:
                progress.cleaned = totals.size
                progress.left = left

    async def _run_pass(
        self, storage: Storage, known: Known, log: LogSpec, below: int
    ) -> int | None:
        """Compact a partition below the offset `below`, and return how many payload bytes remain there.

        Compaction cannot be undone, so first confirm that this node's catalog is current (`node.dlog.barrier`).
        Return None without compacting if the partition is gone, its settings differ from `log`, or compaction is
        off.
        """
        host = self._host
        state = known.state
        partition = known.partition.id
        await self._confirm(storage)
        if host.partitions.get(partition) is not known or known.log != log or not log.compact:
            return None
        return await _compact(host, storage, partition, state, below)

    async def _confirm(self, storage: Storage) -> None:
        """Wait until this node's copy of the catalog in group 0 is confirmed as current (`node.dlog.barrier`).

        Meanwhile keep freeing the space of deleted batches, because on a full disk group 0 may need that space.
        """
        loop = self._host.loop
        confirmed = Future[None]()
        news = Signal()

        async def confirm() -> None:
            await self._host.confirm()
            confirmed.set(None)
            news.fire()

        loop.spawn(confirm())
        while not await loop.until(lambda: confirmed.done, news, SECOND // 4):
            await storage.collect()


def _heads(storage: Storage, known: Known, start: int) -> Iterator[Head]:
    """Yield the heads of the batches that this node stores, from offset `start` up to the checkpoint."""
    state = known.state
    for epoch in state.epochs:
        end = epoch.limit(state.checkpoint.offset)
        while start < end:
            heads = storage.describe(Describe(known.partition.id, epoch.number, start, end)).heads
            if not heads:
                break
            yield from heads
            start = heads[-1].end


def _assign_segment(head: Head, rules: Segments, progress: _Progress) -> None:
    """Account for the next batch in `progress`: add it to the active segment, or begin a new segment with it.

    The active segment is closed if the batch would take it beyond the size or the time span that `rules` allow.
    """
    totals = head.totals
    if progress.active is None:
        # This is the first batch that the node has. The bytes before it do not count as waiting for compaction.
        progress.cleaned = totals.size - head.size
        progress.active = _SegmentStart(progress.cleaned, totals.time_ms)
    elif (
        totals.size - progress.active.size > rules.size
        or totals.time_ms - progress.active.time_ms > rules.time_ms
    ):
        progress.closed.append(_SegmentEnd(progress.walked, progress.totals))
        progress.active = _SegmentStart(progress.totals.size, totals.time_ms)
    progress.walked = head.end
    progress.totals = totals


async def _compact(
    host: Host, storage: Storage, partition: int, state: PartitionState, below: int
) -> int:
    """Remove the superseded records below an offset, newest first. Return how many bytes are left there.

    A record is superseded if a newer one has the same key. Batches above `below` stay unchanged. The pass visits them
    only to note their transaction markers, which say whether the older records of a transaction were committed.
    """
    keys = _Keys()
    left = 0
    work = 0
    written: Future[None] | None = None
    for epoch in reversed(state.epochs):
        end = epoch.limit(state.checkpoint.offset)
        for count, head in enumerate(storage.newest_first(partition, epoch.number, end), 1):
            if head.end > below:
                keys.note(head.origin)
                if count % _HEADS_PER_TURN == 0:
                    await host.loop.sleep(0)
                continue
            batch = storage.batch(partition, head.epoch, head.offset)
            assert batch is not None, "its head is there"
            # A batch from the oldest open transaction on stays as it is.
            smaller = keys.without_older(batch) if head.end <= state.checkpoint.stable else batch
            assert (smaller.head.offset, smaller.head.end) == (head.offset, head.end), (
                "offsets stay"
            )
            keys.note(head.origin)
            if smaller is not batch:
                written = storage.write(smaller)
            left += smaller.head.size
            work += head.size + _BATCH_COST_BYTES
            # Pause for the node's other work, and wait for the newest rewritten batch so that writes do not pile
            # up.
            if work >= _SLICE_BYTES:
                await (written or host.loop.sleep(0))
                written = None
                work = 0
    await (written or host.loop.sleep(0))
    return left


class _Keys:
    """The keys that a pass has seen."""

    def __init__(self) -> None:
        self._seen: set[bytes] = set()
        self._room = KEYS_BYTES_MAX
        """The bytes of memory that are left for further keys."""
        self._markers: dict[int, Origin] = {}
        """The next marker of each producer."""

    def note(self, origin: Origin) -> None:
        """Remember a transaction marker. Call it for each batch, newest first."""
        if origin.marker:
            self._markers[origin.producer] = origin

    def without_older(self, batch: Batch) -> Batch:
        """Return the batch without the records whose key the pass has already seen in a newer record.

        Remember the batch's other keys, so that older records with these keys are removed later. Keys are not
        remembered if their transaction lacks a commit marker, or once the memory limit is reached.
        """
        records = unpack_records(batch.payload)
        removed = False
        origin = batch.head.origin
        # The pass goes backwards, so it has already seen the marker that ends this batch's transaction, if any.
        ending = self._markers.get(origin.producer, Origin())
        has_commit_marker = ending.transaction == origin.transaction and ending.marker == "commit"
        is_committed = not origin.transaction or has_commit_marker
        for index, record in reversed(list(enumerate(records))):
            if record is None or record.key is None:
                continue
            if record.key in self._seen:
                records[index] = None
                removed = True
            elif is_committed and self._room > 0:
                self._seen.add(record.key)
                self._room -= len(record.key) + _KEY_BYTES
        if not removed:
            return batch
        payload = pack(records)
        return Batch(replace(batch.head, size=len(payload), crc=crc32c(payload)), payload)
