"""The first version of the model, which only the simulator's older schedules use, so that they replay unchanged.

A real ext4 contradicts it: here an append on ext4 leaves no zeros, a lost truncation takes all later writes with it, and
all names share one order in both models. Never change what it does.
"""

from cluster.external.tracer.journal import Notes
from cluster.external.tracer.losses import Losses, Model, Outcome, written_sectors
from cluster.external.tracer.records import SECTOR, Inode, Note, Operation, Stored
from wal.faults.draws import Stream


def stored_by(notes: Notes, sync: Operation, files: tuple[Inode, ...]) -> Stored:
    """Return what the sync of a file or a directory stores."""
    names, on_ext4 = 0, sync.number if sync.kind == "dir-sync" else 0
    for note in reversed(notes.names):
        name = note.operation
        if names or (note.is_on_ext4 and sync.kind != "dir-sync"):
            break
        if name.number > sync.number:
            continue
        if sync.inode in note.directories:
            names = name.number
        elif not on_ext4 and (name.inode in files or sync.path.startswith(name.path + "/")):
            on_ext4 = name.number
        if name.kind in ("create", "mkdir") and name.inode == sync.inode:
            break
    return Stored(files, sync.number, names, on_ext4)


def draw(notes: Notes, seed: int) -> Outcome:
    """Return a random outcome that is not yet complete."""
    draws, names = Stream(seed, "names"), list(notes.names)
    dropped = {note.operation.number for note in names[_kept(draws, len(names)) :]}
    torn: set[tuple[int, int]] = set()
    short = set()
    for at, file in enumerate(notes.files.values()):
        draws, changes = Stream(seed, "file", at), [note.operation for note in file]
        kept, odds = _kept(draws, len(changes)), draws.pick((0, 100, 500, 900))
        for change in changes[:kept]:
            sectors = written_sectors(change) if odds else ()
            torn.update((change.number, n) for n in sectors if draws.chance(odds))
        for change in changes[kept : kept + 1]:
            if change.growth and (inner := written_sectors(change)[1:]) and draws.chance(500):
                short.add((change.number, draws.pick(inner) * SECTOR - change.offset))
                kept += 1
        dropped.update(change.number for change in changes[kept:])
    return Outcome(frozenset(dropped), frozenset(torn), frozenset(short))


def _kept(draws: Stream, count: int) -> int:
    return count if draws.chance(500) else draws.between(0, count)


def complete(notes: Notes, outcome: Outcome, model: Model) -> Outcome:
    """Return the nearest outcome that the model allows."""
    wishes, losses = Losses(outcome), Losses()
    if model == "ext4":
        _adapt_to_ext4(notes, wishes)
    for note in notes.names:
        if losses.dropped or note.operation.number in wishes.dropped:
            losses.dropped.add(note.operation.number)
    for changes in notes.files.values():
        file = _File(wishes, losses, model)
        for note in changes:
            file.add(note)
    return losses.outcome()


def tear_last_sectors(notes: Notes, losses: Losses) -> None:
    """Prepare a complete outcome for its undo: an append that is cut inside a sector has not reached that sector."""
    for note in notes.all():
        change = note.operation
        if stop := change.number in losses.short and change.offset + losses.short[change.number]:
            losses.torn.setdefault(change.number, set()).add(stop // SECTOR)


def _adapt_to_ext4(notes: Notes, wishes: Losses) -> None:
    is_over = False  # whether ext4's own journal has ended
    for note in notes.all():
        change = note.operation
        if note.is_on_ext4:
            _keep(wishes, change.number)
        elif change.kind == "write":
            if is_over and change.growth:
                wishes.dropped.add(change.number)
        elif is_over or change.number in wishes.dropped:
            is_over = True
            wishes.dropped.add(change.number)
        else:
            for flushed in notes.flushed_by(note):
                _keep(wishes, flushed.operation.number)


def _keep(wishes: Losses, number: int) -> None:
    wishes.dropped.discard(number)
    wishes.torn.pop(number, None)
    wishes.short.pop(number, None)


class _File:
    """Goes through the changes of one file, oldest first, and adds to `losses` what the `wishes` lead to."""

    def __init__(self, wishes: Losses, losses: Losses, model: Model) -> None:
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
        number, sectors, end = change.number, written_sectors(change), change.offset + change.size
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
