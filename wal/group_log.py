"""What a log holds of one group: term and vote, compaction point, and where each live batch lies.

The committer keeps one `GroupLog` per group while it writes, and recovery makes the same one when it
reads: both give every record to `GroupLog.take`, in the order of the log. Each checkpoint is compared
with what was read before it, too.

The batches of a group have consecutive indexes, and are stored in that order. Copies are the exception
(`Log.append_again`). A copy has the term, base index, count and size of a live batch, and replaces that
batch at a position nearer to the head. So a group counts its batches per segment: a segment is needed
while a group has a batch there.

Recovery may find copies of batches whose originals were in segments that have been released
(`elsewhere`). It finds them in any order, and `place_copies` puts them in front of the others.

Terms: a group is a Raft group. A batch is a record with consecutive entries, and its base index is that of its first
entry. A release removes the oldest entries (compaction), and a truncation the newest; the remaining ones are "live".
The log's files are segments. Each begins with a checkpoint, which summarises every group at that point.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from wal.errors import FrameError
from wal.frame import Buffer, Fields, Kind, body_of_hard_state
from wal.indexed_values import IndexedValues
from wal.segment import GroupCheckpoint, number_of_position

_BATCH: Final = int(Kind.BATCH)
_HARD_STATE: Final = int(Kind.HARD_STATE)
_TRUNCATE: Final = int(Kind.TRUNCATE)
_RELEASE: Final = int(Kind.RELEASE)


class BatchRef(NamedTuple):
    """Where a batch is stored. `size` is the body's length in bytes."""

    term: int
    base_index: int
    count: int  # type: ignore[assignment]  # hides `tuple.count`, which is not needed here
    size: int
    position: int

    @property
    def last_index(self) -> int:
        """Index of the batch's last entry."""
        return self.base_index + self.count - 1


def is_same_batch(original: BatchRef, copy: BatchRef) -> bool:
    """Tell whether two references agree in everything but their position."""
    return original[:-1] == copy[:-1]


_ref_of: Final[Callable[[tuple[int, int, int, int, int]], BatchRef]] = partial(
    tuple.__new__, BatchRef
)
"""Creates a `BatchRef` from its fields in half the time. This runs once per batch, written or read."""


@dataclass(slots=True)
class GroupLog:
    """The log of one group, as far as it is needed."""

    term: int = 0
    vote: int = 0
    config: bytes = b""
    released_index: int = 0
    released_term: int = 0
    last_index: int = 0
    """Index of the last entry, or of the last released one."""
    by_base: dict[int, BatchRef] = field(default_factory=dict)
    """Base index → batch, for batches that are neither truncated nor released, in the order of their
    indexes and without a gap after `released_index`."""
    segments: dict[int, int] = field(default_factory=dict)
    """Segment number → how many of these batches are in it, never 0."""
    elsewhere: int = 0
    """Last index of the batches that were in segments before the oldest. Entries above `released_index`
    are missing, unless a later record releases, truncates or copies them. 0 outside of recovery."""
    copied: dict[int, BatchRef] = field(default_factory=dict)
    """Base index → the newest copy of a batch from another segment, also of truncated and released
    batches. Empty outside of recovery."""

    @property
    def batches(self) -> IndexedValues[BatchRef]:
        """The live batches, by index."""
        return IndexedValues(self.by_base)

    def begins_batch(self, index: int) -> bool:
        """Tell whether a live entry is the first of its batch."""
        return index in self.by_base

    def copy(self) -> GroupLog:
        """Return an independent copy."""
        assert not self.copied, "recovery has placed all copies"
        return replace(self, by_base=self.by_base.copy(), segments=self.segments.copy(), copied={})

    # ---- checkpoints -----------------------------------------------------------------------

    def checkpoint(self, group: int) -> GroupCheckpoint:
        """Return this group's summary for the checkpoint of a new segment. `group` is the group's number.

        If the group has no live batch, `first_live` and `last_index` are 0.
        """
        first_batch = next(iter(self.by_base.values()), None)
        return GroupCheckpoint(
            group=group,
            term=self.term,
            vote=self.vote,
            released_index=self.released_index,
            released_term=self.released_term,
            first_live=0 if first_batch is None else first_batch.position,
            last_index=0 if first_batch is None else self.last_index,
            config=self.config,
        )

    def begin(self, checkpoint: GroupCheckpoint) -> None:
        """Initialise the group from the checkpoint of the oldest segment, where recovery starts to read."""
        self.term = checkpoint.term
        self.vote = checkpoint.vote
        self.config = checkpoint.config
        self.released_index = checkpoint.released_index
        self.released_term = checkpoint.released_term
        # The entries up to this index were written to earlier segments, which are gone.
        self.elsewhere = checkpoint.last_index
        # A checkpoint has a `last_index` of 0 if the group has no live entry. The log then ends at its release.
        self.last_index = max(checkpoint.last_index, self.released_index)

    def agrees_with(self, checkpoint: GroupCheckpoint) -> bool:
        """Tell whether a segment's checkpoint matches the state that recovery has built from the records before it."""
        return (
            self.term == checkpoint.term
            and self.vote == checkpoint.vote
            and self.config == checkpoint.config
            and self.released_index == checkpoint.released_index
            and self.released_term == checkpoint.released_term
            # Without live entries, a checkpoint has a `last_index` of 0, and the log ends at its release.
            and self.last_index == max(checkpoint.last_index, self.released_index)
        )

    # ---- records ---------------------------------------------------------------------------

    def take(self, fields: Fields, body: Buffer, position: int) -> int:
        """Apply the record that is stored at `position`, and return how many new entries it adds.

        The record is a batch, a hard state, a truncation or a release. Raises FrameError if it contradicts the
        earlier records.
        """
        kind, group, count, term, index, size = fields
        if kind == _BATCH:
            ref = _ref_of((term, index, count, size, position))
            # The usual case: a batch with entries continues the group's log.
            if index == self.last_index + 1 and count:
                self.last_index = index + count - 1
                self.place(ref)
                return count
            if index > self.last_index + 1:
                missing = f"entries {self.last_index + 1} to {index - 1} are missing"
                raise FrameError(f"group {group}: {missing}")
            if not count:
                raise FrameError("a batch has no entries")
            self._move(ref)  # its indexes are in the log already, so it must be a copy
        elif kind == _HARD_STATE:
            self.term = term
            self.vote, self.config = body_of_hard_state(body)
        elif kind == _TRUNCATE:
            self._truncate(index)
        else:
            assert kind == _RELEASE, f"a record of kind {kind} belongs to no group"
            self._release(index, term)
        return 0

    def place(self, ref: BatchRef) -> None:
        """Add a batch to `by_base`, and count it among the live batches of its segment."""
        self.by_base[ref.base_index] = ref
        number = ref.position >> 32  # `number_of_position` without a call: this runs once per batch
        self.segments[number] = self.segments.get(number, 0) + 1

    def _leave(self, ref: BatchRef) -> None:
        """Subtract a batch from the count of live batches in its segment. Forget the segment when none is left."""
        number = number_of_position(ref.position)
        left = self.segments[number] - 1
        if left:
            self.segments[number] = left
        else:
            del self.segments[number]

    def _move(self, ref: BatchRef) -> None:
        """Replace a batch by its copy `ref`. Raises FrameError if `ref` is not the copy of a live batch.

        During recovery, the original may have been in a segment that is gone (its indexes are at most `elsewhere`).
        Such a copy is kept in `copied` until `place_copies` runs. It is compared with an earlier copy of the same
        batch, if there is one, and otherwise accepted.
        """
        base = ref.base_index
        has_seen_original = base > max(self.elsewhere, self.released_index)
        # The first copy of a batch whose original is gone is compared with itself (`ref`), and so always matches.
        original = self.by_base.get(base) if has_seen_original else self.copied.get(base, ref)
        if base <= self.released_index or original is None or not is_same_batch(original, ref):
            raise FrameError(f"a batch at index {base} overwrites the log")
        if has_seen_original:
            self._leave(original)
            self.place(ref)
        else:
            self.copied[base] = ref

    def _truncate(self, index: int) -> None:
        """Remove the entries from `index` on. Raises FrameError if `index` is inside a batch."""
        batches = self.by_base
        # Remove the newest batch for as long as it begins at or after `index`.
        while batches and next(reversed(batches)) >= index:
            _, last_batch = batches.popitem()
            self._leave(last_batch)
        # The newest remaining batch begins before `index`, so it must also end before it.
        if batches and next(reversed(batches.values())).last_index >= index:
            raise FrameError(f"a truncation at index {index} is inside a batch")
        # During recovery, the truncation also removes entries whose segments are gone, so they need no copy.
        self.elsewhere = min(self.elsewhere, index - 1)
        # The log ends just before `index`, but never before the released entries.
        self.last_index = max(min(self.last_index, index - 1), self.released_index)

    def _release(self, index: int, term: int) -> None:
        """Remove the entries up to `index`, whose term is `term`. Raises FrameError if that splits a batch."""
        if index <= self.released_index:
            return
        self.released_index = index
        self.released_term = term
        # A release may lie beyond the last entry, as after a snapshot from the leader.
        self.last_index = max(self.last_index, index)
        released_bases = list(takewhile(lambda base: base <= index, self.by_base))
        for base in released_bases:
            batch = self.by_base.pop(base)
            self._leave(batch)
            if batch.last_index > index:
                raise FrameError(f"a release up to index {index} is inside a batch")

    # ---- the end of a recovery ---------------------------------------------------------------

    def place_copies(self) -> tuple[int, int] | None:
        """At the end of recovery, add to `by_base` the copies whose originals were in segments that are gone.

        `elsewhere` is the last index that those segments held, so the copies must cover all live entries up to it.
        Return None if they do. Otherwise entries are lost: return the first and the last index of the first gap.
        """
        live_copies = [
            ref
            for base, ref in sorted(self.copied.items())
            if base > self.released_index and ref.last_index <= self.elsewhere
        ]
        gap = self._first_gap(live_copies)
        # `by_base` is ordered by index, so the copies go in front of the other batches.
        later_batches = self.by_base
        self.by_base = {}
        for ref in live_copies:
            self.place(ref)
        self.by_base |= later_batches
        self.elsewhere = 0
        self.copied = {}
        return gap

    def _first_gap(self, copies: list[BatchRef]) -> tuple[int, int] | None:
        """Return the first and last index of the first gap that the sorted `copies` leave; None if they leave none.

        They should cover all entries after `released_index` up to `elsewhere`, the last index of the segments that
        are gone.
        """
        expected = self.released_index + 1
        for ref in copies:
            if ref.base_index != expected:
                return expected, ref.base_index - 1
            expected = ref.last_index + 1
        return (expected, self.elsewhere) if expected <= self.elsewhere else None
