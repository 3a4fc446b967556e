"""The journal of one file in power-loss mode: changes that readers see, but that are not on the disk yet.

Power-loss mode (`wal.faults.power_loss`) keeps unsynced writes in memory, so that killing the process loses them.
The file *below* is the real file on the disk. A new file has none until its directory is synced.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from wal.faults.draws import Stream
from wal.faults.power_cut import SECTOR_BYTES, ended_early, sectors_of, surviving_content
from wal.filesystem import File


class EntryState(Enum):
    """The state of an entry in a file's journal."""

    DIRTY = 1
    SAFE = 2
    """Synced, but the file's name is not durable."""
    LOST = 3
    """Covered by a sync that failed: readers see it, but it will never be written."""
    WRITTEN = 4
    """Kept because an older entry is LOST, which it may overlap."""


@dataclass(slots=True)
class Entry:
    """One change of a file: a write of `data` at `offset`, or of `length` zeros if `data` is None.

    If `cut` is set, the change is a truncation, and `offset` is the new length.
    """

    offset: int
    length: int
    data: bytes | None = None
    cut: bool = False
    state: EntryState = EntryState.DIRTY

    def show(self, view: bytearray, start: int) -> None:
        """Apply this change to `view`, a buffer that holds the file's bytes from the offset `start` on.

        A write replaces the bytes that it overlaps. A truncation zeroes the bytes after the new length.
        """
        end = start + len(view)
        if self.cut:
            if self.offset < end:
                first = max(self.offset - start, 0)
                view[first:] = bytes(len(view) - first)
            return
        low = max(self.offset, start)
        high = min(self.offset + self.length, end)
        if low >= high:
            return
        if self.data is None:
            piece = bytes(high - low)
        else:
            piece = self.data[low - self.offset : high - self.offset]
        view[low - start : high - start] = piece

    def write(self, file: File) -> None:
        """Perform this change on the real file."""
        if self.cut:
            file.truncate(self.offset)
        elif self.data is None:
            file.zero_fill(self.offset, self.length)
        else:
            file.pwritev([self.data], self.offset)

    @property
    def end(self) -> int:
        """Offset of its end."""
        return self.offset + self.length

    @property
    def weight(self) -> int:
        """Bytes of memory."""
        return 0 if self.data is None else len(self.data)


class Inode:
    """One file: its content below, and the journal of newer changes. Guarded by the file system's lock."""

    __slots__ = ("below", "handles", "journal", "path", "pending", "size")

    def __init__(self, path: str, below: File | None) -> None:
        """Start with an empty journal over the real file `below`, which is None for a new file."""
        self.path = path
        self.below = below
        """The real file. A new file has None here until its directory is synced."""
        self.journal: list[Entry] = []
        """The changes that a read must apply over the real file, oldest first."""
        self.size = 0 if below is None else below.size()
        """The length that readers see, including the changes in the journal."""
        self.handles = 0
        """How many times the file is open."""
        self.pending = below is None
        """Whether the file was created or renamed since the last sync of its directory."""

    def read(self, length: int, offset: int) -> bytes:
        """Return a range as a reader sees it: the real file's bytes, with all journal entries applied in order."""
        if not self.journal and self.below is not None:
            return self.below.pread(length, offset)
        length = min(length, self.size - offset)
        if length <= 0:
            return b""
        found = b"" if self.below is None else self.below.pread(length, offset)
        view = bytearray(found)
        # The real file may be shorter than the file that readers see. Fill the difference with zeros.
        view.extend(bytes(length - len(found)))
        for entry in self.journal:
            entry.show(view, offset)
        return bytes(view)

    def flush(self, state: EntryState = EntryState.DIRTY) -> None:
        """Write the journal entries that are in `state` to the real file, in order. This does not sync the file.

        If the real file does not exist yet, the entries become SAFE instead, and are written when it is created.
        """
        for entry in self.journal:
            if entry.state is state:
                if self.below is not None:
                    entry.write(self.below)
                entry.state = EntryState.SAFE if self.below is None else EntryState.WRITTEN
        # Drop the written entries, unless the journal has a LOST one. Reads apply a LOST entry over the real file,
        # so newer entries must stay to be applied over it in turn.
        if not any(entry.state is EntryState.LOST for entry in self.journal):
            self.journal = [
                entry for entry in self.journal if entry.state is not EntryState.WRITTEN
            ]

    def dirty(self) -> Iterator[Entry]:
        """Yield the entries that are not synced."""
        return (entry for entry in self.journal if entry.state is EntryState.DIRTY)


def tear_file(inode: Inode, draws: Stream) -> tuple[int, int]:
    """Write a random part of a file's unsynced data to the real file, as a power cut may.

    Returns the number of unsynced sectors, and how many of them were written.
    """
    below = inode.below
    old_size = 0 if below is None else below.size()
    ranges = []
    for entry in inode.dirty():
        if entry.cut:  # a truncation changes the bytes between the old and the new length
            ranges.append((min(entry.offset, old_size), max(entry.offset, old_size)))
        else:
            ranges.append((entry.offset, entry.end))
    touched = sectors_of(ranges)
    # Nothing can survive of a new file whose name has not reached the disk.
    if below is None or not touched:
        return len(touched), 0
    surviving = surviving_content(touched, old_size, inode.size, draws)
    # A file that was growing may also end somewhere within its new part.
    surviving = ended_early(surviving, old_size, draws)
    offsets = [sector * SECTOR_BYTES for sector in surviving.sectors]
    # Read all sectors first, because the truncation changes what a read returns.
    contents = {offset: inode.read(SECTOR_BYTES, offset) for offset in offsets}
    if surviving.size != old_size:
        below.truncate(surviving.size)
    for offset, content in contents.items():
        # Cut the sector at the surviving length, so that writing it does not extend the file again.
        within_file = content[: max(0, surviving.size - offset)]
        if within_file:
            below.pwritev([within_file], offset)
    return len(touched), len(offsets)
