"""An index of one batch per KiB, for a log that is only appended to and released.

`GroupLog` needs about 250 bytes of memory for each batch. This index needs 400 bytes for each MiB on the disk and
8 bytes for each KiB, which is less than 1 % of the log.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple

from wal.group_log import BatchRef, GroupLog

_SPAN_BITS: Final = 20
_MARK_BITS: Final = 10
_BASE_INDEX: Final = attrgetter("base_index")


class _Span(NamedTuple):
    """The batches that begin in one MiB of a segment. Index and position are those of the first."""

    base_index: int
    position: int
    marks: array[int]
    """For the first batch of each KiB: `index << _SPAN_BITS | position`, both relative to the span's."""


@dataclass(slots=True)
class SparseGroupLog(GroupLog):
    """`by_base` has only the first batch of each span."""

    _spans: list[_Span] = field(default_factory=list)
    """It only grows or is replaced, so other threads can search it."""
    _marked: int = 0
    """The position of the newest batch that has a mark."""
    lost: tuple[range, ...] = ()
    """The indexes of each batch without a body, which a repair has written for lost records."""

    def span_of(self, index: int) -> _Span | None:
        """Return the span with a written entry; None if that span was released."""
        spans = self._spans
        after = bisect_right(spans, index, key=_BASE_INDEX)
        return spans[after - 1] if after else None

    def position_before(self, index: int) -> int:
        """Return the position of a batch less than 1 KiB before that of a written entry; 0 if it was released."""
        if (span := self.span_of(index)) is None:
            return 0
        base, position, marks = span
        low_bits = (1 << _SPAN_BITS) - 1
        mark = marks[bisect_right(marks, (index - base) << _SPAN_BITS | low_bits) - 1]
        return position + (mark & low_bits)

    def place(self, ref: BatchRef) -> None:
        """Note a batch if it is the first of a span or of a KiB."""
        if not ref.size:
            self.lost += (range(ref.base_index, ref.last_index + 1),)
        distance = self._marked ^ ref.position
        if not self._spans or distance >> _SPAN_BITS:
            GroupLog.place(self, ref)
            self._spans.append(_Span(ref.base_index, ref.position, array("Q", [0])))
            self._marked = ref.position
        elif distance >> _MARK_BITS:
            base, position, marks = self._spans[-1]
            marks.append((ref.base_index - base) << _SPAN_BITS | ref.position - position)
            self._marked = ref.position

    def begins_batch(self, index: int) -> bool:
        """Trust the owner, who releases only up to the end of a span or of an append."""
        return True

    def _release(self, index: int, term: int) -> None:
        if index <= self.released_index:
            return
        self.released_index, self.released_term = index, term
        if index >= self.last_index:
            self.last_index, spans = index, len(self._spans)
        else:
            spans = max(0, bisect_right(self._spans, index + 1, key=_BASE_INDEX) - 1)
        for span in self._spans[:spans]:
            self._leave(self.by_base.pop(span.base_index))
        self._spans = self._spans[spans:]
