"""Readers of CWal files: one file, one file mapped into memory, and mirrored copies of one.

`MappedReader` is what CWal's article plans as an experiment: entries are views of the mapping, nothing is
copied and nothing is read ahead of need. A mapped file must not become shorter meanwhile: touching
what is gone ends the process with SIGBUS, which no library can turn into an error.

`MirrorReader` reads copies that were written alike (`wal.cwal.writer`): at each offset it takes the
first copy whose entry is valid there, so damage is survived as long as no entry is damaged in all.
Of valid ones that differ only in length the longest is taken: a short one may be valid by what its
damaged length leads to (`wal.cwal.format`), a long one by chance. Only our own writer makes copies, so an
empty entry is damage.
"""

import mmap
import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Final

from wal.arguments import as_paths, as_unsigned
from wal.cwal.format import (
    BLANK,
    OVERHEAD_BYTES,
    CwalEntry,
    CwalError,
    CwalStop,
    entry_at,
    entry_size,
    read_entries,
)
from wal.filesystem import Buffer, ReadFile, ReadFilesystem

DAMAGES_MAX: Final = 1_000
"""A mirror reader describes at most this many damaged entries. After that it only counts them."""


def read_file(fs: ReadFilesystem, path: str, stop: CwalStop) -> Generator[CwalEntry]:
    """Yield the entries of one file; see `wal.cwal.format.read_entries`."""
    with closing(fs.open_read(path)) as file:
        yield from read_entries(file, stop)


class MappedReader:
    """A CWal file, mapped into memory as it was when it was opened. `close` it, or use `with`."""

    def __init__(self, path: str) -> None:
        """Map a file. Raises OSError."""
        with open(path, "rb") as file:
            empty = file.seek(0, os.SEEK_END) == 0  # an empty file cannot be mapped
            self._map = None if empty else mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self._view = memoryview(b"" if self._map is None else self._map)

    def __enter__(self) -> MappedReader:
        """Return the reader."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close it."""
        self.close()

    def __len__(self) -> int:
        """Return the bytes that are mapped."""
        return len(self._view)

    def entries(self, stop: CwalStop, *, start: int = 0) -> Iterator[CwalEntry]:
        """Yield the entries from `start` on as views of the mapping; see `read_entries`."""
        return read_entries(_Mapped(self._view), stop, start=start)

    def entry(self, offset: int) -> memoryview:
        """Return the data of the entry at `offset`. CwalError if none begins there."""
        found = entry_at(self._view, as_unsigned("offset", offset))
        if isinstance(found, str):
            raise CwalError(f"byte {offset}: {found}")
        return found

    def close(self) -> None:
        """Unmap the file now, or when its last view is no longer used."""
        self._view.release()
        if self._map is not None:
            # If the caller still holds an entry's view, closing fails. Python unmaps the file when that view is
            # freed.
            with suppress(BufferError):
                self._map.close()


class _Mapped:
    """`ReadFile` whose reads are views."""

    def __init__(self, view: memoryview) -> None:
        self._view = view

    def pread(self, length: int, offset: int) -> bytes:
        return self._view[offset : offset + length]  # type: ignore[return-value]  # used like bytes

    def size(self) -> int:
        return len(self._view)

    def close(self) -> None:
        pass


@dataclass(frozen=True, slots=True)
class CopyDamage:
    """An entry that is missing in one copy and present in another."""

    path: str
    offset: int
    reason: str


class MirrorReader:
    """Copies of one log. After `entries` has ended, `damages` says what each copy lacked."""

    def __init__(self, fs: ReadFilesystem, paths: Sequence[str]) -> None:
        """Open the copies at `paths`, which are in order of preference.

        A copy that cannot be opened is noted in `damages`. Raises CwalError if none can be opened.
        """
        self.damages: list[CopyDamage] = []
        """Where and why a copy lacked an entry, for the first `DAMAGES_MAX` such entries."""
        self.damaged = 0
        """How many entries were missing, counted per copy."""
        self.differing: list[CopyDamage] = []
        """The first entry, if any, that is valid in two copies but different."""
        self._files: dict[str, ReadFile] = {}
        with ExitStack() as undo:
            for path in as_paths(paths):
                try:
                    file = fs.open_read(path)
                except OSError as error:
                    self._note(path, 0, error.strerror or "cannot be opened")
                else:
                    self._files[path] = file
                    undo.callback(file.close)
            if not self._files:
                reasons = "; ".join(f"{damage.path}: {damage.reason}" for damage in self.damages)
                raise CwalError(f"no copy can be read: {reasons}")
            # The opening has succeeded, so keep the files open until `__exit__`.
            self._close = undo.pop_all()

    def __enter__(self) -> MirrorReader:
        """Return the reader."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the copies."""
        self._close.close()

    def entries(self, stop: CwalStop) -> Iterator[CwalEntry]:
        """Yield the entries in order. At each offset, take the longest valid entry that any copy has.

        Among equally long ones, the first copy wins. A copy that lacks the entry is noted in `damages`, and one
        with other data in `differing`. The reading ends where no copy has a valid entry. `stop` then describes that
        place in the longest file.
        """
        cursors = {path: _Cursor(file) for path, file in self._files.items()}
        offset = 0
        while True:
            found = {path: cursor.at(offset) for path, cursor in cursors.items()}
            valid = [data for data in found.values() if not isinstance(data, str)]
            if not valid:
                break
            best = max(valid, key=len)
            for path, data in found.items():
                self._compare(path, offset, data, best)
            yield CwalEntry(offset, best)
            offset += entry_size(len(best))
        # This read finds no entry. It only fills in `stop`.
        longest = max(self._files.values(), key=lambda file: file.size())
        for _ in read_entries(longest, stop, start=offset, empties="damage"):
            raise AssertionError("an entry that a cursor did not see")

    def _compare(self, path: str, offset: int, found: Buffer | str, best: Buffer) -> None:
        """Record whether the copy at `path` is damaged at `offset`, or holds other data than the chosen entry `best`.

        `found` is the data that this copy has there, or a text that says why it has no valid entry.
        """
        if isinstance(found, str):
            self._note(path, offset, found)
        # A damaged length can cut an entry short at a place where the CRC happens to match (`wal.cwal.format`).
        elif len(found) < len(best) and best[: len(found)] == found:
            reason = "the entry is shorter than in another copy: its length is damaged"
            self._note(path, offset, reason)
        elif not self.differing and found != best:
            self.differing.append(CopyDamage(path, offset, "the entry differs between the copies"))

    def _note(self, path: str, offset: int, reason: str) -> None:
        """Count a damaged or missing entry of one copy. Keep its description too, up to `DAMAGES_MAX` of them."""
        self.damaged += 1
        if len(self.damages) < DAMAGES_MAX:
            self.damages.append(CopyDamage(path, offset, reason))


class _Cursor:
    """Reads one copy for a `MirrorReader`, which chooses the offsets. So it can continue after a damaged entry."""

    def __init__(self, file: ReadFile) -> None:
        self._file = file
        self._entries: Iterator[CwalEntry] | None = None
        """The running `read_entries`; None before the first read, and after a read that found no entry."""
        self._stop = CwalStop()
        self._next = 0
        """The offset of the entry that `_entries` yields next."""

    def at(self, offset: int) -> Buffer | str:
        """Return the data of this copy's entry at `offset`, or a text that says why there is no valid entry.

        Consecutive entries come from one running `read_entries`, so that the file is read in large chunks.
        """
        if self._entries is None or self._next != offset:  # start again after damage in this copy
            self._stop = CwalStop()
            self._entries = read_entries(self._file, self._stop, start=offset, empties="damage")
        entry = next(self._entries, None)
        if entry is None:
            self._entries = None
            # If the reader has found damage here, pass on its description.
            if self._stop.offset == offset and self._stop.reason:
                return self._stop.reason
            return "the file ends here" if offset >= self._file.size() else BLANK
        self._next = offset + OVERHEAD_BYTES + len(entry.data)
        return entry.data
