"""Reads a log that may be damaged, foreign, or in use. Changes nothing.

`Snapshot` gives a consistent view of a log that a node is writing. Older segments never change, and neither do
the valid frames at the start of the newest one. The pages after those are read once, the last page first. Everything
that a page refers to was written before it, so it is in the pages before, which are read later. So an unfinished
frame never looks like a damaged one.

`walk` lists all frames, also behind damage. `recovered` judges the log as an open would.
"""

from __future__ import annotations

import errno
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final, NamedTuple

from wal.bookmark import BOOKMARK_NAME
from wal.errors import CorruptLogError, FrameError, OtherFormatError
from wal.filesystem import ReadFile, ReadFilesystem
from wal.frame import (
    FRAME_BYTES_MIN,
    PREFIX_BYTES,
    RecordHeader,
    decode_prefix,
    frame_size,
    header_of_head,
)
from wal.group_log import BatchRef, GroupLog
from wal.reader import CHUNK_BYTES, Frame, Stop, read_frames, scan_frames
from wal.recovery import Recovered, recover, segment_numbers
from wal.segment import (
    SEALED_NAME,
    decode_checkpoint,
    number_of_position,
    position_at,
    segment_name,
)

_PAGE_BYTES: Final = 4096
_BLANK: Final = bytes(_PAGE_BYTES)
_NOTES: Final = (BOOKMARK_NAME, SEALED_NAME)
_ATTEMPTS_MAX: Final = 5
"""While a log is read, it may begin and release segments. Then the reading starts again. A log may release
all its segments in a row, and each can end one attempt. So each segment adds one to this number."""


class _Content:
    """A `ReadFile` over bytes in memory."""

    def __init__(self, content: bytes) -> None:
        self._content = content

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        return self._content[offset : offset + length]

    def size(self) -> int:
        """See `ReadFile.size`."""
        return len(self._content)

    def close(self) -> None:
        """See `ReadFile.close`."""


class _End(NamedTuple):
    """The newest segment from the offset `start` on, as it was: its pages by offset, without the blank ones."""

    start: int
    size: int
    pages: dict[int, bytes]


class _Newest:
    """A `ReadFile` over the newest segment, whose end comes from memory."""

    def __init__(self, file: ReadFile, end: _End) -> None:
        self._file, self._end, self.close = file, end, file.close

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        start, size, pages = self._end
        stop = min(offset + length, size)
        stored = self._file.pread(min(stop, start) - offset, offset) if offset < start else b""
        if stop <= start or len(stored) < start - offset:  # the file was released and shortened
            return stored
        skipped = max(offset, start) % _PAGE_BYTES
        offsets = range(max(offset, start) - skipped, stop, _PAGE_BYTES)
        rest = b"".join(pages.get(at, _BLANK) for at in offsets)
        return stored + rest[skipped : max(skipped, stop - offsets.start)]

    def size(self) -> int:
        """See `ReadFile.size`."""
        return self._end.size


class Snapshot:
    """A `ReadFilesystem` over one log directory as it was at one moment.

    Memory: what follows the valid frames of the newest segment, which is little unless they end at damage.
    A segment may be released meanwhile: FileNotFoundError.
    """

    def __init__(self, fs: ReadFilesystem, directory: str) -> None:
        """Take the snapshot: the notes of the log's end, then the names, then the newest segment."""
        self._fs = fs
        self._directory = directory
        self._contents: dict[str, bytes] = {}
        for name in _NOTES:
            if fs.exists(path := f"{directory}/{name}"):
                with closing(fs.open_read(path)) as file:
                    self._contents[path] = file.pread(_PAGE_BYTES, 0)
        self._names = [name for name in fs.listdir(directory) if name not in _NOTES]
        self._names += [name for name in _NOTES if f"{directory}/{name}" in self._contents]
        self._ends: dict[str, _End] = {}
        numbers = segment_numbers(self, directory)
        if numbers:
            newest = f"{directory}/{segment_name(numbers[-1])}"
            with closing(fs.open_read(newest)) as file:
                self._ends[newest] = _read_end(file, numbers[-1])

    def open_read(self, path: str) -> ReadFile:
        """See `ReadFilesystem.open_read`."""
        if path in self._contents:
            return _Content(self._contents[path])
        file = self._fs.open_read(path)
        return _Newest(file, self._ends[path]) if path in self._ends else file

    def exists(self, path: str) -> bool:
        """See `ReadFilesystem.exists`."""
        return path in self._contents if path.endswith(_NOTES) else self._fs.exists(path)

    def listdir(self, path: str) -> list[str]:
        """See `ReadFilesystem.listdir`. Only for the log's directory."""
        assert path == self._directory
        return list(self._names)


def _read_end(file: ReadFile, number: int) -> _End:
    stop, size = Stop(), file.size()
    start, limit = 0, size
    with suppress(FrameError, OtherFormatError):  # the reader of the snapshot reports them
        first = next(read_frames(file, number, stop), None)
        if first is not None and first.begins_segment(number):
            durable = _durable_offset(file, number, first.uid)
            for _ in read_frames(file, number, stop, start=durable, uid=first.uid):
                pass
            start = stop.offset - stop.offset % _PAGE_BYTES
            if decode_checkpoint(first.body).recycled:  # leave out the data of the earlier use
                later = scan_frames(file, stop.offset)
                ends = (at + x.frame_len for at, x in later if x.segment_uid == first.uid)
                limit = min(size, max(ends, default=stop.offset) + FRAME_BYTES_MIN)
    offsets = reversed(range(start, limit, _PAGE_BYTES))
    pages = ((at, file.pread(_PAGE_BYTES, at).ljust(_PAGE_BYTES, b"\0")) for at in offsets)
    return _End(start, size, {at: page for at, page in pages if page != _BLANK})


def _durable_offset(file: ReadFile, number: int, uid: int) -> int:
    """Return how far a segment is durable according to one of its last frames. That part never changes."""
    for offset in reversed(range(0, file.size(), CHUNK_BYTES)):
        chunk = file.pread(CHUNK_BYTES, offset)
        place = len(chunk)
        while (place := chunk.rfind(uid.to_bytes(8, "little"), 0, place)) >= 0:
            with suppress(FrameError):
                durable = decode_prefix(chunk[place : place + FRAME_BYTES_MIN]).durable_pos
                return max(0, min(durable - position_at(number, 0), offset + place))
    return 0


@dataclass(slots=True)
class _Sample(GroupLog):
    """Keeps only the batches without a body, and those that contain one of the sorted indexes `kept`."""

    kept: Sequence[int] = ()
    named: set[int] = field(default_factory=set)
    """Gets the indexes that truncations, releases and copies name. Recovery looks up no other batch."""

    def place(self, ref: BatchRef) -> None:
        at = bisect_left(self.kept, ref.base_index)
        if not ref.size or (at < len(self.kept) and self.kept[at] <= ref.last_index):
            GroupLog.place(self, ref)

    def _move(self, ref: BatchRef) -> None:
        self.named.add(ref.base_index)
        if self.kept:
            GroupLog._move(self, ref)

    def _truncate(self, index: int) -> None:
        self.named.add(index)
        GroupLog._truncate(self, index)

    def _release(self, index: int, term: int) -> None:
        self.named.add(index)
        GroupLog._release(self, index, term)


def recover_sparsely(fs: ReadFilesystem, directory: str) -> Recovered:
    """Make every check of `recover`, without memory for each batch. `GroupLog.batches` lacks most of them.

    If records refer to earlier batches, it reads the log again and keeps just those.
    """
    named: set[int] = set()
    try:
        found = recover(fs, directory, make_group=lambda: _Sample(named=named))
        if not named:
            return found
    except CorruptLogError:
        if not named:
            raise
    kept = sorted(named)
    return recover(fs, directory, make_group=lambda: _Sample(kept=kept))


def recovered(
    fs: ReadFilesystem,
    directory: str,
    read: Callable[[ReadFilesystem, str], Recovered] = recover,
) -> Recovered:
    """Check a log as a start does, even if it is being written meanwhile.

    Apparent damage is checked again, because real damage stays. Raises what `recover` raises.
    """
    last: CorruptLogError | FileNotFoundError | None = None
    for _ in range(_ATTEMPTS_MAX + len(segment_numbers(fs, directory))):
        try:
            return read(Snapshot(fs, directory), directory)
        except (CorruptLogError, FileNotFoundError) as error:
            if last is not None and str(error) == str(last):
                raise
            last = error
    raise OSError(errno.EBUSY, "the log changes faster than it can be read; stop its node first")


class Sight(NamedTuple):
    """One frame, or one place where a frame should be. `header` is None if nothing is known about it."""

    position: int
    header: RecordHeader | None
    sequence: int | None
    damage: FrameError | None
    proved: bool
    """For damage: whether a later frame or a clean stop proves that durable data was there."""
    frame: Frame | None = None
    """A valid frame, with its body. It keeps its chunk of the file in memory."""

    @classmethod
    def of(cls, frame: Frame) -> Sight:
        """Return the sight of a valid frame."""
        fields = frame.position, header_of_head(frame.head), frame.sequence, None, False, frame
        return tuple.__new__(cls, fields)  # half the time of `cls(…)`

    @property
    def size(self) -> int | None:
        """Bytes in the segment, with padding."""
        return None if self.header is None else frame_size(self.header.payload_len)


def walk(
    fs: ReadFilesystem, directory: str, start: int = 0, sealed_end: int = 0, *, seeks: bool = False
) -> Iterator[Sight]:
    """List the frames of a log from position `start` on, with damaged places.

    After damage, the frames of the same use of the file continue. Frames of an earlier use of a recycled
    file are not listed. With `seeks`, `start` must be the position of a valid frame, and the frames before it are
    not read. Raises OtherFormatError, OSError.
    """
    numbers = [n for n in segment_numbers(fs, directory) if n >= number_of_position(start)]
    for place, number in enumerate(numbers):
        more = numbers[place + 1 :]
        proof = position_at(more[0], 0) if more else sealed_end
        try:
            file = fs.open_read(f"{directory}/{segment_name(number)}")
        except FileNotFoundError:
            continue  # released meanwhile
        with closing(file):
            offset = max(0, start - position_at(number, 0)) if seeks else 0
            for sight in _walk_file(file, number, proof, offset):
                if sight.position >= start:
                    yield sight


def walk_segment(
    fs: ReadFilesystem, directory: str, start: int, sealed_end: int = 0
) -> Iterator[Sight]:
    """`walk` from the beginning of a segment, or of a frame, to the end of that segment."""
    end = position_at(number_of_position(start) + 1, 0)
    sights = walk(fs, directory, start, sealed_end, seeks=True)
    return takewhile(lambda sight: sight.position < end, sights)


def _walk_file(file: ReadFile, number: int, proof: int, start: int) -> Iterator[Sight]:
    """List the frames of one segment. Everything before `proof` was durable."""
    uid = _own_uid(file, number)
    offset: int | None = start if uid is not None else None
    while offset is not None:
        stop = Stop()
        yield from map(Sight.of, read_frames(file, number, stop, start=offset, uid=uid))
        rest = [
            (later, prefix.durable_pos)
            for later, prefix in scan_frames(file, stop.offset + 8)
            if prefix.segment_uid == uid
        ]
        if stop.cause is None or not (rest or stop.ours):
            return
        position = position_at(number, stop.offset)
        durable = max([durable for _, durable in rest], default=0)
        header, sequence = _header_at(file, stop.offset)
        yield Sight(position, header, sequence, stop.cause, max(durable, proof) > position)
        offset = rest[0][0] if rest else None
        if offset is not None and header is not None:
            offset = min(offset, stop.offset + frame_size(header.payload_len))


def _own_uid(file: ReadFile, number: int) -> int | None:
    """Return the uid of the present use of the file; None if it has not begun.

    Without a checkpoint of its own, the frames tell it: those of this use were written when the previous
    segment was durable, those of an earlier use long before.
    """
    frame = next(read_frames(file, number, Stop()), None)
    if frame is not None and frame.begins_segment(number):
        return frame.uid
    for _, prefix in scan_frames(file, 0):
        if number_of_position(prefix.durable_pos) in (number - 1, number):
            return prefix.segment_uid
    return None


def _header_at(file: ReadFile, offset: int) -> tuple[RecordHeader | None, int | None]:
    """Return the valid parts of a damaged frame: header and sequence."""
    head = file.pread(FRAME_BYTES_MIN, offset)
    try:
        prefix = decode_prefix(head)
        return RecordHeader.unpack(head[PREFIX_BYTES:]), prefix.sequence
    except FrameError:
        return None, None
