"""The model: which states a power cut can leave (docs/reference/crash-tests.md). It performs no I/O.

The *strict* model loses whatever no sync has stored, in any order. The *ext4*-like model allows less: names and changes
of length share the order of ext4's journal, and data moves in pages. `syncs` says what a sync stores, `entries` which
changes of names need each other, and `contents` what can remain of one file. `tests/cluster/external/tracer/test_real_ext4.py`
holds all this against a real kernel.

The ext4-like model can leave more than a given ext4 does. For example, it lets `fdatasync` leave an earlier rename
unstored, which ext4 does only if the write needs no new block.

It misses two states of ext4. One lacks earlier writes to other pages, which a synchronous write has not stored. The
other has lost the length after a rename over a file whose space was reserved with `FALLOC_FL_KEEP_SIZE`. The strict
model has the second.
"""

from typing import NamedTuple, override

from cluster.external.tracer import contents, first_model
from cluster.external.tracer.entries import with_dependents
from cluster.external.tracer.journal import Notes
from cluster.external.tracer.losses import Losses, Model, Outcome
from cluster.external.tracer.records import DATA_KINDS, SECTOR, Inode, Operation
from wal.faults.draws import Stream

__all__ = ["Lost", "Model", "Outcome", "Unsynced"]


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

    @override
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
        if self.notes.has_first_model:
            return self.complete(first_model.draw(self.notes, seed), model)
        draws, wishes = Stream(seed, "names"), Losses()
        names = [note.operation.number for note in self.notes.names]
        if names and draws.chance(500):
            first, *later = names[draws.below(len(names)) :]
            odds = draws.pick((0, 300, 1000))
            wishes.dropped.update([first], (number for number in later if draws.chance(odds)))
        for at, notes in enumerate(self.notes.files.values()):
            contents.draw(list(notes), Stream(seed, "file", at), wishes)
        return self.complete(wishes.outcome(), model)

    def complete(self, outcome: Outcome, model: Model = "strict") -> Outcome:
        """Return the nearest outcome that the model allows: without what it stores, and with all that follows."""
        if self.notes.has_first_model:
            return first_model.complete(self.notes, outcome, model)
        wishes, losses = Losses(outcome), Losses()
        if model == "ext4":
            self._adapt_to_ext4(wishes)
        losses.dropped.update(with_dependents(self.notes.names, wishes.dropped))
        for notes in self.notes.files.values():
            contents.complete(notes, wishes, losses, model)
        return losses.outcome()

    def _adapt_to_ext4(self, wishes: Losses) -> None:
        """Let ext4's journal end at the first lost name or truncation. It holds no later name, and no later length."""
        is_over = False
        frozen = set[
            Inode
        ]()  # these have lost a truncation, so their appends can land inside the old length
        for note in self._oldest_first:
            change = note.operation
            if note.is_on_ext4:
                wishes.keep_metadata(change)
            elif change.kind == "write":
                if is_over and change.growth and change.inode not in frozen:
                    wishes.lose_length(note)
            elif is_over or change.number in wishes.dropped:
                is_over = True
                wishes.dropped.add(change.number)
                frozen.update([change.inode] if change.kind in DATA_KINDS else [])
            else:
                for flushed in self.notes.flushed_by(note):
                    wishes.keep_metadata(flushed.operation)

    def needs_strict(self, outcome: Outcome) -> bool:
        """Tell whether an outcome is impossible in the ext4-like model."""
        outcome = self.complete(outcome)
        return self.complete(outcome, "ext4") != outcome

    def count(self, outcome: Outcome) -> Lost:
        """Return what a complete outcome loses."""
        losses = Losses(outcome)
        writes = size = names = 0
        for change in self.changes:
            number, end = change.number, change.offset + change.size
            if change.kind not in DATA_KINDS:
                names += number in losses.dropped
                continue
            writes += number in losses
            if change.kind == "write":
                kept = 0 if number in losses.dropped else losses.short.get(number, change.size)
                size += change.size - max(0, kept)
                for sector in losses.torn.get(number, ()):
                    size += min(end, (sector + 1) * SECTOR) - max(change.offset, sector * SECTOR)
        return Lost(writes, size, names, len(outcome.torn))
