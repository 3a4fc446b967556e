"""What a power cut has lost, as a value (`Outcome`) and as a table (`Losses`). It performs no I/O."""

import itertools
from collections.abc import Iterator, Sequence, Set
from typing import Literal, NamedTuple

from cluster.external.tracer.records import PAGE, SECTOR, Note, Operation

Model = Literal["strict", "ext4"]


class Outcome(NamedTuple):
    """What did not reach the disk. `Outcome()` keeps everything."""

    dropped: frozenset[int] = frozenset()
    """The numbers of the operations that are lost whole."""
    torn: frozenset[tuple[int, int]] = frozenset()
    """The number of a write, and a sector of the file that it did not reach. The file keeps its length."""
    short: frozenset[tuple[int, int]] = frozenset()
    """The number of a write, and after how many of its bytes the file ends. Below zero, it ends in the gap before it."""
    zeroed: frozenset[tuple[int, int]] = frozenset()
    """The number of a dropped truncation, and a sector of its last page that it has nevertheless filled with zeros."""


class Losses:
    """An outcome that can be looked up by number, and changed."""

    def __init__(self, outcome: Outcome | None = None) -> None:
        outcome = outcome or Outcome()
        self.dropped, self.short = set(outcome.dropped), dict(sorted(outcome.short, reverse=True))
        self.zeroed = set(outcome.zeroed)
        self.torn: dict[int, set[int]] = {}
        for number, sector in outcome.torn:
            self.torn.setdefault(number, set()).add(sector)

    def __contains__(self, number: int) -> bool:
        """Tell whether an operation is lost, whole or in part."""
        return number in self.dropped or number in self.torn or number in self.short

    def outcome(self) -> Outcome:
        """Return the same as a value."""
        torn = frozenset((number, n) for number, sectors in self.torn.items() for n in sectors)
        short = frozenset(self.short.items())
        return Outcome(frozenset(self.dropped), torn, short, frozenset(self.zeroed))

    def misses(self, change: Operation, sector: int) -> bool:
        """Tell whether a change of data has not reached one of its sectors."""
        number = change.number
        if number in self.dropped:
            return change.kind == "write" or (number, sector) not in self.zeroed
        if number in self.short and sector * SECTOR >= change.offset + self.short[number]:
            return True
        return sector in self.torn.get(number, ())

    def runs(self, note: Note, sectors: range) -> Iterator[range]:
        """Yield the runs of these sectors that a change has not reached."""
        change = note.operation
        if change.number in self:
            for is_missed, group in itertools.groupby(sectors, lambda n: self.misses(change, n)):
                if is_missed and (run := list(group)):
                    yield range(run[0], run[-1] + 1)

    def keep_metadata(self, change: Operation) -> None:
        """Store a name or a length. The data of a write stays as lost as it is."""
        if change.kind != "write":
            self.dropped.discard(change.number)
        elif change.growth and change.number in self:
            self.torn[change.number] = {
                n for n in written_sectors(change) if self.misses(change, n)
            }
            self.dropped.discard(change.number)
            self.short.pop(change.number, None)

    def lose_length(self, note: Note) -> None:
        """Lose the growth of a write, but not what it has overwritten."""
        number, kept = note.operation.number, note.length - note.operation.offset
        self.short[number] = min(kept, self.short.get(number, kept))

    def length_of(self, notes: Sequence[Note], unit: int = 1) -> int | None:
        """Return the length of a file, or None if it has the newest. A part of an append ends at a multiple of `unit`.

        A file's lengths are stored in order, but a stored truncation also gives room to the appends before it.
        """
        length = None
        for note in notes:
            change = note.operation
            if change.kind != "write":
                if change.number in self.dropped:
                    return note.length if length is None else length
                length = None
            elif length is None and change.growth:
                kept = self.short.get(change.number, change.size)
                if change.number in self.dropped:
                    length = note.length
                elif kept < change.size:
                    length = max(note.length, (change.offset + kept) // unit * unit)
        return length


def written_sectors(change: Operation) -> range:
    """Return the sectors of its file that a write changes."""
    if change.kind != "write":
        return range(0)
    return range(change.offset // SECTOR, -(-(change.offset + change.size) // SECTOR))


def sectors_of(note: Note, end: int) -> range:
    """Return the sectors in which a change alters bytes below `end`. A truncation zeroes the rest of its last page."""
    change = note.operation
    low, high = change.offset, change.offset + change.size
    if change.kind != "write":
        low, high = change.size, min(change.size + -change.size % PAGE, note.length)
    high = min(high, end)
    return range(low // SECTOR, -(-high // SECTOR)) if low < high else range(0)


def visible_ends(notes: Sequence[Note], dropped: Set[int], length: int) -> list[int]:
    """Return for each change of a file where its effect ends: at the file's end, or at a later stored truncation."""
    ends = []
    for note in reversed(notes):
        ends.append(length)
        if note.operation.growth < 0 and note.operation.number not in dropped:
            length = min(length, note.operation.size)
    return ends[::-1]
