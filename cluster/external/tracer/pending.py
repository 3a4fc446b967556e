"""Power cuts: on the watched directory itself, or on a copy. Any process can make them from the journal."""

import contextlib
import os
import stat
import tempfile
from collections.abc import Callable
from pathlib import Path

from cluster.external.tracer import first_model, journal, tree
from cluster.external.tracer.control_block import ControlBlock, DoubtError
from cluster.external.tracer.journal import Notes
from cluster.external.tracer.losses import Losses
from cluster.external.tracer.lost_files import LostFile, listing, lost_files
from cluster.external.tracer.outcomes import Lost, Model, Outcome, Unsynced
from cluster.external.tracer.records import Inode, Stored, inode_of
from cluster.external.tracer.reuse import Sharing, Shelf
from cluster.external.tracer.undo import Names, undo_data
from cluster.external.tracer.untested import Untested


class Pending(Unsynced):
    """Unsynced changes, and the files that they belong to. It is valid until the next operation runs."""

    def __init__(
        self, notes: Notes, root: Path, removed: Path, originals: dict[Inode, Inode]
    ) -> None:
        super().__init__(notes)
        self.root = root
        """The directory with all changes."""
        self._removed, self._originals = removed, originals

    def freeze(self, destination: Path, sharing: Sharing | None = None) -> Pending:
        """Return the same on a copy in a new directory, which stays valid until the caller removes it.

        With `sharing`, it has files in common with earlier copies, so use `copy` on it, and never `apply`.
        """
        destination.mkdir()
        destination = destination.resolve()
        return self._copied(destination / "root", destination / "removed", sharing)

    def copy(self, outcome: Outcome, destination: Path, shelf: Shelf | None = None) -> Lost:
        """Make a new directory with what a cut with this outcome would leave. Raises OSError.

        A frozen object can take large files from a `shelf`, whose `clear` then removes the directory.
        """
        destination = destination.parent.resolve() / destination.name
        with tempfile.TemporaryDirectory(dir=destination.parent, prefix=".removed-") as scratch:
            copied = self._copied(destination, removed := Path(scratch, "removed"), shelf)
            if shelf is None:
                return copied.apply(outcome)
            shelf.stamp()
            lost = copied.apply(outcome)
            shelf.clear(removed)
            return lost

    def _copied(self, root: Path, removed: Path, reuse: Sharing | Shelf | None) -> Pending:
        places = {self.root: root, self._removed: removed}
        copied = tree.copy(places, tree.copy_file if reuse is None else reuse.copy_file)
        originals = {new: self._originals.get(old, old) for new, old in copied.items()}
        return Pending(self.notes, root, removed, originals)

    def apply(self, outcome: Outcome) -> Lost:
        """Change `root` itself to what a cut would leave, which ends the use of this object."""
        with contextlib.ExitStack() as opened:
            return self._undo(self.complete(outcome), _files(opened, self.root, self._removed))

    def _undo(self, outcome: Outcome, files: dict[Inode, list[Path]]) -> Lost:
        losses = Losses(outcome)
        if self.notes.has_first_model:
            first_model.tear_last_sectors(self.notes, losses)
        for inode, paths in files.items():
            notes = self.notes.files.get(self._originals.get(inode, inode), ())
            if any(note.operation.number in losses for note in notes):
                undo_data(paths[0], notes, losses)
        names = [note for note in self.notes.names if note.operation.number in outcome.dropped]
        with contextlib.closing(Names(self.root, self._removed, self._originals)) as directory:
            # An unseen change survives with all before it.
            while names and directory.undo(names[-1]):
                names.pop()
        dropped = outcome.dropped - {note.operation.number for note in names}
        return self.count(outcome._replace(dropped=dropped))


def _files(opened: contextlib.ExitStack, *tops: Path) -> dict[Inode, list[Path]]:
    """Return the names of each regular file. They can be reached until `opened` ends."""
    files: dict[Inode, list[Path]] = {}
    for top in tops:
        for path, status in tree.walk(top, opened):
            if stat.S_ISREG(status.st_mode):
                files.setdefault(inode_of(status), []).append(path)
    return files


def read_pending(root: Path, side: Path) -> Pending:
    """Return what is unsynced, while no operation runs. Raises `DoubtError`."""
    control_block = ControlBlock(side)
    if doubt := control_block.doubt:
        raise DoubtError(doubt)
    root = _watched(root, side)
    notes = journal.read_notes(root, side)
    opened = contextlib.ExitStack()
    try:
        files = _files(opened, root, side / "removed") if notes.files else {}
        for inode, file in list(notes.files.items()):
            paths = files.get(inode, [])
            is_linked = bool(paths) and paths[0].lstat().st_nlink > len(paths)
            if is_linked:
                control_block.note_untested(Untested.LINKED, file[0].operation.path)
            if is_linked or not paths or _generation(paths[0]) != file[0].generation:
                notes.apply(Stored((inode,), file[-1].operation.number))
    except PermissionError as error:
        raise DoubtError(f"{error.filename} cannot be read") from None
    finally:
        opened.close()
    return Pending(notes, root, side / "removed", {})


def _generation(path: Path) -> int:
    with tree.permitted(path, os.R_OK), path.open("rb", buffering=0) as file:
        return tree.generation(file.fileno())


def cut(
    root: Path,
    side: Path,
    seed: int | None = None,
    model: Model = "ext4",
    tell: Callable[[list[LostFile]], None] | None = None,
) -> Lost:
    """Cut the power of a program that has ended. Without a seed, all unsynced changes are lost.

    `root` and `side` are those of its `Disk`. Raises `DoubtError`, and then changes nothing, or OSError.
    `tell` gets the files that have changed.
    """
    if not side.is_dir():
        return Lost()
    held = journal.lock(side)
    try:
        pending, control_block = read_pending(root, side), ControlBlock(side)
        outcome = pending.lose_all(model) if seed is None else pending.draw(seed, model)
        before = listing(pending.root) if tell and any(outcome) else {}
        control_block.cast_doubt("an earlier power cut was interrupted")
        lost = pending.apply(outcome)
        if tell and before:
            tell(lost_files(pending, outcome, before, listing(pending.root)))
        (side / "journal").unlink(missing_ok=True)
        tree.remove(side / "removed")
        (side / "removed").mkdir()
        control_block.clear()
    finally:
        os.close(held)
    return lost


def _watched(root: Path, side: Path) -> Path:
    """Return the directory as the tracer saw it. A symbolic link that has appeared since is not followed."""
    try:
        seen = (side / "root").readlink()
    except FileNotFoundError:
        return root.resolve()
    if seen != root.resolve():
        raise DoubtError(f"{root} is no longer the directory {seen} that was watched")
    return seen


def forget(side: Path) -> None:
    """Let everything reach the disk, and end any doubt: remove the side directory of a program that has ended."""
    tree.remove(side)
