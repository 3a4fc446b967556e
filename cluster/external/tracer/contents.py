"""What a power cut can leave of one file. It performs no I/O.

The length and the data reach the disk separately. The file has one of its lengths since the last sync, and each sector
has one of its versions; a sector without any reads as zeros. A stored truncation ends all older data above it. After a
lost one, the file keeps its old pages above that point, because later data goes to other blocks.
"""

from collections.abc import Sequence
from typing import Final

from cluster.external.tracer.losses import Losses, Model, sectors_of, visible_ends, written_sectors
from cluster.external.tracer.records import PAGE, SECTOR, Note
from wal.faults.draws import Stream

_PER_PAGE: Final = PAGE // SECTOR
_ENDLESS: Final = 1 << 63


def draw(notes: list[Note], draws: Stream, wishes: Losses) -> None:
    """Add random losses of one file to `wishes`."""
    kept = len(notes) if draws.chance(500) else draws.between(0, len(notes))
    odds = draws.pick((0, 100, 500, 900))
    if odds:
        for note in notes[:kept]:
            torn = {n for n in written_sectors(note.operation) if draws.chance(odds)}
            wishes.torn[note.operation.number] = torn
    wishes.dropped.update(note.operation.number for note in notes[kept:])
    if draws.chance(250):  # the length is ahead of the data
        for note in notes[kept : draws.between(kept, len(notes)) + 1]:
            wishes.keep_metadata(note.operation)
    elif kept < len(notes) and draws.chance(500):  # the first lost append is stored in part
        change = notes[kept].operation
        if change.growth and (inner := written_sectors(change)[1:]):
            wishes.dropped.discard(change.number)
            wishes.short[change.number] = draws.pick(inner) * SECTOR - change.offset
    resizes = [note for note in notes[:kept] if note.operation.growth]
    if resizes and draws.chance(250):  # the data is ahead of the length
        note = draws.pick(resizes)
        if note.operation.kind == "write":
            wishes.lose_length(note)
        else:
            wishes.dropped.add(note.operation.number)
            zeroed = (n for n in sectors_of(note, _ENDLESS) if not draws.chance(odds))
            wishes.zeroed.update((note.operation.number, n) for n in zeroed)


def complete(notes: Sequence[Note], wishes: Losses, losses: Losses, model: Model) -> None:
    """Add to `losses` what the `wishes` for one file lead to."""
    if not any(note.operation.number in wishes for note in notes):
        return
    length = wishes.length_of(notes, PAGE if model == "ext4" else SECTOR)
    is_over, sized = False, 0
    for change in (note.operation for note in notes if note.operation.kind != "write"):
        if is_over := is_over or change.number in wishes.dropped:
            losses.dropped.add(change.number)
        else:
            sized = change.number
    file = _File(wishes, losses, model, _ENDLESS if length is None else length)
    for note, end in zip(notes, visible_ends(notes, losses.dropped, file.length), strict=True):
        if note.operation.kind == "write":
            file.add_write(note, end, sized)
        elif note.operation.growth < 0 and note.operation.number in losses.dropped:
            file.add_lost_truncation(note, end)


class _File:
    """Goes through the changes of a file whose length is decided, oldest first."""

    def __init__(self, wishes: Losses, losses: Losses, model: Model, length: int) -> None:
        self._wishes, self._losses, self._model, self.length = wishes, losses, model, length
        self._stale: set[int] = set()
        """Sectors that have missed a change, and so miss all later ones."""
        self._freed = _ENDLESS
        """The first sector that a lost truncation has freed."""

    def add_lost_truncation(self, note: Note, end: int) -> None:
        change, sectors = note.operation, sectors_of(note, end)
        missed = {
            n for n in sectors if self._is_stale(n) or (change.number, n) not in self._wishes.zeroed
        }
        self._stale |= missed
        self._losses.zeroed.update((change.number, n) for n in sectors if n not in missed)
        self._freed = min(self._freed, -(-change.size // PAGE) * _PER_PAGE)

    def add_write(self, note: Note, end: int, sized: int) -> None:
        """`sized` is the number of the newest truncation that is stored."""
        change, sectors = note.operation, sectors_of(note, end)
        number = change.number
        missed = {n for n in sectors if self._is_stale(n) or self._wishes.misses(change, n)}
        if self._model == "ext4":
            self._miss_new_pages(note, missed, end)
        self._stale |= missed
        missed = {n for n in missed if n in sectors}
        is_cut = number > sized and change.offset + change.size > self.length
        has_length = number > sized and change.growth and self._sets_length(note)
        is_unseen = not sectors and not is_cut and number not in self._wishes.dropped
        if len(missed) == len(sectors) and not has_length and not is_unseen:
            self._losses.dropped.add(number)
            return
        if is_cut:
            self._losses.short[number] = self.length - change.offset
        if missed:
            self._losses.torn[number] = missed

    def _sets_length(self, note: Note) -> bool:
        """Tell whether some of an append's growth is stored. After a lost truncation, none is."""
        return note.length < self.length and self._freed == _ENDLESS

    def _miss_new_pages(self, note: Note, missed: set[int], end: int) -> None:
        """On ext4, a page above the old end reads as zeros until all of it is on the disk."""
        for page in {n // _PER_PAGE for n in missed if n // _PER_PAGE * PAGE >= note.length}:
            missed.update(range(page * _PER_PAGE, min((page + 1) * _PER_PAGE, -(-end // SECTOR))))

    def _is_stale(self, sector: int) -> bool:
        return sector >= self._freed or sector in self._stale
