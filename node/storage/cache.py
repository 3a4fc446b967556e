"""`BatchCache`: finds each batch of a node's log, in memory or in its segment. Main thread.

A batch stays in memory at least until it is durable. It is evicted when the cache exceeds
`CACHE_BYTES_MAX`, oldest first. A large batch leaves earlier (`uncache`), and so does a released one.
An evicted batch is read back from its segment, and the log verifies both of its CRCs.

A batch that keeps an old segment from being reused can be copied to the head of the log (`append_again`).
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

import msgspec

from node.limits import CACHE_BYTES_MAX, UNCACHED_BYTES_MIN
from node.ports import GroupWrite
from node.raft.types import Batch, GroupId, Index
from node.storage.records import batch_of_record
from wal import BatchRef, Log, Record, Recovered
from wal.frame import HEADER_BYTES, SharedRecord
from wal.segment import number_of_position

SLOT_BYTES: Final = 512
"""Memory of a cached batch in addition to its own bytes: objects, slot, table entry."""


class Slot(msgspec.Struct, gc=False):
    """Where one batch is: in memory, on disk, or both."""

    group: GroupId
    size: int
    batch: Batch | None = None
    """None if the batch is only on disk."""
    ref: BatchRef | None = None
    """None until the batch, or its newest copy, is durable."""
    segment: int | None = None
    """The number of the segment that the batch keeps from reuse."""
    is_dropped: bool = False
    """Whether the batch was truncated or released."""


class Copies(msgspec.Struct, frozen=True):
    """Batches that are being copied to the head of the log. This is the context of that append."""

    slots: tuple[Slot, ...]
    loaded: tuple[Slot, ...]
    """Those of `slots` that are in memory only until the copy is durable."""


@dataclass(slots=True)
class _GroupSlots:
    """The batches of one group, and the segments that they keep from reuse."""

    by_base: dict[int, Slot] = field(default_factory=dict)
    """By base index, in ascending order."""
    segments: dict[int, int] = field(default_factory=dict)
    """Segment number → number of batches, never 0."""

    def pin(self, slot: Slot, segment: int) -> None:
        """Record that a batch lies in `segment`, and so keeps it from reuse. A copied batch leaves its old segment."""
        if slot.segment is not None:
            self._unpin(slot.segment)
        slot.segment = segment
        self.segments[segment] = self.segments.get(segment, 0) + 1

    def drop(self, base_index: int) -> Slot:
        """Remove a batch that was truncated or released, and return its slot."""
        slot = self.by_base.pop(base_index)
        if slot.segment is not None:
            self._unpin(slot.segment)
        slot.segment = None
        slot.is_dropped = True
        return slot

    def _unpin(self, segment: int) -> None:
        """Count one batch less in a segment, and forget the segment when no batch of this group is left in it."""
        self.segments[segment] -= 1
        if not self.segments[segment]:
            del self.segments[segment]


class BatchCache:
    """The batches of all groups of a node."""

    def __init__(self, log: Log, recovered: Recovered) -> None:
        """Index the batches that recovery found. They stay on disk."""
        self._log = log
        self._groups: dict[GroupId, _GroupSlots] = {}
        """For each group, one `Slot` per batch, which says where that batch is."""
        self._cached: deque[Slot] = deque()
        """The order of eviction, oldest first."""
        self._cached_bytes = 0
        self._released_count = 0
        """How many cached batches were released since the last `_evict_dropped`."""
        self._copies: Copies | None = None
        """The batches that `append_again` is copying, until the copies are durable."""
        for number, found in recovered.groups.items():
            group = GroupId(number)
            slots = _GroupSlots()
            for ref in found.batches:
                slot = Slot(group, HEADER_BYTES + ref.size, ref=ref)
                slots.by_base[ref.base_index] = slot
                slots.pin(slot, number_of_position(ref.position))
            self._groups[group] = slots

    def add(self, write: GroupWrite) -> list[Slot]:
        """Drop the batches that a write removes, and cache those that it appends. Return the new slots."""
        if write.group not in self._groups:
            self._groups[write.group] = _GroupSlots()
        slots = self._groups[write.group]
        if write.truncate_from is not None:
            self._drop_from(write.group, write.truncate_from)
        if write.start is not None:
            self.drop_up_to(write.group, write.start.index)
        added = []
        for batch in write.append:
            slot = Slot(write.group, batch.meta.size, batch)
            slots.by_base[batch.meta.base_index] = slot
            self._cached.append(slot)
            self._cached_bytes += SLOT_BYTES + slot.size
            added.append(slot)
        if self._cached_bytes > CACHE_BYTES_MAX:
            self._evict()
        return added

    def mark_durable(self, slot: Slot, position: int) -> None:
        """Record the position at which the log has stored a batch. From now on it may be evicted."""
        assert slot.batch is not None, "a batch is in memory until it is durable"
        meta = slot.batch.meta
        payload_bytes = meta.size - HEADER_BYTES
        slot.ref = BatchRef(meta.term, meta.base_index, meta.count, payload_bytes, position)
        if not slot.is_dropped:
            self._groups[slot.group].pin(slot, number_of_position(position))
        if self._cached_bytes > CACHE_BYTES_MAX:
            self._evict()

    def read(self, group: GroupId, base_index: Index) -> Batch:
        """Return a batch by its base index. A corrupt frame raises `wal.CorruptLogError`."""
        slot = self._groups[group].by_base[base_index]
        if slot.batch is not None:
            return slot.batch
        assert slot.ref is not None, "a batch is in memory until it is durable"
        return batch_of_record(self._log.read(group, slot.ref))

    def position_of(self, group: GroupId, base_index: Index) -> int | None:
        """Return the log position of a batch's frame; None until the batch is durable."""
        ref = self._groups[group].by_base[base_index].ref
        return None if ref is None else ref.position

    # ---- eviction ------------------------------------------------------------------------

    def _evict(self) -> None:
        """Evict the oldest batches while the cache is too large. Stop at a batch that is not durable yet."""
        while self._cached_bytes > CACHE_BYTES_MAX and self._cached[0].ref is not None:
            slot = self._cached.popleft()
            slot.batch = None
            self._cached_bytes -= SLOT_BYTES + slot.size

    def uncache(self, group: GroupId, base_index: Index) -> None:
        """Evict a batch now, if it is large and durable.

        The next batch then reuses its memory, which is still in the processor's cache.

        The batch's slot counts towards the size of the cache until its regular eviction.
        """
        slot = self._groups[group].by_base[base_index]
        if slot.size >= UNCACHED_BYTES_MIN and slot.ref is not None:
            slot.batch = None

    def drop_up_to(self, group: GroupId, index: Index) -> None:
        """Drop a group's batches up to `index`, because a snapshot contains them."""
        slots = self._groups[group]
        for base_index in list(takewhile(lambda base: base <= index, slots.by_base)):
            if slots.drop(base_index).batch is not None:
                self._released_count += 1
        # The sweep visits the whole cache, so it waits until it can remove more than half.
        if 2 * self._released_count > len(self._cached):
            self._evict_dropped()

    def _drop_from(self, group: GroupId, index: Index) -> None:
        """Drop a group's batches from `index` on, because the log is truncated there."""
        slots = self._groups[group]
        for base_index in list(takewhile(lambda base: base >= index, reversed(slots.by_base))):
            slots.drop(base_index)

    def _evict_dropped(self) -> None:
        """Evict all dropped batches, except those that the log is still writing."""
        kept = (slot for slot in self._cached if slot.ref is None or not slot.is_dropped)
        self._cached = deque(kept)
        self._cached_bytes = sum(SLOT_BYTES + slot.size for slot in self._cached)
        self._released_count = 0

    # ---- pinned segments -----------------------------------------------------------------

    def pinned_segments(self, group: GroupId) -> int:
        """Return how many segments a group keeps from reuse, without the current one."""
        slots = self._groups.get(group)
        if slots is None or not slots.segments:
            return 0
        # Segments are reused in order, so the group's oldest one keeps all later ones too.
        return self._log.head_number - min(slots.segments)

    @property
    def copying(self) -> bool:
        """Whether copies made by `append_again` are not durable yet."""
        return self._copies is not None

    def append_again(self, group: GroupId, bases: Sequence[Index]) -> None:
        """Copy batches to the head of the log, so that their old segments can be reused.

        Batches that are dropped, not durable yet, or already in the current segment are skipped.

        Each batch stays in memory until `copies_durable`. The WAL thread may reuse the old segment as
        soon as the copy is durable, which is before the main thread learns the new position. A read
        from the old position would then find other data.
        """
        assert self._copies is None, "one slice at a time"
        by_base = self._groups[group].by_base
        head_number = self._log.head_number
        copied: list[Slot] = []
        loaded: list[Slot] = []
        records: list[Record] = []
        for base_index in bases:
            slot = by_base.get(base_index)
            if slot is None or slot.segment is None or slot.segment >= head_number:
                continue
            if slot.batch is None:
                slot.batch = self.read(group, base_index)
                loaded.append(slot)
            records.append(SharedRecord(slot.batch.header, slot.batch.body))
            copied.append(slot)
        if copied:
            self._copies = Copies(tuple(copied), tuple(loaded))
            self._log.append_again(records, context=self._copies)
            for slot in copied:
                slot.ref = None  # prevents eviction

    def copies_durable(self, copies: Copies, positions: Sequence[int]) -> None:
        """Record the new positions of copied batches, and evict those that were loaded for the copy."""
        assert copies is self._copies
        self._copies = None
        for slot, position in zip(copies.slots, positions, strict=True):
            self.mark_durable(slot, position)
        for slot in copies.loaded:
            slot.batch = None
