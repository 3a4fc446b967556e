"""Reads the frames of one segment: from its start, or all valid ones that it has.

The functions here only report where the valid frames stop. `wal.recovery` decides whether that is corruption.

A segment is one file of the log, and a frame is a stored record (`wal.frame`). Files are reused, so each use has a
random uid that all its frames carry. A frame with another uid is left from an earlier use.
"""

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
_UID_BYTES: Final = 8
"""A frame begins with the uid of its segment."""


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
    """Where the reading of a segment ended, and why. `read_frames` fills it in."""

    offset: int = 0
    cause: FrameError | None = None
    """None at the end of the file."""
    ours: bool = False
    """Whether the bytes there begin like a frame of the present use of the file."""

    @property
    def reason(self) -> str:
        """The reason why the reading ended, as text for an error."""
        return str(self.cause) if self.cause else "end of file"


@dataclass(slots=True)
class Rest:
    """Whether all bytes that a scan has seen are zero. `scan_frames` fills it in."""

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
    """Yield the consecutive valid frames of segment `number`, from offset `start` on.

    At the first invalid frame or the end of the file, this stores in `stop` where and why it ended. A valid frame
    has correct CRCs, length and padding, the uid of the frame before it, and the next sequence number. If `uid` is
    given, the first frame must have it too. Raises OtherFormatError at a record of another format version.
    """
    size = file.size()
    segment_start = position_at(number, 0)
    stop.offset = start
    stop.cause = None
    stop.ours = False
    chunk = memoryview(b"")
    chunk_start = 0
    offset = start
    expected_sequence: int | None = None
    # The length of the last frame with its padding. Before the first frame, it is the alignment of frames.
    padded = 8
    crc = checksum.function()
    while offset + FRAME_BYTES_MIN <= size:
        # The file is read in chunks. Fetch the next one if this frame's headers are not wholly in the current one.
        if offset + FRAME_BYTES_MIN > chunk_start + len(chunk):
            # Read a multiple of the last frame's length, so that frames of equal length are not split.
            wanted = max(chunk_bytes // padded * padded, FRAME_BYTES_MIN)
            chunk = memoryview(file.pread(wanted, offset))
            chunk_start = offset
            if len(chunk) < FRAME_BYTES_MIN:
                break  # the writer has released and shortened the file
        at = offset - chunk_start
        try:
            frame_uid, sequence, durable, length, body_crc, fields = decode_head(chunk, at, crc)
            _, _, _, _, _, body_bytes = fields
            padded = (length + 7) & ~7  # `frame_size` without a call
            if length != FRAME_BYTES_MIN + body_bytes or offset + padded > size:
                raise FrameError(f"invalid frame length {length}")
            if uid is not None and frame_uid != uid:
                raise FrameError("an old frame from an earlier use of this file")
            if expected_sequence is not None and sequence != expected_sequence:
                raise FrameError(f"sequence number {sequence}, expected {expected_sequence}")
            if at + padded > len(chunk):  # the chunk ends inside this frame, so read it again
                chunk = memoryview(file.pread(max(chunk_bytes // padded, 1) * padded, offset))
                chunk_start = offset
                at = 0
            body = chunk[at + FRAME_BYTES_MIN : at + length]
            computed = crc(body, 0)
            if computed != body_crc:
                raise FrameError("body CRC mismatch", body_crc, computed)
            if padded != length and any(chunk[at + length : at + padded]):
                raise FrameError("padding is not zero")
        except FrameError as error:
            stop.cause = error.with_traceback(None)  # the traceback would keep the chunk in memory
            # If the invalid bytes begin with this segment's uid, they are a damaged frame, and not old data.
            stop.ours = int.from_bytes(chunk[at : at + _UID_BYTES], "little") == uid
            break
        uid = frame_uid
        expected_sequence = sequence + 1
        head = chunk[at : at + FRAME_BYTES_MIN]
        position = segment_start + offset
        # This takes half as long as `Frame(…)`.
        yield tuple.__new__(Frame, (position, uid, sequence, durable, fields, head, body))
        offset += padded
        stop.offset = offset


def scan_frames(
    file: ReadFile, start: int, rest: Rest | None = None
) -> Iterator[tuple[int, FramePrefix]]:
    """Search a file from `start` on, and yield (offset, prefix) of every frame whose frame CRC is valid.

    Unlike `read_frames`, this continues past damage: it looks for the magic number of frames that begin at multiples
    of 8. It also yields records of a newer format. If `rest` is given, `rest.blank` says at the end whether all
    scanned bytes were zero.
    """
    size = file.size()
    offset = start
    while True:
        chunk = file.pread(CHUNK_BYTES, offset)
        if rest is not None and rest.blank:
            rest.blank = chunk.count(0) == len(chunk)
        # The magic number begins the record header, which follows the frame's prefix of 32 bytes.
        magic_at = chunk.find(_MAGIC_BYTES, PREFIX_BYTES)
        while magic_at >= 0:
            begin = magic_at - PREFIX_BYTES
            is_aligned = (offset + begin) % 8 == 0
            if is_aligned and begin + FRAME_BYTES_MIN <= len(chunk):
                prefix = _prefix_or_none(memoryview(chunk)[begin : begin + FRAME_BYTES_MIN])
                if prefix is not None:
                    yield offset + begin, prefix
            magic_at = chunk.find(_MAGIC_BYTES, magic_at + 1)
        # The chunk may end inside the 96 bytes of a frame's headers. So the next chunk overlaps this one:
        # it starts at the first multiple of 8 in the last 95 bytes.
        step = (len(chunk) - FRAME_BYTES_MIN + 8) & ~7
        if step <= 0 or offset + len(chunk) >= size:
            return
        offset += step


def _prefix_or_none(head: memoryview) -> FramePrefix | None:
    """Return the prefix of a frame; None if its CRC does not match."""
    try:
        return decode_prefix(head)
    except FrameError:
        return None
