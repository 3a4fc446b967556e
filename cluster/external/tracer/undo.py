"""Applies notes to files and names. Nothing else may use the directory meanwhile."""

import contextlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.external.tracer import tree
from cluster.external.tracer.losses import Losses, sectors_of, visible_ends
from cluster.external.tracer.records import NO_INODE, PAGE, SECTOR, Inode, Note

_STRANGER: Final[Inode] = (-1, -1)
"""Stands for a file that has got the inode of an earlier one."""


def undo_data(path: Path, notes: Sequence[Note], losses: Losses) -> None:
    """Apply a complete outcome to one file. The newest note comes first, so the oldest lost version stays."""
    metadata = tree.metadata_of(path, path.lstat())
    with tree.permitted(path, os.W_OK):
        descriptor = os.open(path, os.O_WRONLY | os.O_NOFOLLOW)
    try:
        length = losses.length_of(notes)
        length = os.fstat(descriptor).st_size if length is None else length
        ends = visible_ends(notes, losses.dropped, length)
        for note, end in zip(reversed(notes), reversed(ends), strict=True):
            change = note.operation
            if change.growth < 0 and change.number in losses.dropped:
                freed = change.size + -change.size % PAGE
                os.ftruncate(descriptor, freed)
                _write(descriptor, note.old[freed - note.start :], freed)
            for lost in losses.runs(note, sectors_of(note, end)):
                low, high = lost.start * SECTOR, min(lost.stop * SECTOR, length)
                old = note.old[low - note.start : min(high, end) - note.start]
                _write(descriptor, old.ljust(high - low, b"\0"), low)
        os.ftruncate(descriptor, length)
    finally:
        os.close(descriptor)
    with contextlib.suppress(tree.CopyError):  # a write ends capabilities, which only root can set
        tree.set_metadata(path, metadata)


def _write(descriptor: int, content: bytes, offset: int) -> None:
    done = 0
    while done < len(content):
        done += os.pwrite(descriptor, content[done:], offset + done)


class Names:
    """Undoes changes of names in one directory, newest first. Later changes that do not need them may stay."""

    def __init__(self, root: Path, removed: Path, originals: dict[Inode, Inode]) -> None:
        """`originals` gives for each copied inode the one that the notes speak of."""
        self._root, self._removed, self._originals = root, removed, originals
        self._paths: dict[Inode, Path] = {}
        self._revived: dict[Inode, Inode] = {}
        """The inode of each file or directory that was made anew, by the one that the notes speak of."""
        self._unlinked: list[Path] = []
        """Directories whose creation is lost. An earlier change may need something that was moved into them."""

    def close(self) -> None:
        """Remove what was in the lost directories."""
        for path in self._unlinked:
            tree.remove(path)

    def undo(self, note: Note) -> bool:
        """Undo a change. Return False, and do nothing, if the directory is not as that change left it."""
        change = note.operation
        path = self._place(change.path, note.directories[0])
        source = self._place(change.source or change.path, note.directories[-1])
        if path is None or source is None or path in source.parents or source in path.parents:
            return False
        saved = self._removed / str(change.number)
        expected = {path: NO_INODE if change.kind in ("unlink", "rmdir") else change.inode}
        if change.source:
            expected[source] = note.removed if change.kind == "exchange" else NO_INODE
        if note.comeback == "link":
            saved = self._path_of(note.removed) or saved
        if note.comeback in ("saved", "link"):
            expected[saved] = note.removed
        sockets = [name for name in expected if expected[name] == NO_INODE and name.is_socket()]
        if any(self._inode(name) != expected[name] for name in expected if name not in sockets):
            return False
        with contextlib.ExitStack() as stack:
            for parent in {path.parent, source.parent}:
                status = parent.lstat()
                if status.st_uid == os.geteuid():
                    stack.callback(os.utime, parent, ns=(status.st_atime_ns, status.st_mtime_ns))
                stack.enter_context(tree.permitted(parent, os.W_OK))
            for name in sockets:  # `bind` is not watched
                name.unlink()
            self._revert(note, path, source, saved)
        return True

    def _place(self, name: str, directory: Inode) -> Path | None:
        """Return where a name is now. A change that stays may have moved its directory."""
        path = self._root / name
        is_direct = Path(os.path.realpath(path.parent)) == path.parent
        if is_direct and self._inode(path.parent) == directory:
            return path if path.parent.is_dir() else None
        parent = self._path_of(directory)
        return parent / path.name if parent and stat.S_ISDIR(parent.lstat().st_mode) else None

    def _revert(self, note: Note, path: Path, source: Path, saved: Path) -> None:
        if note.operation.kind == "exchange":
            path.rename(saved)
            source.rename(path)
            saved.rename(source)
        elif note.operation.kind == "rename":
            path.rename(source)
        elif note.operation.kind == "mkdir" and path.is_dir() and not path.is_symlink():
            path.chmod(0o700)
            self._unlinked.append(path.rename(saved))
        else:
            tree.remove(path)
        if note.comeback == "saved":
            saved.rename(path)
        elif note.comeback == "link":
            os.link(saved, path, follow_symlinks=False)
        elif metadata := note.removed_metadata:
            (path.mkdir if stat.S_ISDIR(metadata.mode) else path.touch)()
            tree.set_metadata(path, metadata)
            self._revived[note.removed] = tree.inode_at(path)
            self._originals[tree.inode_at(path)] = note.removed

    def _inode(self, path: Path) -> Inode:
        inode = tree.inode_at(path)
        original = self._originals.get(inode, inode)
        return original if self._revived.get(original, inode) == inode else _STRANGER

    def _path_of(self, inode: Inode) -> Path | None:
        path = self._paths.get(inode)
        if path is None or self._inode(path) != inode:
            tops = (*self._unlinked, self._root)
            self._paths = {self._inode(path): path for top in tops for path, _ in tree.walk(top)}
        return self._paths.get(inode)
