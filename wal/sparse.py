"""An index of one batch per MiB, for a log that is only appended to, released and read in order.

`GroupLog` needs about 250 bytes of memory for each batch. This index needs as much for each MiB on the disk.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final

from wal.group_log import BatchRef, GroupLog

_SPAN_BITS: Final = 20
_BASE_INDEX: Final = attrgetter("base_index")


@dataclass(slots=True)
class SparseGroupLog(GroupLog):
    """Knows only the first batch of each span. A span is the batches that begin in one MiB of a segment."""

    _starts: list[BatchRef] = field(default_factory=list)
    """The values of `by_base`. It only grows or is replaced, so other threads can search it."""
    lost: tuple[range, ...] = ()
    """The indexes of each batch without a body, which a repair has written for lost records."""

    def start_for(self, index: int) -> BatchRef | None:
        """Return the first batch of the span with a written entry; None if that span was released."""
        starts = self._starts
        after = bisect_right(starts, index, key=_BASE_INDEX)
        return starts[after - 1] if after else None

    def place(self, ref: BatchRef) -> None:
        """Note a batch if it begins a span."""
        if not ref.size:
            self.lost += (range(ref.base_index, ref.last_index + 1),)
        if not self._starts or (self._starts[-1].position ^ ref.position) >> _SPAN_BITS:
            GroupLog.place(self, ref)
            self._starts.append(ref)

    def begins_batch(self, index: int) -> bool:
        """Trust the owner, who releases only up to the end of a span or of an append."""
        return True

    def _release(self, index: int, term: int) -> None:
        if index <= self.released_index:
            return
        self.released_index, self.released_term = index, term
        if index >= self.last_index:
            self.last_index, spans = index, len(self._starts)
        else:
            spans = max(0, bisect_right(self._starts, index + 1, key=_BASE_INDEX) - 1)
        for ref in self._starts[:spans]:
            self._leave(self.by_base.pop(ref.base_index))
        self._starts = self._starts[spans:]
