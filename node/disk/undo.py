"""Applies notes to files and names. Nothing else may use the directory meanwhile."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Mapping, Sequence, Set
from pathlib import Path

from node.disk import tree
from node.disk.records import NO_INODE, SECTOR, Inode, Note


def undo_data(
    path: Path,
    notes: Sequence[Note],
    dropped: Set[int],
    torn: Mapping[int, Sequence[int]],
    short: Mapping[int, int],
) -> None:
    """Apply a complete outcome to one file. The newest note comes first, so the oldest lost version stays."""
    metadata = tree.metadata_of(path, path.lstat())
    with tree.permitted(path, os.W_OK):
        descriptor = os.open(path, os.O_WRONLY | os.O_NOFOLLOW)
    try:
        length = os.fstat(descriptor).st_size
        is_length_set = False
        floor = 1 << 63  # a later truncation has reached the disk, and ended all data above this
        for note in reversed(notes):
            change = note.operation
            spans = [(n * SECTOR, (n + 1) * SECTOR) for n in torn.get(change.number, ())]
            end = change.offset + change.size
            if change.kind != "write" and change.number not in dropped:
                is_length_set = True
                floor = min(floor, change.size) if change.growth < 0 else floor
            elif change.kind != "write":
                os.ftruncate(descriptor, note.start)
                _write(descriptor, note.old, note.start)
                length = note.length
            elif change.number in dropped or change.number in short:
                stop = change.offset + short.get(change.number, 0)
                spans.append((stop - stop % SECTOR, end + -end % SECTOR))
                if change.growth and not is_length_set:
                    length = stop if change.number in short else note.length
            for low, high in spans:
                size = min(high, length, floor + -floor % SECTOR) - low
                if size > 0:
                    old = note.old[low - note.start :][: min(size, floor - low)]
                    _write(descriptor, old.ljust(size, b"\0"), low)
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
    """Undoes changes of names in one directory, newest first."""

    def __init__(self, root: Path, removed: Path, originals: dict[Inode, Inode]) -> None:
        """`originals` gives for each copied inode the one that the notes speak of."""
        self._root, self._removed, self._originals = root, removed, originals
        self._paths: dict[Inode, Path] = {}

    def undo(self, note: Note) -> bool:
        """Undo a change. Return False, and do nothing, if the directory is not as that change left it."""
        change = note.operation
        path, source = self._root / change.path, self._root / (change.source or change.path)
        saved = self._removed / str(change.number)
        for parent in (path.parent, source.parent):
            if Path(os.path.realpath(parent)) != parent or not parent.is_dir():
                return False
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

    def _revert(self, note: Note, path: Path, source: Path, saved: Path) -> None:
        if note.operation.kind == "exchange":
            path.rename(saved)
            source.rename(path)
            saved.rename(source)
        elif note.operation.kind == "rename":
            path.rename(source)
        else:
            tree.remove(path)
        if note.comeback == "saved":
            saved.rename(path)
        elif note.comeback == "link":
            os.link(saved, path, follow_symlinks=False)
        elif metadata := note.removed_metadata:
            (path.mkdir if stat.S_ISDIR(metadata.mode) else path.touch)()
            tree.set_metadata(path, metadata)
            self._originals[tree.inode_at(path)] = note.removed

    def _inode(self, path: Path) -> Inode:
        inode = tree.inode_at(path)
        return self._originals.get(inode, inode)

    def _path_of(self, inode: Inode) -> Path | None:
        path = self._paths.get(inode)
        if path is None or self._inode(path) != inode:
            self._paths = {self._inode(path): path for path, _ in tree.walk(self._root)}
        return self._paths.get(inode)
