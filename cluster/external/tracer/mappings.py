"""Finds the stores into shared mappings, which no system call announces.

Theory of operation. From its first writable mapping on, the tracer keeps an *image* of a file's content. Before each
operation, and at the end, it compares the file with the image. Each page that differs becomes an unsynced write, whose
old data is that of the image. A call that changes the file changes the image too.

The file is compared, and not the program's memory. So it does not matter which process stores, where it has moved its
mapping, or what the file is called by now. Holes are not read, and zeros are not kept.

A sync comes after a comparison, so the image has all that the sync covers, and no later note can undo that. Other
threads go on storing meanwhile. A page that changes while it is read may be a mix that never existed, so it never
becomes the old data of a note: its next store survives every cut.
"""

import mmap
import os
import re
from collections.abc import Callable, Iterator, Set
from typing import Final, NamedTuple

from cluster.external.tracer import tree
from cluster.external.tracer.records import SECTOR, Inode, Note, Operation, inode_of
from cluster.external.tracer.tree import BLOCK_BYTES

PAGE: Final = mmap.PAGESIZE
IMAGES_BYTES_MAX: Final = 256 << 20
"""Memory for all images. A file that does not fit is no longer compared."""
_REBUILT: Final = re.compile(r"(-shm|(^|/)lock\.mdb|\.mdb-lock|\d{20}\.(time)?index(\.\w+)?)$")
"""The mapped files that SQLite, LMDB and Kafka make again after a crash. They hold no data."""
FILES_MAX: Final = 256
"""Each holds a descriptor, and a process may usually have 1,024."""
SINGLE_PAGES_MAX: Final = 64
"""If more pages of a file differ, neighbours become one note, so that the journal stays short."""
JOINED_BYTES_MAX: Final = 1 << 20
_SWEEP_EVERY: Final = 32
"""After so many comparisons, the tracer looks which files are still mapped. Reading the mappings is slow."""
_ZEROS: Final = bytes(BLOCK_BYTES)
_END: Final = 1 << 63


class Mapping(NamedTuple):
    """A part of a file that a process has mapped as shared."""

    inode_number: int
    """Without the device, for which `maps` and `stat` may differ."""
    path: str
    start: int
    end: int


def shared_mappings(thread: int, low: int = 0, high: int = 1 << 64) -> list[Mapping]:
    """Return the parts of files that are mapped between two addresses."""
    found = []
    with open(f"/proc/{thread}/maps", "rb") as maps:
        for line in maps:
            span, access, offset, _, number, *rest = line.rstrip(b"\n").split(None, 5)
            first, end = (int(text, 16) for text in span.split(b"-"))
            if first < high and low < end and access.endswith(b"s") and rest:
                shift, path = int(offset, 16) - first, os.fsdecode(rest[0])
                path = path.removesuffix(" (deleted)")
                found.append(
                    Mapping(int(number), path, max(first, low) + shift, min(end, high) + shift)
                )
    return found


class _Page(NamedTuple):
    """A page that differs from the image."""

    offset: int
    old: memoryview
    new: memoryview

    def span(self) -> tuple[int, int]:
        """Return where the difference begins and ends in the file."""
        bits = int.from_bytes(self.old, "little") ^ int.from_bytes(self.new, "little")
        first, last = (bits & -bits).bit_length() - 1, bits.bit_length() - 1
        return self.offset + first // 8, self.offset + last // 8 + 1


class _Image:
    """The content of a file, as the tracer last saw it."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.generation = tree.generation(descriptor)
        self.length = 0
        self.is_unmapped = False
        """Whether the last sweep found no mapping. The call that makes one may not have run by then."""
        self.blocks: dict[int, bytes] = {}
        """Whole blocks by their offset, without those that have only zeros."""
        self._mixed: set[int] = set()
        """The offsets of the pages that changed while they were read."""

    def update(self, start: int, end: int, blocks_max: int) -> list[_Page] | None:
        """Take over a range of the file, and return the pages that differed; None if the image gets too large."""
        self.length = os.fstat(self.descriptor).st_size
        first, pages = start - start % BLOCK_BYTES, list[_Page]()
        gone = {at for at in self.blocks if first <= at < end}
        for at, block in tree.blocks(self.descriptor, first, min(end + -end % PAGE, self.length)):
            gone.discard(at)
            pages += self._update_block(at, block.ljust(BLOCK_BYTES, b"\0"), start, end)
            if len(self.blocks) > blocks_max:
                return None
        for at in gone:
            pages += self._update_block(at, _ZEROS, start, end)
        return sorted(pages, key=lambda page: page.offset)

    def _update_block(self, at: int, seen: bytes, start: int, end: int) -> list[_Page]:
        old = self.blocks.get(at, _ZEROS)
        if seen == old:
            return []
        again = os.pread(self.descriptor, BLOCK_BYTES, at).ljust(BLOCK_BYTES, b"\0")
        new, pages = bytearray(old), []
        for low in range(max(0, start - start % PAGE - at), min(BLOCK_BYTES, end - at), PAGE):
            page = slice(low, low + PAGE)
            if seen[page] == old[page]:
                continue
            if at + low not in self._mixed:
                pages.append(_Page(at + low, memoryview(old)[page], memoryview(seen)[page]))
            new[page] = seen[page]
            (self._mixed.discard if seen[page] == again[page] else self._mixed.add)(at + low)
        if new == _ZEROS:
            self.blocks.pop(at, None)
        else:
            self.blocks[at] = bytes(new)
        return pages


def _runs(pages: list[_Page], borders: Set[int]) -> list[list[_Page]]:
    """Return the pages of each note."""
    runs: list[list[_Page]] = []
    pages_max = JOINED_BYTES_MAX // PAGE if len(pages) > SINGLE_PAGES_MAX else 1
    for page in pages:
        is_next = runs and runs[-1][-1].offset + PAGE == page.offset
        if is_next and len(runs[-1]) < pages_max and page.offset not in borders:
            runs[-1].append(page)
        else:
            runs.append([page])
    return runs


class Mappings:
    """The mapped files that the tracer compares. Every method raises OSError if it cannot read one."""

    def __init__(
        self,
        root: str,
        files_max: int,
        on_untested: Callable[[str], None],
        on_unwatched: Callable[[str], None] = lambda _: None,
    ) -> None:
        """`on_unwatched` gets the path of each file that is not compared, and `on_untested` those that may hold data."""
        self._on_unwatched = on_unwatched
        self._prefix, self._files_max, self._on_untested = root + "/", files_max, on_untested
        self.files: dict[Inode, _Image] = {}
        self._comparisons = 0

    def follow(self, handle: str, path: str) -> None:
        """Begin to compare a file that is about to get a writable mapping."""
        try:
            descriptor = os.open(handle, os.O_RDONLY | os.O_NONBLOCK)
        except PermissionError, BlockingIOError, FileNotFoundError:  # its mode, a lease, a close
            self._leave_untested(path)
            return
        if (inode := inode_of(os.fstat(descriptor))) in self.files:
            os.close(descriptor)
            self.files[inode].is_unmapped = False
        elif len(self.files) >= self._files_max:
            os.close(descriptor)
            self._leave_untested(path)
        else:
            self.files[inode] = _Image(descriptor)
            self._update(inode)

    def changed(self, operation: Operation) -> None:
        """Take over what a call has done to a file's data, so that it does not count as a store."""
        if (image := self.files.get(operation.inode)) is None:
            return
        if operation.kind != "write":
            start = min(image.length, operation.size)
            self._update(operation.inode, start, max(image.length, start + 1))
        elif operation.size:
            self._update(operation.inode, operation.offset, operation.offset + operation.size)
        else:  # an opaque call
            self._update(operation.inode)

    def stores(self, skipped: Set[Inode], borders: Set[int]) -> Iterator[Note]:
        """Yield a note, without its number, for each store since the last comparison.

        No note crosses one of the `borders`, which are offsets at which an `msync` begins or ends.
        """
        for inode in [inode for inode in self.files if inode not in skipped]:
            image = self.files[inode]
            length, pages = image.length, self._update(inode)
            if image.length != length:  # an unseen call has changed the file
                continue
            for run in _runs(pages, borders):
                start, end, first = run[0].span()[0], run[-1].span()[1], run[0].offset
                operation = Operation(
                    "write", self._path(image), inode, start, end - start, is_mapped=True
                )
                old = b"".join(page.old for page in run)
                old = old[start - start % SECTOR - first : end + -end % SECTOR - first]
                yield Note(operation, 0, length, old.rstrip(b"\0"), image.generation)

    def sweep(self, threads: Set[int]) -> None:
        """After a comparison, now and then stop comparing the files that no thread has mapped any more."""
        self._comparisons += 1
        if not self.files or self._comparisons % _SWEEP_EVERY:
            return
        mapped = set[int]()
        for thread in threads:
            try:
                mapped.update(mapping.inode_number for mapping in shared_mappings(thread))
            except FileNotFoundError, ProcessLookupError:  # it has ended
                continue
        for inode, image in list(self.files.items()):
            if image.is_unmapped and inode[1] not in mapped:
                self._drop(inode)
            image.is_unmapped = inode[1] not in mapped

    def clear(self) -> None:
        """Stop comparing any file."""
        for inode in list(self.files):
            self._drop(inode)

    def _update(self, inode: Inode, start: int = 0, end: int = _END) -> list[_Page]:
        image = self.files[inode]
        others = sum(len(one.blocks) for one in self.files.values() if one is not image)
        pages = image.update(start, end, IMAGES_BYTES_MAX // BLOCK_BYTES - others)
        if pages is None:
            self._leave_untested(self._path(image))
            self._drop(inode)
        return pages or []

    def _leave_untested(self, path: str) -> None:
        self._on_unwatched(path)
        if not _REBUILT.search(path):
            self._on_untested(path)

    def _path(self, image: _Image) -> str:
        path = os.readlink(f"/proc/self/fd/{image.descriptor}")
        return path.removesuffix(" (deleted)").removeprefix(self._prefix)

    def _drop(self, inode: Inode) -> None:
        os.close(self.files.pop(inode).descriptor)
