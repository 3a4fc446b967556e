"""The journal of one file in power-loss mode: changes that readers see, but that are not on the disk yet."""

from __future__ import annotations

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
    """Bytes at an offset (None: zeros), or with `cut` a new length."""

    offset: int
    length: int
    data: bytes | None = None
    cut: bool = False
    state: EntryState = EntryState.DIRTY

    def show(self, view: bytearray, start: int) -> None:
        """Apply this entry to bytes that were read from `start` on, so that they are what a reader sees."""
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
        """Apply it to the file below."""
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
        """Begin with the content below; None: a new file."""
        self.path = path
        self.below = below
        """None until its name is durable."""
        self.journal: list[Entry] = []
        self.size = 0 if below is None else below.size()
        self.handles = 0
        self.pending = below is None
        """Whether a change of its name is not synced."""

    def read(self, length: int, offset: int) -> bytes:
        """Return what a reader sees."""
        if not self.journal and self.below is not None:
            return self.below.pread(length, offset)
        length = min(length, self.size - offset)
        if length <= 0:
            return b""
        found = b"" if self.below is None else self.below.pread(length, offset)
        view = bytearray(found)
        view.extend(bytes(length - len(found)))
        for entry in self.journal:
            entry.show(view, offset)
        return bytes(view)

    def flush(self, state: EntryState = EntryState.DIRTY) -> None:
        """Write entries of a given state to the file below, in order. Without a durable name, keep them."""
        for entry in self.journal:
            if entry.state is state:
                if self.below is not None:
                    entry.write(self.below)
                entry.state = EntryState.SAFE if self.below is None else EntryState.WRITTEN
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
    if below is None or not touched:
        return len(touched), 0
    remains = surviving_content(touched, old_size, inode.size, draws)
    remains = ended_early(remains, old_size, draws)
    offsets = [sector * SECTOR_BYTES for sector in remains.sectors]
    # Read all sectors first, because the truncation changes what a read returns.
    contents = {offset: inode.read(SECTOR_BYTES, offset) for offset in offsets}
    if remains.size != old_size:
        below.truncate(remains.size)
    for offset, content in contents.items():
        within_file = content[: max(0, remains.size - offset)]
        if within_file:
            below.pwritev([within_file], offset)
    return len(touched), len(offsets)
