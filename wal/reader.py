"""Reads the frames of one segment: from its start, or all valid ones that it has.

The functions here do not judge. `wal.recovery` decides what it means where `read_frames` stops.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple

from wal import checksum
from wal.errors import FrameError
from wal.filesystem import ReadFile
from wal.frame import (
    FRAME_BYTES_MIN,
    MAGIC,
    PREFIX_BYTES,
    Fields,
    FramePrefix,
    Kind,
    RecordHeader,
    decode_head,
    decode_prefix,
    header_of_head,
)
from wal.segment import position_at

CHUNK_BYTES: Final = 1 << 20
"""Fits the CPU's caches. Much larger chunks use fresh memory each time, and its page faults take as long
as the reading."""
_MAGIC_BYTES: Final = Struct("<I").pack(MAGIC)


class Frame(NamedTuple):
    """One valid frame that was read. `position` is its start. It keeps its chunk in memory."""

    position: int
    uid: int
    sequence: int
    durable_pos: int
    fields: Fields
    head: memoryview
    """Prefix and record header, 96 bytes."""
    body: memoryview

    @property
    def header(self) -> RecordHeader:
        """The complete record header."""
        return header_of_head(self.head)

    def begins_segment(self, number: int) -> bool:
        """Tell whether this is the checkpoint of a segment, and not that of an earlier use of its file."""
        kind, _, _, _, segment, _ = self.fields
        return kind == Kind.CHECKPOINT and segment == number

    @property
    def prefix(self) -> FramePrefix:
        """The frame prefix."""
        return decode_prefix(self.head)


@dataclass(slots=True)
class Stop:
    """Where the reading of a segment ended, and why. Complete when it has ended."""

    offset: int = 0
    cause: FrameError | None = None
    """None at the end of the file."""
    ours: bool = False
    """Whether the bytes there begin like a frame of the present use of the file."""

    @property
    def reason(self) -> str:
        """Why, as a text."""
        return str(self.cause) if self.cause else "end of file"


@dataclass(slots=True)
class Rest:
    """The result of a scan, complete when it has ended: whether any byte was not zero."""

    blank: bool = True


def read_frames(
    file: ReadFile,
    number: int,
    stop: Stop,
    *,
    start: int = 0,
    uid: int | None = None,
    chunk_bytes: int = CHUNK_BYTES,
) -> Iterator[Frame]:
    """Yield the valid frames of segment `number` from `start`. `stop` says where and why it ended.

    This checks CRCs, lengths, padding, and uid and sequence within the segment; the first frame's uid
    only if `uid` is given. Raises OtherFormatError at a record of another format.
    """
    size = file.size()
    chunk, base = memoryview(b""), 0
    offset, first = start, position_at(number, 0)
    stop.offset, stop.cause, stop.ours = start, None, False
    sequence: int | None = None
    room = 8
    crc = checksum.function()
    while offset + FRAME_BYTES_MIN <= size:
        if offset + FRAME_BYTES_MIN > base + len(chunk):
            # These are whole frames if they are as long as the last one. A frame at the end of the chunk
            # is read again.
            wanted = max(chunk_bytes // room * room, FRAME_BYTES_MIN)
            chunk, base = memoryview(file.pread(wanted, offset)), offset
            if len(chunk) < FRAME_BYTES_MIN:
                break  # the writer has released and shortened the file
        place = offset - base
        try:
            own, number_of, durable, length, payload_crc, fields = decode_head(chunk, place, crc)
            _, _, _, _, _, body_bytes = fields
            room = (length + 7) & ~7  # `frame_size` without a call
            if length != FRAME_BYTES_MIN + body_bytes or offset + room > size:
                raise FrameError(f"invalid frame length {length}")
            if uid is not None and own != uid:
                raise FrameError("an old frame from an earlier use of this file")
            if sequence is not None and number_of != sequence:
                raise FrameError(f"sequence number {number_of}, expected {sequence}")
            if place + room > len(chunk):
                wanted = max(chunk_bytes // room, 1) * room
                chunk = memoryview(file.pread(wanted, offset))
                base, place = offset, 0
            body = chunk[place + FRAME_BYTES_MIN : place + length]
            computed = crc(body, 0)
            if computed != payload_crc:
                raise FrameError("body CRC mismatch", payload_crc, computed)
            if room != length and any(chunk[place + length : place + room]):
                raise FrameError("padding is not zero")
        except FrameError as error:
            stop.cause = error.with_traceback(None)  # a cycle through it would keep the chunk
            stop.ours = int.from_bytes(chunk[place : place + 8], "little") == uid
            break
        uid, sequence = own, number_of + 1
        head = chunk[place : place + FRAME_BYTES_MIN]
        # This takes half as long as `Frame(…)`.
        yield tuple.__new__(Frame, (first + offset, own, number_of, durable, fields, head, body))
        offset += room
        stop.offset = offset


def scan_frames(
    file: ReadFile, start: int, rest: Rest | None = None
) -> Iterator[tuple[int, FramePrefix]]:
    """Yield (offset, prefix) of every frame from `start` on with a valid frame CRC.

    Frames are found by their magic number, at multiples of 8, whatever is between them. Records of a
    newer format count. When the scan has ended, `rest` describes the bytes.
    """
    size = file.size()
    offset = start
    while True:
        chunk = file.pread(CHUNK_BYTES, offset)
        if rest is not None and rest.blank:
            rest.blank = chunk.count(0) == len(chunk)
        place = chunk.find(_MAGIC_BYTES, PREFIX_BYTES)
        while place >= 0:
            begin = place - PREFIX_BYTES
            if (offset + begin) % 8 == 0 and begin + FRAME_BYTES_MIN <= len(chunk):
                prefix = _prefix_or_none(memoryview(chunk)[begin : begin + FRAME_BYTES_MIN])
                if prefix is not None:
                    yield offset + begin, prefix
            place = chunk.find(_MAGIC_BYTES, place + 1)
        # A head that the chunk splits begins in its last 95 bytes, so start there, aligned.
        step = (len(chunk) - FRAME_BYTES_MIN + 8) & ~7
        if step <= 0 or offset + len(chunk) >= size:
            return
        offset += step


def _prefix_or_none(head: memoryview) -> FramePrefix | None:
    try:
        return decode_prefix(head)
    except FrameError:
        return None
