"""The file format of CWal, byte for byte: one file, entries end to end, nothing else.

    0      8  byte_len   u64, bytes of the data
    8      n  data
    8 + n  4  crc        u32, CRC-32 of the data alone

What CWal's article leaves open is taken from the sources it names (sjay05/cwal at 02d6237): both numbers are
written as the machine has them, so little endian on every machine that CWal was tested on; the CRC
is CRC-32 of IEEE 802.3 (polynomial 0x04C11DB7, reflected, all ones in and out; 0xCBF43926 of
"123456789"), not the CRC-32C of our own frames; it covers the data and not the length.

What the format cannot tell, and a reader of it must know:

* A damaged length is noticed only because the CRC then stands elsewhere. One that becomes 0 is not
  noticed if the data begins with four zero bytes, for the CRC of nothing is 0; nor one that becomes 4
  in front of eight bytes of 0xff, whose CRC is 0xffffffff.
* For the same reason twelve zero bytes are a valid, empty entry, and a file that grew in a power cut
  without being written is full of them. Zeros up to the end of the file are therefore read as its
  end; `CwalWriter` refuses empty entries, so none of its own are lost by that, and takes one that
  it finds for damage: of a torn write, holes in front of later sectors remain.
* There is no sequence number. Behind the end of a batch that overwrites the one before (CWal's
  batched mode), entries of the older batch are as valid as those of the newer one.
* There is no record of what was durable: a torn tail and damage look alike.
"""

import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from struct import Struct
from typing import Final, Literal, NamedTuple

from wal.arguments import as_stable
from wal.errors import WalError
from wal.filesystem import Buffer, ReadFile

_LENGTH: Final = Struct("<Q")
_CRC: Final = Struct("<I")
OVERHEAD_BYTES: Final = _LENGTH.size + _CRC.size
CHUNK_BYTES: Final = 4 << 20

Empties = Literal["entries", "damage"]
"""How an entry without data is understood."""


class CwalError(WalError):
    """A CWal file that cannot be read or written as requested. The text says what is wrong, and where."""


class LeftoverError(CwalError):
    """An interrupted conversion has left its temporary file, which belongs to the user."""


class CwalEntry(NamedTuple):
    """One entry: its offset in the file, and its data."""

    offset: int
    data: Buffer


@dataclass(slots=True)
class CwalStop:
    """Where the reading ended, and why."""

    offset: int = 0
    reason: str = ""
    """Empty at the end of the file; otherwise what is wrong with the entry."""
    rest: int = 0
    """Bytes from there to the end of the file."""
    resumes: int | None = None
    """Offset of the next valid entry, if the damaged entry's length leads to one."""

    @property
    def damaged(self) -> bool:
        """Whether something is there that is neither an entry nor only zeros."""
        return bool(self.reason) and not self.blank

    @property
    def blank(self) -> bool:
        """Whether only zeros follow: the file grew, and they were not overwritten."""
        return self.reason == BLANK


BLANK: Final = "only zeros up to the end of the file"


def encode_entry(data: Buffer) -> tuple[bytes, Buffer, bytes]:
    """Return the length field, the data and the CRC field of an entry. Data of type `bytes` is not copied."""
    data = data if type(data) is bytes else as_stable("data", data)
    return _LENGTH.pack(len(data)), data, _CRC.pack(zlib.crc32(data))


def entry_size(length: int) -> int:
    """Return the size of an entry with `length` bytes of data."""
    return OVERHEAD_BYTES + length


def entry_at(view: memoryview, offset: int) -> memoryview | str:
    """Check the entry at `offset` in `view`. Return its data if it is valid, or else a text that says what is wrong."""
    left = len(view) - offset
    if left < OVERHEAD_BYTES:
        return f"truncated: {left} bytes remain, but the shortest entry has {OVERHEAD_BYTES}"
    (length,) = _LENGTH.unpack_from(view, offset)
    if length > left - OVERHEAD_BYTES:
        return f"length {length} exceeds the {left} bytes that remain"
    start = offset + _LENGTH.size
    data = view[start : start + length]
    (stored,) = _CRC.unpack_from(view, start + length)
    computed = zlib.crc32(data)
    if stored != computed:
        return f"CRC mismatch (stored {stored:08x}, computed {computed:08x})"
    return data


def read_entries(
    file: ReadFile, stop: CwalStop, *, start: int = 0, empties: Empties = "entries"
) -> Iterator[CwalEntry]:
    """Yield the entries of a file from the offset `start` on, up to the first invalid one.

    At the end, this fills in `stop` with where and why the reading ended, and where valid entries resume.
    `empties` says whether an entry without data is valid or counts as damage. In both cases, the reading ends where
    only zeros remain.

    The file is read in chunks of 4 MiB, or of one entry if that is larger. The data of each entry is a view that
    keeps its chunk in memory.
    """
    size = file.size()
    offset = start
    chunk = memoryview(b"")
    chunk_offset = 0
    while offset < size:
        # Read a new chunk, unless this one holds the shortest possible entry or the rest of the file.
        if min(offset + OVERHEAD_BYTES, size) > chunk_offset + len(chunk):
            chunk = memoryview(file.pread(CHUNK_BYTES, offset))
            chunk_offset = offset
        buffered = chunk_offset + len(chunk) - offset
        if buffered >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(chunk, offset - chunk_offset)
            needed = entry_size(length)
            fits_file = offset + needed <= size  # a damaged length must not cause a huge read
            # The entry continues beyond the chunk, so read a new chunk that holds all of it.
            if fits_file and needed > buffered:
                chunk = memoryview(file.pread(max(CHUNK_BYTES, needed), offset))
                chunk_offset = offset
            # Twelve zero bytes would pass as an empty entry. If only zeros follow, they are unwritten space instead.
            if length == 0 and _is_blank(file, offset, size):
                _end(stop, offset, size, BLANK)
                return
        found = entry_at(chunk, offset - chunk_offset)
        # `found` is the entry's data or an error text, so it is false only for an empty entry.
        if not found and empties == "damage":
            found = "unexpected empty entry: the file has a hole, or a length is damaged"
        if isinstance(found, str):
            _end(stop, offset, size, BLANK if _is_blank(file, offset, size) else found)
            stop.resumes = _next_valid(file, offset, size)
            return
        yield CwalEntry(offset, found)
        offset += entry_size(len(found))
    _end(stop, offset, size, "")


def _end(stop: CwalStop, offset: int, size: int, reason: str) -> None:
    """Record in `stop` that the reading of a file of `size` bytes has ended at `offset`."""
    stop.offset = offset
    stop.reason = reason
    stop.rest = max(0, size - offset)
    stop.resumes = None


def _is_blank(file: ReadFile, offset: int, size: int) -> bool:
    """Tell whether a file has only zeros from `offset` on. Usually one read is enough."""
    while offset < size:
        piece = bytes(file.pread(min(CHUNK_BYTES, size - offset), offset))
        if not piece:
            return True  # the file has become shorter
        if piece.count(0) != len(piece):
            return False
        offset += len(piece)
    return True


def _next_valid(file: ReadFile, offset: int, size: int) -> int | None:
    """Return the offset of the entry after the damaged one at `offset`, if it is valid and not empty; else None.

    This trusts the length field of the damaged entry, and does not search any further.
    """
    length_field = file.pread(_LENGTH.size, offset)
    if len(length_field) < _LENGTH.size:
        return None
    (damaged_length,) = _LENGTH.unpack(length_field)
    next_offset = offset + entry_size(damaged_length)
    if next_offset + OVERHEAD_BYTES > size:
        return None
    (length,) = _LENGTH.unpack(file.pread(_LENGTH.size, next_offset))
    if next_offset + entry_size(length) > size or not length:
        return None
    found = entry_at(memoryview(file.pread(entry_size(length), next_offset)), 0)
    return None if isinstance(found, str) else next_offset
