"""The core's picture of its log: batch metadata by index, no bytes.

A log is a concatenation of whole batches after the compaction point `start`. Three parallel lists (base
indexes, metadata, and the bytes up to each batch end) make every look-up a bisection: O(log batches).

A *batch end* is the index of a batch's last entry. A *run* is a stretch of consecutive entries with the same term.
"""

from bisect import bisect_right
from collections.abc import Iterable

from node.raft.types import BatchMeta, Index, LogStart, Term


class LogView:
    """Batch metadata of one group's log, from the compaction point to the last batch.

    Only its own methods set `start`, `last_index` and `last_term`. Every turn reads them several times.
    """

    __slots__ = (
        "_bases",
        "_metas",
        "_released_bytes",
        "_runs",
        "_totals",
        "last_index",
        "last_term",
        "snapshot",
        "start",
    )

    def __init__(self, start: LogStart, batches: Iterable[BatchMeta] = ()) -> None:
        """Build the view of a recovered log; `batches` are contiguous from `start.index` + 1."""
        self.start = start
        """The compaction point."""
        self.last_index = start.index
        """Index of the last entry, or the compaction point of an empty log."""
        self.last_term = start.term
        """Term of the last entry, or of the compaction point of an empty log."""
        self.snapshot = start
        """Where our newest durable snapshot ends. The log is released up to there at most."""
        self._metas: list[BatchMeta] = []
        self._bases: list[int] = []
        """The first index of each batch in `_metas`."""
        self._runs: list[tuple[int, int]] = []
        """(first index, term) of each run of equal terms, oldest first."""
        self._totals: list[int] = []
        """Bytes of each batch and of all before it, also of those that were compacted since the start."""
        self._released_bytes = 0
        """Bytes of all batches that were compacted since this view was built."""
        for meta in batches:
            self.append(meta)

    @property
    def bytes(self) -> int:
        """Bytes of all batches behind the compaction point."""
        return self._total - self._released_bytes

    @property
    def _total(self) -> int:
        return self._totals[-1] if self._totals else self._released_bytes

    @property
    def batches(self) -> tuple[BatchMeta, ...]:
        """All batches, oldest first (for checkers and pictures; a copy)."""
        return tuple(self._metas)

    def __len__(self) -> int:
        """Return the number of batches."""
        return len(self._metas)

    def batch_at(self, position: int) -> BatchMeta:
        """Return the batch at a list position (0 = the first after the compaction point)."""
        return self._metas[position]

    def append(self, meta: BatchMeta) -> None:
        """Add a batch at the end of the log."""
        assert meta.base_index == self.last_index + 1, "a log has no gap"
        assert meta.count > 0, "a batch holds at least one entry"
        assert meta.term >= self.last_term, "terms never fall along a log"
        if not self._runs or self._runs[-1][1] != meta.term:
            self._runs.append((meta.base_index, meta.term))
        self._metas.append(meta)
        self._bases.append(meta.base_index)
        self._totals.append(self._total + meta.size)
        self.last_index = meta.last_index
        self.last_term = meta.term

    def truncate_from(self, index: Index) -> None:
        """Remove the batch that starts at `index`, and all later ones."""
        position = self._position(index)
        assert position >= 0, "nothing to remove at or before the compaction point"
        assert self._bases[position] == index, "a batch is never split"
        del self._metas[position:]
        del self._bases[position:]
        del self._totals[position:]
        while self._runs and self._runs[-1][0] >= index:
            self._runs.pop()
        self.last_index = Index(index - 1)
        self.last_term = self._metas[-1].term if self._metas else self.start.term

    def compact(self, index: Index) -> None:
        """Drop everything up to the batch end `index`, which becomes the compaction point."""
        assert index > self.start.index, "the compaction point only grows"
        position = self._position(index)
        assert position >= 0
        assert self._metas[position].last_index == index, "compaction ends at a batch end"
        self.start = LogStart(index, self._metas[position].term)
        self._released_bytes = self._totals[position]
        del self._metas[: position + 1]
        del self._bases[: position + 1]
        del self._totals[: position + 1]
        if not self._metas:
            self._runs.clear()
            return
        # A run is compacted entirely if the next one begins at or before the first remaining entry.
        compacted_runs = sum(first <= index + 1 for first, _ in self._runs[1:])
        del self._runs[:compacted_runs]

    def term_at(self, index: int) -> Term | None:
        """Return the term of the entry at `index`; None if compacted away or beyond the end."""
        if index == self.start.index:
            return self.start.term
        # Shortcut for the usual case: the entry is in the newest run, so no search is needed.
        if self.start.index < index <= self.last_index and index >= self._runs[-1][0]:
            return self.last_term
        meta = self.batch_of(index)
        return None if meta is None else meta.term

    def batch_of(self, index: int) -> BatchMeta | None:
        """Return the batch that holds `index`, if the log still has it."""
        if not self.start.index < index <= self.last_index:
            return None
        return self._metas[self._position(index)]

    def matches(self, index: Index, term: Term) -> bool:
        """Tell whether the log holds (`index`, `term`) as a batch end (Raft §5.3)."""
        if index == self.last_index:
            return term == self.last_term
        if index == self.start.index:
            return term == self.start.term
        meta = self.batch_of(index)
        return meta is not None and meta.term == term and meta.last_index == index

    def batches_from(self, index: Index, bytes_max: int, count_max: int) -> tuple[BatchMeta, ...]:
        """Return whole batches starting at `index`, up to `bytes_max` and `count_max`, but at least one."""
        position = self._position(index)
        assert position >= 0, "asked for compacted entries"
        assert self._bases[position] == index, "replication starts at a batch"
        batches = self._metas[position : position + count_max]
        size = 0
        for count, meta in enumerate(batches):
            size += meta.size
            # This batch exceeds the limit, so stop before it, unless it is the first one.
            if size > bytes_max and count:
                return tuple(batches[:count])
        return tuple(batches)

    def hint_for(self, index: int, term: int) -> tuple[Index, Term]:
        """Return the index and term of the highest batch end ≤ `index` whose term is ≤ `term`, or the compaction point.

        After a refused Append, the follower and the leader both use this to skip entries that cannot match (Raft §5.3).
        """
        position = self._position(index)
        while position >= 0:
            meta = self._metas[position]
            if meta.last_index <= index and meta.term <= term:
                return meta.last_index, meta.term
            position -= 1
        return self.start.index, self.start.term

    def end_with_bytes_behind(self, limit: int, bytes_min: int) -> Index:
        """Return the highest batch end ≤ `limit` that has at least `bytes_min` bytes of log after it.

        If no batch qualifies, return the compaction point. A leader uses this to bound the log kept for a slow
        follower.
        """
        # The bytes after a batch are `_total` minus its own total. So find the last total ≤ `_total - bytes_min`.
        last_with_enough_behind = bisect_right(self._totals, self._total - bytes_min) - 1
        position = min(self._position(limit), last_with_enough_behind)
        # `limit` lies inside this batch, so take the batch before it.
        if position >= 0 and self._metas[position].last_index > limit:
            position -= 1
        return self._metas[position].last_index if position >= 0 else self.start.index

    def bytes_after(self, index: int) -> int:
        """Return the bytes of all batches behind the batch end `index`."""
        return self.bytes_between(index, self.last_index)

    def bytes_between(self, low: int, high: int) -> int:
        """Return the bytes of the batches behind the batch end `low`, up to the batch end `high`."""
        return max(0, self.bytes_up_to(high) - self.bytes_up_to(low))

    def batches_between(self, low: int, high: int) -> int:
        """Return how many batches lie behind the batch end `low`, up to the batch end `high`."""
        return self._position(high) - self._position(low)

    def bytes_up_to(self, index: int) -> int:
        """Return the bytes of all batches up to the batch end `index`. Compacted ones count too, so the number is stable."""
        position = self._position(index)
        return self._totals[position] if position >= 0 else self._released_bytes

    def newest_runs(self, runs_max: int) -> tuple[int, ...]:
        """Return the newest runs of equal terms, oldest first, as a flat tuple: the first index and the term of each."""
        flat: list[int] = []
        for first, term in self._runs[-runs_max:]:
            # The beginning of the oldest run may have been compacted.
            flat += (max(first, self.start.index + 1), term)
        return tuple(flat)

    def _position(self, index: int) -> int:
        """List position of the last batch that starts at or before `index`; -1 if none."""
        return bisect_right(self._bases, index) - 1
