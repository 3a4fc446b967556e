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


def _write(descriptor: int, content: bytes, offset: int) -> None:
    done = 0
    while done < len(content):
        done += os.pwrite(descriptor, content[done:], offset + done)


def undo_name(root: Path, saved: Path, note: Note, originals: dict[Inode, Inode]) -> bool:
    """Undo the newest change of a name. Return False if the directory is not as that change left it.

    `saved` is the file that it removed. `originals` gives for each copied inode the one that the notes speak of.
    """
    change = note.operation
    path, source = root / change.path, root / (change.source or change.path)

    def found(name: Path) -> Inode:
        inode = tree.inode_at(name)
        return originals.get(inode, inode)

    for name in (path, source):
        if Path(os.path.realpath(name.parent)) != name.parent or not name.parent.is_dir():
            return False
    expected = {path: NO_INODE if change.kind in ("unlink", "rmdir") else change.inode}
    if change.source:
        expected[source] = note.removed if change.kind == "exchange" else NO_INODE
    if note.removed != NO_INODE and change.kind != "exchange":
        expected[saved] = NO_INODE if stat.S_ISDIR(note.removed_mode) else note.removed
    sockets = [name for name in expected if expected[name] == NO_INODE and name.is_socket()]
    if any(found(name) != inode for name, inode in expected.items() if name not in sockets):
        return False
    with contextlib.ExitStack() as stack:
        for directory in {path.parent, source.parent}:
            stack.enter_context(tree.permitted(directory, os.W_OK))
        for name in sockets:  # `bind` is not watched
            name.unlink()
        if change.kind == "exchange":
            path.rename(saved)
            source.rename(path)
            saved.rename(source)
            return True
        if change.kind == "rename":
            path.rename(source)
        else:
            tree.remove(path)
        if stat.S_ISDIR(note.removed_mode):
            path.mkdir()
            path.chmod(stat.S_IMODE(note.removed_mode))
            originals[tree.inode_at(path)] = note.removed
        elif note.removed != NO_INODE:
            saved.rename(path)
    return True
