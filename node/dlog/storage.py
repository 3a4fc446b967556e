"""A storage node: keeps the batches and seals of all partitions in a second `wal.Log`.

    group 0    for each batch two records: the payload (term = its epoch), then the head (term 0)
    group G    a hard state, whose term is the seal of the partitions of Raft group G

A start reads the heads into memory. A payload without a head is from a write that was never acknowledged.
A later copy of a batch replaces an earlier one. Key compaction uses that, and so does `collect`, because a
`wal.Log` frees only its oldest segments.

A *head* is the metadata of a batch. An *epoch* is the Raft term of the *sequencer*, the node that assigned the
batch's offsets. A *seal* is the lowest term whose writes this node still accepts. A *copy* is a batch as stored
here; it is *dead* once it is deleted or replaced, and *live* until then. "Syncs are off" means that the log does
not sync each write.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice, pairwise
from operator import attrgetter
from typing import Final, cast

import msgspec

from node.dlog.copies import READ_BYTES
from node.dlog.epochs import PartitionState
from node.dlog.loop import Future
from node.dlog.messages import (
    HEADS_MAX,
    Batches,
    Buffered,
    Describe,
    Done,
    Heads,
    Read,
    Seal,
    Search,
    Store,
)
from node.dlog.records import Batch, Head, Nodes, pack, unpack_head
from node.dlog.refusals import Problem, RefusalError
from node.limits import MIB
from node.ports import LogStore
from wal import AppendHandle, BatchRef, Kind, Log, RecordHeader, Recovered
from wal.common.quantities import MS
from wal.frame import SharedRecord, hard_state_record, record_of
from wal.segment import number_of_position

QUEUED_BYTES_MAX: Final = 64 * MIB
"""If more waits for the disk, the node refuses batches. It repairs them later."""
_BATCHES: Final = 0
_OVERHEAD_BYTES: Final = 280
"""Two frames and a head."""
_CHECK_NS: Final = 100 * MS
_end: Final = attrgetter("head.end")


class _Copy(msgspec.Struct, gc=False):
    """A batch in this node's log. It is dead once it is deleted, or replaced by a later copy."""

    head: Head
    payload: BatchRef
    live: bool = True

    @property
    def size(self) -> int:
        return self.head.size + _OVERHEAD_BYTES

    @property
    def segment(self) -> int:
        return number_of_position(self.payload.position)


class Storage:
    """Only written batches can be read. They are durable, unless syncs are off. Main thread."""

    def __init__(
        self,
        opened: tuple[Log, Recovered],
        disk: LogStore,
        wake: Callable[[], None],
        reached: Callable[[int], None] = lambda _: None,
        *,
        is_held: Callable[[], bool] = lambda: False,
    ) -> None:
        """Index the batches and the seals of a log that was just opened. Raises CorruptLogError.

        `disk` knows the free space. When writes finish, the log's thread calls `reached` with the durable position,
        and then `wake` to request a turn. `is_held` tells whether a backup forbids the deletion of files.
        """
        self.log, recovered = opened
        self.live_bytes = 0
        self.written_records = 0
        self.copysets: Counter[Nodes] = Counter()
        """How many live records this node stores for each copyset, the set of nodes to which a batch was sent."""
        self._disk = disk
        self._wake = wake
        self._reached = reached
        self._is_held = is_held
        self._copies: dict[int, dict[int, list[_Copy]]] = {}
        """By partition and epoch, in the order of the offsets."""
        self._on_disk: deque[_Copy] = deque()
        """All copies in the order of the log, including the dead ones whose space is not freed yet."""
        self._live_in: Counter[int] = Counter()
        """The live bytes in each segment. `collect` must rewrite them elsewhere before that segment can be freed."""
        self._dead_bytes = 0
        self._check_at = 0
        """When `turn` next looks at the free space."""
        self._writing: dict[tuple[int, int, int], Future[None]] = {}
        """The batches that are being written, by partition, epoch and offset."""
        self.awaited: dict[tuple[int, int, int], Head] = {}
        """The heads of the batches in `_writing` that came from a sequencer, and not from repair or compaction."""
        self.written_bytes = 0
        self._states: dict[int, PartitionState | None] = {}
        """The committed state of each partition; None if its log was removed."""
        self.seals = {number: group.term for number, group in recovered.groups.items()}
        self._sealing: dict[int, Future[None]] = {}
        """By Raft group: a future that is set once its newest seal is durable."""
        self._completed: deque[AppendHandle] = deque()
        """The writes that the log's thread has finished, and whose callbacks the next `turn` runs."""
        self.log.on_complete = self._on_complete
        found = recovered.groups.get(_BATCHES)
        self._index = found.last_index if found else 0
        """The index of the last record that was appended to the log."""
        self._written_index = self._index
        self._synced_index = self._index
        """The log's records are written up to `_written_index`, and durable up to here."""
        self._flushed: Future[None] | None = None
        """The running flush, which all callers of `sync` share."""
        self._probed: Future[None] | None = None
        """The latest write of `probe`, which concurrent probes share."""
        for payload, head in pairwise(found.batches if found else ()):
            if not head.term:  # term 0 marks a head, which follows its payload
                self._add(_Copy(unpack_head(self.log.read(_BATCHES, head).body), payload))

    def _on_complete(self, handles: Sequence[AppendHandle]) -> None:
        """Queue finished writes for the next turn. The log calls this on its own thread."""
        self._reached(self.log.durable)
        self._completed.extend(handles)
        self._wake()

    def turn(self, now: int) -> None:
        """Run the callbacks of finished writes, and poll the free space. Raises the log's error, if it has failed."""
        while self._completed:
            handle = self._completed.popleft()
            if handle.error is not None:
                raise handle.error
            cast("Callable[[AppendHandle], None]", handle.context)(handle)
        if now >= self._check_at:
            self._check_at = now + _CHECK_NS
            # Set aside room for `collect` to rewrite the live batches of the fullest segment.
            self._disk.working.moved_bytes = max(self._live_in.values(), default=0)
            self.log.look_at_disk(working_bytes=self._disk.working.total)
            if self.log.disk_full or self._disk.space.disk_full:
                # Let the log try again to get space. That also deletes its spare files.
                self.log.retry()

    # ---- writing --------------------------------------------------------------------------

    async def store(self, group: int, request: Store) -> Done:
        """Write a sequencer's batch, unless a seal fences its term. Raises `RefusalError`.

        The answer is `Buffered` if the batch may not be durable, because syncs are off.
        """
        if request.term < self.seals.get(group, 0):
            raise RefusalError(Problem.SEALED)
        head = request.head
        written = self._write_if_missing(Batch(head, request.payload), self._disk.space.free_bytes)
        # `RecordLag` reads `awaited` to estimate how far this node's disk is behind.
        if not written.done:
            self.awaited[head.partition, head.epoch, head.offset] = head
        await written
        # With syncs on, everything that is written is already durable.
        if self._synced_index >= self._written_index:
            return Done()
        if request.term == head.epoch:
            return Buffered()
        await self.sync()  # a later term is a recovery, whose copies must be durable
        return Done()

    async def sync(self, heads: Sequence[Head] | None = None) -> None:
        """Make the written batches with these heads durable, or all batches. This costs nothing while syncs are on."""
        index = self._written_index
        if heads is not None and self._synced_index < index:
            found = (self._find(head.partition, head.epoch, head.offset) for head in heads)
            # A batch ends with its head record, which follows the payload record at `base_index`.
            index = max((copy.payload.base_index + 1 for copy in found if copy), default=0)
        while self._synced_index < index:
            # Concurrent callers share one flush.
            if self._flushed is None:
                self._flushed = Future()
                self.log.flush(partial(self._on_flushed, self._flushed))
            await self._flushed

    def _on_flushed(self, flushed: Future[None], _: AppendHandle) -> None:
        """Record that all written batches are durable, and wake the waiters of `sync`."""
        self._synced_index = self._written_index
        self._flushed = None
        flushed.set(None)

    def keep(self, batch: Batch) -> Future[None]:
        """Write a missing copy, but leave the space that `collect` needs. Raises `RefusalError`."""
        return self._write_if_missing(batch, self._disk.space.free_bytes - self._disk.working.total)

    def _write_if_missing(self, batch: Batch, free: int) -> Future[None]:
        """Write a batch unless this node has it or is writing it. Return a future that is set once it is written.

        Raises `RefusalError` if the disk is full, if the batch would take more than a quarter of the `free` bytes,
        or if too many bytes are already waiting for the disk.
        """
        head = batch.head
        queued = self.log.queued_bytes
        key = head.partition, head.epoch, head.offset
        if key in self._writing:
            return self._writing[key]
        if self._find(*key) is not None:
            present: Future[None] = Future()
            present.set(None)
            return present
        if self.log.disk_full or head.size > free // 4:
            raise RefusalError(Problem.DISK_FULL)
        # An empty queue accepts a batch of any size, so that a large one is not refused for ever.
        if queued and queued + head.size > min(QUEUED_BYTES_MAX, self._disk.space.share_bytes):
            raise RefusalError(Problem.BUSY)
        return self.write(batch)

    def write(self, batch: Batch) -> Future[None]:
        """Append a batch to the log as two records, its payload and then its head.

        Return a future that is set once both are written. From then on, the batch replaces any earlier copy of
        itself.
        """
        head = batch.head
        index = self._index + 1
        assert len(batch.payload) == head.size, "the receiver of a payload has checked it"
        self._index += 2
        written: Future[None] = Future()
        self._writing[head.partition, head.epoch, head.offset] = written
        # Each record holds one entry. The term field tells them apart: the epoch for a payload, and 0 for a head.
        payload_header = RecordHeader(
            Kind.BATCH, _BATCHES, 1, head.epoch, index, 0, head.size, head.crc
        )
        head_record = record_of(RecordHeader(Kind.BATCH, _BATCHES, 1, 0, index + 1), pack(head))
        context = partial(self._on_written, head, index, written)
        self.log.append_as_one(
            [SharedRecord(payload_header.pack(), batch.payload), head_record], context
        )
        return written

    def _on_written(
        self, head: Head, index: int, written: Future[None], handle: AppendHandle
    ) -> None:
        """Make a batch that the log has written readable, and wake those who wait for it."""
        self._writing.pop((head.partition, head.epoch, head.offset), None)
        self.awaited.pop((head.partition, head.epoch, head.offset), None)
        self.written_bytes += head.size
        self._written_index = index + 1
        self.written_records += head.count
        if handle.synced:
            self._synced_index = self._written_index
        self._add(_Copy(head, BatchRef(head.epoch, index, 1, head.size, handle.positions[0])))
        # The batch may have been trimmed or excluded from the log while it was being written.
        self._prune(head.partition, head.epoch)
        written.set(None)

    async def seal(self, group: int, request: Seal) -> Heads:
        """Durably fence all earlier terms of a group, and return the heads of the epoch from `request.start` on.

        The log keeps its order, so all batches that came before the seal are in the answer.
        """
        if request.term > self.seals.get(group, 0):
            self.seals[group] = request.term
            durable = Future[None]()
            self._sealing[group] = durable
            self.log.append(
                [hard_state_record(group, request.term, 0)], lambda _: durable.set(None)
            )
        if group in self._sealing:
            await self._sealing[group]
        assert self.seals.get(group, 0) >= request.term, "a seal is never lowered"
        copies = self._copies_of(request.partition, request.epoch)
        # The copies are sorted by offset. Take those that end after `request.start`.
        heads = [copy.head for copy in copies[bisect_right(copies, request.start, key=_end) :]]
        await self.sync(heads)
        return Heads(heads)

    async def probe(self, group: int, size: int) -> Done:
        """Prove that the disk works, by writing a group's seal again and syncing it. Raises `RefusalError`.

        Concurrent probes share one write.
        """
        # Refuse if a real batch of `size` bytes would not fit: it may take a quarter of the free space at most.
        if (
            self.log.disk_full
            or self._disk.space.disk_full
            or size > self._disk.space.free_bytes // 4
        ):
            raise RefusalError(Problem.DISK_FULL)
        if self._probed is None or self._probed.done:
            probed = Future[None]()
            self._probed = probed
            self.log.append([hard_state_record(group, self.seals.get(group, 0), 0)], lambda _: None)
            self.log.flush(lambda _: probed.set(None))
        await self._probed
        return Done()

    # ---- reading --------------------------------------------------------------------------

    def partitions(self) -> set[int]:
        """Return the partitions of which it has a batch."""
        return {number for number, epochs in self._copies.items() if any(epochs.values())}

    def describe(self, span: Describe) -> Heads:
        """Return the heads of this node's batches in a span, up to `HEADS_MAX`."""
        copies = self._copies_of(span.partition, span.epoch)
        first = bisect_right(copies, span.start, key=_end)
        last = bisect_right(copies, span.end, key=_end)
        listed = copies[first : min(last, first + HEADS_MAX)]
        state = self._states.get(span.partition) or PartitionState()
        heads = [copy.head for copy in listed]
        return Heads(heads, more=last > first + HEADS_MAX, trimmed_to=state.start)

    def search(self, span: Search) -> int:
        """Find by binary search where a running total of the partition, such as its size, reaches `span.limit`.

        Return the end of this node's last batch in the span at which the total named `span.total` is still below
        the limit. If there is none, return the span's start.
        """
        copies = self._copies_of(span.partition, span.epoch)
        last = bisect_right(copies, span.end, key=_end)
        below = bisect_left(
            copies, span.limit, hi=last, key=attrgetter(f"head.totals.{span.total}")
        )
        return max(span.start, copies[below - 1].head.end if below else 0)

    def read(self, request: Read) -> Batches:
        """Read the requested batches, up to the first missing one or `READ_BYTES`. Raises CorruptLogError."""
        batches = []
        size = 0
        for offset in request.offsets:
            batch = self.batch(request.partition, request.epoch, offset)
            if batch is None:
                break
            batches.append(batch)
            size += batch.head.size
            if size >= READ_BYTES:
                break
        payload = b"".join(batch.payload for batch in batches)
        return Batches([batch.head for batch in batches], payload)

    def batch(self, partition: int, epoch: int, offset: int) -> Batch | None:
        """Read the batch that begins at an offset, if it is here. Raises CorruptLogError."""
        copy = self._find(partition, epoch, offset)
        return Batch(copy.head, self.log.read(_BATCHES, copy.payload).body) if copy else None

    def newest_first(self, partition: int, epoch: int, end: int) -> Iterator[Head]:
        """Yield the heads of an epoch's batches that end at or before `end`, newest first.

        Each step looks the position up again, so the caller may rewrite or delete batches between two steps.
        """
        while True:
            copies = self._copies_of(partition, epoch)
            count_below = bisect_right(copies, end, key=_end)
            if not count_below:
                return
            head = copies[count_below - 1].head
            yield head
            end = head.offset

    def _copies_of(self, partition: int, epoch: int) -> list[_Copy]:
        return self._copies.get(partition, {}).get(epoch, [])

    def _find(self, partition: int, epoch: int, offset: int) -> _Copy | None:
        """Return the copy of the batch that begins at an offset, if this node has it."""
        copies = self._copies_of(partition, epoch)
        index = bisect_right(copies, offset, key=_end)
        return (
            copies[index] if index < len(copies) and copies[index].head.offset == offset else None
        )

    # ---- forgetting -----------------------------------------------------------------------

    def follow(self, partition: int, state: PartitionState | None) -> None:
        """Adopt a partition's newly committed state, and delete the copies that it makes obsolete.

        These are the trimmed batches, and those beyond the end of a closed epoch. If `state` is None, the log was
        removed, and all copies are deleted.
        """
        self._states[partition] = state
        for epoch in list(self._copies.get(partition, ())):
            self._prune(partition, epoch)

    def _prune(self, partition: int, epoch: int) -> None:
        """Delete the copies of an epoch that are trimmed, beyond the epoch's end, or in a removed log."""
        if partition not in self._states:
            return
        state = self._states[partition]
        copies = self._copies_of(partition, epoch)
        # `end` is None while the epoch is open. A removed log has no state, and keeps nothing.
        end = state.excluded_from(epoch) if state else 0
        if end is not None:
            self._drop(copies, slice(bisect_right(copies, end, key=_end), None))
        if state and copies and copies[0].head.end <= state.start:
            self._drop(copies, slice(bisect_right(copies, state.start, key=_end)))
        if not copies:
            del self._copies[partition][epoch]

    def _add(self, copy: _Copy) -> None:
        """Index a written copy. An earlier copy of the same batch becomes dead."""
        head = copy.head
        copies = self._copies.setdefault(head.partition, {}).setdefault(head.epoch, [])
        index = bisect_right(copies, head.offset, key=_end)
        if index < len(copies) and copies[index].head.offset == head.offset:
            self._mark_dead(copies[index])
            copies[index] = copy
        else:
            copies.insert(index, copy)
        self._on_disk.append(copy)
        self.live_bytes += copy.size
        self._live_in[copy.segment] += copy.size
        self.copysets[head.copyset] += head.count

    def _drop(self, copies: list[_Copy], which: slice) -> None:
        """Delete a slice of an epoch's copies."""
        for copy in copies[which]:
            self._mark_dead(copy)
        del copies[which]

    def _mark_dead(self, copy: _Copy) -> None:
        """Count a copy's bytes as dead. They stay on disk until `collect` frees them."""
        assert copy.live, "a copy dies once"
        copy.live = False
        self.live_bytes -= copy.size
        self._live_in[copy.segment] -= copy.size
        if not self._live_in[copy.segment]:
            del self._live_in[copy.segment]
        self._dead_bytes += copy.size
        self.copysets[copy.head.copyset] -= copy.head.count

    async def collect(self) -> None:
        """Free the space of dead batches.

        The log frees only its oldest segments. So while too many bytes are dead, this moves the oldest live
        batches to the end of the log.

        It stops once the dead bytes exceed the live bytes by at most one segment. On a nearly full disk, it goes
        further. Nothing is freed while a backup holds the files.
        """
        while True:
            if self._dead_bytes and self._is_held():
                waits = "cannot free deleted records until a backup or check has ended"
                self._disk.working.problem = waits if self._disk.space.disk_full else ""
                return
            self._release_dead_prefix()
            # Moving live batches costs writes, so tolerate as many dead bytes as live ones. `share_bytes` shrinks
            # with the free space, which lowers the allowance on a full disk. Only whole segments can be freed, so add
            # one.
            allowed = (
                min(self.live_bytes, 4 * self._disk.space.share_bytes) + self.log.segment_bytes
            )
            self._disk.working.problem = ""
            if self._dead_bytes <= allowed:
                return
            moved = self._move_oldest()
            if not moved:
                return
            await moved[-1]

    def _move_oldest(self) -> list[Future[None]]:
        """Rewrite some live batches of the oldest segment at the end of the log, so that the segment can be freed.

        Return the futures of these writes. One call moves a limited amount, but at least one batch. If the disk
        lacks room for all live batches of that segment, move nothing and report the problem.
        """
        log = self.log
        oldest = self._on_disk[0].segment
        needed = self._live_in[oldest]
        # Space that the log has already allocated is usable too, except for a quarter of its reserve.
        prepared = log.prepared_bytes - log.reserve_bytes // 4
        free = self._disk.space.free_bytes + prepared - log.queued_bytes
        # Give up if the segment's live batches do not fit. A full log can use only its allocated space, so also give
        # up if the first batch would take more than half of that.
        if needed > free or (log.disk_full and self._on_disk[0].size > prepared // 2):
            self._disk.working.problem = (
                f"cannot free deleted records until it has moved {needed:,} bytes of live"
                " records; trim the logs with the oldest records, or free some space"
            )
            return []
        moved: list[Future[None]] = []
        # Limit one call, so that it neither blocks the node for long nor takes much of the remaining space.
        room = min(READ_BYTES, free // 8)
        for copy in islice(self._on_disk, HEADS_MAX):
            if copy.live:
                room -= copy.size
                if moved and (room < 0 or copy.segment != oldest):
                    break
                moved.append(self.write(Batch(copy.head, log.read(_BATCHES, copy.payload).body)))
        return moved

    def _release_dead_prefix(self) -> None:
        """Let the log free the dead copies that come before the oldest live one."""
        last = None
        while self._on_disk and not self._on_disk[0].live:
            last = self._on_disk.popleft()
            self._dead_bytes -= last.size
        assert min(self._dead_bytes, self.live_bytes) >= 0
        assert self._on_disk or not (self._dead_bytes or self.live_bytes), "every byte has a copy"
        if last is not None:
            # Release up to the head record of the last dead copy, which follows its payload record.
            self.log.release(_BATCHES, last.payload.base_index + 1, 0)
