"""The model: which states a power cut can leave. It performs no I/O.

In the *strict* model, each unsynced sector holds any of its versions since the last sync, a change of length is
atomic, and changes of names reach the disk in order. The *ext4*-like model allows less. Names and truncations share one
order, and no append overtakes them. A sync of a file also stores its name, a file's data is stored before it replaces
another file, and an append leaves no zeros.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from node.disk.journal import Notes
from node.disk.records import DATA_KINDS, SECTOR, Note, Operation
from wal.faults.draws import Stream

Model = Literal["strict", "ext4"]


class Outcome(NamedTuple):
    """What did not reach the disk. `Outcome()` keeps everything."""

    dropped: frozenset[int] = frozenset()
    """The numbers of the operations that are lost whole."""
    torn: frozenset[tuple[int, int]] = frozenset()
    """The number of a write, and a sector of the file that it did not reach. The file keeps its length."""
    short: frozenset[tuple[int, int]] = frozenset()
    """The number of an append, and how many of its bytes were stored. The file ends there."""


class Lost(NamedTuple):
    """What a cut has lost: the proof that it took effect."""

    writes: int = 0
    """Writes and changes of length that are lost, whole or in part."""
    size: int = 0
    """Written bytes that are lost."""
    names: int = 0
    """Changes of names that are lost."""
    sectors: int = 0
    """Sectors that are lost of writes which survive in part."""

    def __str__(self) -> str:
        """Return one readable line."""
        data = f"{_counted(self.size, 'byte')} in {_counted(self.writes, 'write')}"
        if not self.size:
            data = (
                "1 change of a length"
                if self.writes == 1
                else f"{self.writes:,} changes of lengths"
            )
        names = "1 change of a name" if self.names == 1 else f"{self.names:,} changes of names"
        if parts := [text for text, count in ((data, self.writes), (names, self.names)) if count]:
            return f"lost {', and '.join(parts)}"
        return "lost nothing"


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


class Unsynced:
    """The changes that have not reached the disk at one moment."""

    def __init__(self, notes: Notes) -> None:
        self.notes = notes
        self._oldest_first = notes.all()
        self.changes: tuple[Operation, ...] = tuple(note.operation for note in self._oldest_first)
        """What the strict model can lose, oldest first."""

    @staticmethod
    def sectors(change: Operation) -> range:
        """Return the sectors of its file that a write changes."""
        if change.kind != "write":
            return range(0)
        return range(change.offset // SECTOR, -(-(change.offset + change.size) // SECTOR))

    @staticmethod
    def missing_syncs(change: Operation) -> tuple[str, ...]:
        """Return the file or the directories whose sync would have stored a change."""
        if change.kind in DATA_KINDS:
            return (change.path,)
        names = filter(None, (change.path, change.source))
        return tuple(dict.fromkeys(name.rpartition("/")[0] or "." for name in names))

    def lose_all(self, model: Model = "strict") -> Outcome:
        """Return the outcome that loses all that the model can lose."""
        return self.complete(Outcome(frozenset(change.number for change in self.changes)), model)

    def draw(self, seed: int, model: Model = "strict") -> Outcome:
        """Return a random outcome. Torn data matters only if its name survives, so half of them keep all names."""
        draws, names = Stream(seed, "names"), list(self.notes.names)
        dropped = {note.operation.number for note in names[_kept(draws, len(names)) :]}
        torn: set[tuple[int, int]] = set()
        short = set()
        for at, notes in enumerate(self.notes.files.values()):
            draws, changes = Stream(seed, "file", at), [note.operation for note in notes]
            kept, odds = _kept(draws, len(changes)), draws.pick((0, 100, 500, 900))
            for change in changes[:kept]:
                sectors = self.sectors(change) if odds else ()
                torn.update((change.number, n) for n in sectors if draws.chance(odds))
            for change in changes[kept : kept + 1]:
                if change.growth and (inner := self.sectors(change)[1:]) and draws.chance(500):
                    short.add((change.number, draws.pick(inner) * SECTOR - change.offset))
                    kept += 1
            dropped.update(change.number for change in changes[kept:])
        return self.complete(Outcome(frozenset(dropped), frozenset(torn), frozenset(short)), model)

    def complete(self, outcome: Outcome, model: Model = "strict") -> Outcome:
        """Return the nearest outcome that the model allows: without what it stores, and with all that follows."""
        wishes, losses = _Losses(outcome), _Losses(Outcome())
        if model == "ext4":
            self._adapt_to_ext4(wishes)
        for note in self.notes.names:
            if losses.dropped or note.operation.number in wishes.dropped:
                losses.dropped.add(note.operation.number)
        for notes in self.notes.files.values():
            file = _File(wishes, losses, model)
            for note in notes:
                file.add(note)
        return losses.outcome()

    def _adapt_to_ext4(self, wishes: _Losses) -> None:
        is_over = False  # whether ext4's own journal has ended
        for note in self._oldest_first:
            change = note.operation
            if note.is_on_ext4:
                wishes.keep(change.number)
            elif change.kind == "write":
                if is_over and change.growth:
                    wishes.dropped.add(change.number)
            elif is_over or change.number in wishes.dropped:
                is_over = True
                wishes.dropped.add(change.number)
            else:
                for flushed in self.notes.flushed_by(note):
                    wishes.keep(flushed.operation.number)

    def needs_strict(self, outcome: Outcome) -> bool:
        """Tell whether an outcome is impossible in the ext4-like model."""
        outcome = self.complete(outcome)
        return self.complete(outcome, "ext4") != outcome

    def count(self, outcome: Outcome) -> Lost:
        """Return what a complete outcome loses."""
        losses = _Losses(outcome)
        writes = size = names = 0
        for change in self.changes:
            number, end = change.number, change.offset + change.size
            if change.kind not in DATA_KINDS:
                names += number in losses.dropped
                continue
            writes += number in losses.dropped or number in losses.torn or number in losses.short
            if change.kind == "write":
                kept = 0 if number in losses.dropped else losses.short.get(number, change.size)
                size += change.size - kept
                for sector in losses.torn.get(number, ()):
                    size += min(end, (sector + 1) * SECTOR) - max(change.offset, sector * SECTOR)
        return Lost(writes, size, names, len(outcome.torn))


def _kept(draws: Stream, count: int) -> int:
    return count if draws.chance(500) else draws.between(0, count)


class _Losses:
    """An outcome that can be looked up by number, and changed."""

    def __init__(self, outcome: Outcome) -> None:
        self.dropped, self.short = set(outcome.dropped), dict(sorted(outcome.short, reverse=True))
        self.torn: dict[int, set[int]] = {}
        for number, sector in outcome.torn:
            self.torn.setdefault(number, set()).add(sector)

    def keep(self, number: int) -> None:
        self.dropped.discard(number)
        self.torn.pop(number, None)
        self.short.pop(number, None)

    def outcome(self) -> Outcome:
        torn = frozenset((number, n) for number, sectors in self.torn.items() for n in sectors)
        return Outcome(frozenset(self.dropped), torn, frozenset(self.short.items()))


class _File:
    """Goes through the changes of one file, oldest first, and adds to `losses` what the `wishes` lead to."""

    def __init__(self, wishes: _Losses, losses: _Losses, model: Model) -> None:
        self._wishes, self._losses, self._model = wishes, losses, model
        self._stale: set[int] = set()
        """Sectors that have missed a write, and so miss all later ones."""
        self._length: int | None = None
        """Where the file ends, once an append is lost."""
        self._is_over = False
        """Whether a change of length is lost, and with it all later changes."""

    def add(self, note: Note) -> None:
        change = note.operation
        if change.kind == "write" and not self._is_over:
            self._add_write(note)
        elif self._is_over or change.number in self._wishes.dropped:
            self._is_over = True
            self._losses.dropped.add(change.number)
        else:
            self._length = None
            if change.growth < 0:
                self._stale = {n for n in self._stale if n * SECTOR < change.size}

    def _add_write(self, note: Note) -> None:
        change, wishes = note.operation, self._wishes
        number, sectors, end = change.number, Unsynced.sectors(change), change.offset + change.size
        torn = {n for n in sectors if n in self._stale or n in wishes.torn.get(number, ())}
        stop = end
        if change.growth and number in wishes.short:
            stop = change.offset + wishes.short[number]
        if change.growth and self._model == "ext4":
            stop = min([stop, *(n * SECTOR for n in torn if (n + 1) * SECTOR > note.length)])
        if stop < end:
            stop = max(stop - stop % SECTOR, note.length)
        is_beyond = self._length is not None and (change.growth or change.offset >= self._length)
        is_all_torn = len(torn) == len(sectors) and not change.growth
        is_all_cut = stop < end and stop <= max(change.offset, note.length)
        if number in wishes.dropped or is_beyond or is_all_torn or is_all_cut:
            self._losses.dropped.add(number)
            self._stale.update(sectors)
            if change.growth and self._length is None:
                self._length = note.length
            return
        if stop < end:
            self._losses.short[number], self._length = stop - change.offset, stop
            self._stale.update(range(stop // SECTOR, sectors.stop))
        if torn := {n for n in torn if n * SECTOR < stop}:
            self._losses.torn[number] = torn
            self._stale |= torn
