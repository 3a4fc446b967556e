"""Turns frames into whole disk blocks, as O_DIRECT requires. The log on disk stays the same.

Theory of operation
-------------------
Frames follow one another at multiples of 8 bytes; a device takes blocks of 4 KiB from memory that is
aligned to as much. So a write is widened to the blocks that it touches:

    block     |      n       |     n + 1    |     n + 2    |
    on disk   |aaaaaaaabbbb00|              |              |
    to write            ····ccccccccccccccccccc
    written   |aaaaaaaabbbbcc|cccccccccccccc|ccc00000000000|

The start of block n is written again with the same bytes, which stay in memory from the last write. Zeros
follow the new frames. A reader notices nothing, because zeros are not a frame, in a recycled file as in a new one.

Block n may hold durable frames. Rewriting it assumes that a power cut keeps the bytes of a sector that a write
does not change (docs/explanation/durability.md). The page cache assumes the same, because it writes whole pages.
The alternative is to pad every write to a block with a frame of its own. That would cost half a block of disk
per write, and add a kind of record that every reader must know.
"""

from collections.abc import Callable, Sequence
from mmap import mmap
from typing import Final

from wal.filesystem import Buffer, TunedFile
from wal.zeros import ZEROS_WRITTEN

BLOCK_BYTES: Final = 4096
"""The block size of every device that we know, or a multiple of what it needs (512)."""
_BUFFER_BYTES: Final = 1 << 20
"""Grows to the size of the largest job (16 MiB by default) or record."""
_ZERO_BYTES: Final = 1 << 20


def _round_down(offset: int) -> int:
    """Return the block boundary at or before `offset`."""
    return offset // BLOCK_BYTES * BLOCK_BYTES


def _round_up(offset: int) -> int:
    """Return the block boundary at or after `offset`."""
    return (offset + BLOCK_BYTES - 1) // BLOCK_BYTES * BLOCK_BYTES


class BlockFile:
    """A `wal.filesystem.TunedFile` over a file that accepts only whole blocks. For writing at the head."""

    __slots__ = ("_buffer", "_end", "_file", "_read", "_tail", "_zeros")

    def __init__(self, file: TunedFile, read: Callable[[int, int], bytes]) -> None:
        """Write to `file`. `read(length, offset)` reads the same file, aligned or not."""
        self._file = file
        self._read = read
        self._buffer = mmap(-1, _BUFFER_BYTES)
        """Each write is assembled here. O_DIRECT needs aligned memory, and an anonymous mapping begins at a page."""
        self._zeros: mmap | None = None
        """Aligned zeros for `zero_fill`, allocated at its first call."""
        self._end = -1
        """The file offset at which the data of the last write ended; -1 if that is unknown."""
        self._tail = b""
        """The data in the last, partly filled block before `_end`. The next write must store these bytes again."""

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Write `buffers` at `offset` as whole blocks: old bytes precede them, and zeros follow them."""
        end = offset + sum(map(len, buffers))
        blocks_start = _round_down(offset)
        blocks_bytes = _round_up(end) - blocks_start
        aligned = self._buffer_for(blocks_bytes)

        old_bytes = offset - blocks_start
        # The first block must keep its bytes before `offset`. If this write continues the previous one, they are still
        # in memory. Otherwise they are read from the file.
        if old_bytes and offset == self._end:
            aligned[:old_bytes] = self._tail
        elif old_bytes:
            aligned[:old_bytes] = self._read_block_start(blocks_start, old_bytes)
        filled = old_bytes
        for buffer in buffers:
            aligned[filled : filled + len(buffer)] = buffer
            filled += len(buffer)
        aligned[filled:blocks_bytes] = bytes(blocks_bytes - filled)

        self._end = -1  # if the write fails, `_tail` may no longer match the file
        with memoryview(aligned) as view, view[:blocks_bytes] as blocks:
            self._file.pwritev([blocks], blocks_start)
        # Remember the data in the last, partly filled block, for the next write.
        self._tail = aligned[_round_down(filled) : filled]
        self._end = end

    def zero_fill(self, offset: int, length: int) -> None:
        """Write zeros over a range, with both of its ends rounded up to a block boundary.

        If `offset` is inside a block, the rest of that block needs no write, because `pwritev` has padded it with
        zeros.
        """
        start = _round_up(offset)
        end = _round_up(offset + length)
        if self._zeros is None:
            self._zeros = mmap(-1, _ZERO_BYTES)
        with memoryview(self._zeros) as zeros:
            while start < end:
                step = min(end - start, _ZERO_BYTES)
                with zeros[:step] as part, ZEROS_WRITTEN.writing(step):
                    self._file.pwritev([part], start)
                start += step

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        return self._read(length, offset)

    def size(self) -> int:
        """See `ReadFile.size`; a multiple of the block once something was written."""
        return self._file.size()

    def allocate(self, offset: int, length: int) -> None:
        """See `File.allocate`."""
        self._file.allocate(offset, length)

    def datasync(self) -> None:
        """See `File.datasync`. O_DIRECT does not cover the device's own cache and the metadata."""
        self._file.datasync()

    def sync(self) -> None:
        """See `File.sync`."""
        self._file.sync()

    def truncate(self, length: int) -> None:
        """See `File.truncate`."""
        self._end = -1
        self._file.truncate(length)

    def drop_cache(self, offset: int, length: int) -> None:
        """See `TunedFile.drop_cache`."""
        self._file.drop_cache(offset, length)

    def start_writeback(self, offset: int, length: int) -> None:
        """See `TunedFile.start_writeback`."""
        self._file.start_writeback(offset, length)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _read_block_start(self, start: int, length: int) -> bytes:
        """Read the first `length` bytes of the block at `start`. Beyond the end of the file they are zeros."""
        found = self._read(length, start)
        return found + bytes(length - len(found))

    def _buffer_for(self, size: int) -> mmap:
        """Return the aligned buffer, enlarged to `size` bytes if it is smaller."""
        if size > len(self._buffer):
            self._buffer = mmap(-1, size)
        return self._buffer
