"""Which changes of names need which earlier ones. It performs no I/O.

A change needs the earlier changes of the same entries, and the removal of a directory needs all changes in it. Nothing
else orders them in the strict model: an entry can be stored while the name of its directory is not.
"""

from collections.abc import Iterable, Iterator, Set

from cluster.external.tracer.records import NO_INODE, Inode, Note


def _entries(note: Note) -> Iterator[tuple[Inode, str]]:
    for directory, path in zip(
        note.directories, (note.operation.path, note.operation.source), strict=False
    ):
        yield directory, path.rpartition("/")[2]


class Needs:
    """What some stored changes need. It is shown the changes one by one, newest first."""

    def __init__(self, directory: Inode) -> None:
        """All changes in this directory are needed."""
        self._whole = {directory}
        self._entries: dict[Inode, set[str]] = {}
        self._removed: set[Inode] = set()

    def includes(self, note: Note) -> bool:
        """Tell whether the next older change is needed."""
        if note.comeback == "new":  # in older notes, this inode is that of the removed directory
            self._whole.discard(note.removed)
            self._entries.pop(note.removed, None)
            self._removed.discard(note.removed)
        return (note.comeback == "link" and note.removed in self._removed) or any(
            directory in self._whole or name in self._entries.get(directory, ())
            for directory, name in _entries(note)
        )

    def add(self, note: Note) -> None:
        """Let a change be stored."""
        for directory, name in _entries(note):
            self._entries.setdefault(directory, set()).add(name)
        if note.comeback:
            self._removed.add(note.removed)
        if note.comeback == "new":
            self._whole.add(note.removed)


def with_dependents(notes: Iterable[Note], dropped: Set[int]) -> Iterator[int]:
    """Yield the numbers of the dropped changes among `notes`, which are in order, and of all that need them."""
    entries: dict[Inode, set[str]] = {}
    linked: set[Inode] = set()  # these come back through another name, which must stay
    for note in notes:
        removed = note.removed if note.comeback else NO_INODE
        if (
            note.operation.number in dropped
            or removed in entries
            or removed in linked
            or any(name in entries.get(directory, ()) for directory, name in _entries(note))
        ):
            yield note.operation.number
            for directory, name in _entries(note):
                entries.setdefault(directory, set()).add(name)
            if note.comeback == "link":
                linked.add(removed)
        if note.comeback in ("new", "saved"):  # its inode is free for another file
            entries.pop(removed, None)
            linked.discard(removed)
