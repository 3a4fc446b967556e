"""An index of one batch per KiB, for a log that is only appended to and released.

`GroupLog` needs about 250 bytes of memory for each batch. This index needs 400 bytes for each MiB on the disk and
8 bytes for each KiB, which is less than 1 % of the log.

The index has two levels. A "span" is the batches that begin in the same MiB of a segment file. Within a span, the
first batch of each KiB has a "mark", which packs its index and position into one integer. To release entries is to
remove them from the start of the log.
"""

from array import array
from bisect import bisect_right
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple, override

from wal.group_log import BatchRef, GroupLog

_SPAN_BITS: Final = 20
"""A span is one MiB of a segment."""
_MARK_BITS: Final = 10
"""Within a span, the first batch of each KiB has a mark."""
_BASE_INDEX: Final = attrgetter("base_index")


class _Span(NamedTuple):
    """The batches that begin in one MiB of a segment. Index and position are those of the first."""

    base_index: int
    position: int
    marks: array[int]
    """For the first batch of each KiB: `index << _SPAN_BITS | position`, both relative to the span's."""


@dataclass(slots=True)
class SparseGroupLog(GroupLog):
    """A `GroupLog` whose `by_base` has only the first batch of each span. Marks locate the others."""

    _spans: list[_Span] = field(default_factory=list)
    """It only grows or is replaced, so other threads can search it."""
    _marked: int = 0
    """The position of the newest batch that has a mark."""
    lost: tuple[range, ...] = ()
    """The indexes of each batch without a body, which a repair has written for lost records."""

    def span_of(self, index: int) -> _Span | None:
        """Return the span that contains the written entry `index`; None if that span was released."""
        spans = self._spans
        # `after` counts the spans that begin at or before `index`. The last of these contains it.
        after = bisect_right(spans, index, key=_BASE_INDEX)
        return spans[after - 1] if after else None

    def position_before(self, index: int) -> int:
        """Return the position from which to read forward to find entry `index`; 0 if its span was released.

        That is the position of the last marked batch that begins at or before the entry. The entry's own batch
        begins less than 1 KiB after it.
        """
        span = self.span_of(index)
        if span is None:
            return 0
        position_mask = (1 << _SPAN_BITS) - 1
        # Marks sort by their index, which is in the high bits. This is the highest mark that `index` could have.
        mark_max = ((index - span.base_index) << _SPAN_BITS) | position_mask
        mark = span.marks[bisect_right(span.marks, mark_max) - 1]
        return span.position + (mark & position_mask)

    @override
    def place(self, ref: BatchRef) -> None:
        """Index a new batch: start a span if it is the first in its MiB, or add a mark if it is the first in its KiB.

        Other batches are not stored. A batch without a body stands for records that a repair has lost, so its
        indexes are also added to `lost`.
        """
        if not ref.size:
            self.lost += (range(ref.base_index, ref.last_index + 1),)
        # Shifting a position by 20 bits gives the number of its MiB, and by 10 bits that of its KiB. `_marked` is the
        # position of the last batch that was indexed.
        is_new_span = ref.position >> _SPAN_BITS != self._marked >> _SPAN_BITS
        if is_new_span or not self._spans:
            GroupLog.place(self, ref)
            # A mark is relative to the span's first batch, so the mark of that batch is 0.
            self._spans.append(_Span(ref.base_index, ref.position, array("Q", [0])))
            self._marked = ref.position
        elif ref.position >> _MARK_BITS != self._marked >> _MARK_BITS:
            span = self._spans[-1]
            relative_index = ref.base_index - span.base_index
            relative_position = ref.position - span.position
            span.marks.append((relative_index << _SPAN_BITS) | relative_position)
            self._marked = ref.position

    @override
    def begins_batch(self, index: int) -> bool:
        """Return True, because this index cannot tell. `Wal` releases only up to the end of a span or of an append."""
        return True

    @override
    def _release(self, index: int, term: int) -> None:
        """Release the entries up to `index`, and drop the spans that have no later entry."""
        if index <= self.released_index:
            return
        self.released_index = index
        self.released_term = term
        if index >= self.last_index:
            self.last_index = index
            first_kept = len(self._spans)
        else:
            # Keep the span that contains the first live entry, `index + 1`: the last span that begins at or before it.
            first_kept = max(0, bisect_right(self._spans, index + 1, key=_BASE_INDEX) - 1)
        for span in self._spans[:first_kept]:
            self._leave(self.by_base.pop(span.base_index))
        # Replace the list instead of changing it, because other threads may be searching it.
        self._spans = self._spans[first_kept:]
