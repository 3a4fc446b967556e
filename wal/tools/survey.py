"""Reads a log that may be damaged, foreign, or in use. Changes nothing.

`Snapshot` gives a consistent view of a log that a node is writing. Older segments never change, and neither do
the valid frames at the start of the newest one. The pages after those are read once, the last page first. Everything
that a page refers to was written before it, so it is in the pages before, which are read later. So an unfinished
frame never looks like a damaged one.

`walk` lists all frames, also those after damage. `recovered` checks the log as opening it would.

A *frame* is one stored record, and a *position* is a segment number and an offset in one integer. The log
*releases* a segment after compaction, and may recycle its file. So a file can hold stale frames of an *earlier
use*. Each use has its own *uid*, which is in the prefix of all its frames. The prefix also says up to which
position the log was durable when the frame was written.
"""

import errno
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final, NamedTuple, override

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
        self._file = file
        self._end = end

    def pread(self, length: int, offset: int) -> bytes:
        """Read a range of the segment: bytes before `_end.start` from the file, and later ones from the saved pages."""
        saved_from = self._end.start
        stop = min(offset + length, self._end.size)
        from_file = b""
        if offset < saved_from:
            from_file = self._file.pread(min(stop, saved_from) - offset, offset)
            if offset + len(from_file) < saved_from:
                return from_file  # the read ends earlier, or the file was released and shortened
        return from_file + self._read_saved(max(offset, saved_from), stop)

    def _read_saved(self, start: int, stop: int) -> bytes:
        """Return the bytes from offset `start` to `stop` out of the saved pages. A page that is missing holds zeros."""
        if stop <= start:
            return b""
        first_page_at = start - start % _PAGE_BYTES
        page_offsets = range(first_page_at, stop, _PAGE_BYTES)
        pages = b"".join(self._end.pages.get(offset, _BLANK) for offset in page_offsets)
        return pages[start - first_page_at : stop - first_page_at]

    def close(self) -> None:
        """See `ReadFile.close`."""
        self._file.close()

    def size(self) -> int:
        """See `ReadFile.size`."""
        return self._end.size


class Snapshot:
    """A `ReadFilesystem` over one log directory as it was at one moment.

    Memory: what follows the valid frames of the newest segment, which is little unless they end at damage.
    A segment may be released meanwhile: FileNotFoundError.
    """

    def __init__(self, fs: ReadFilesystem, directory: str) -> None:
        """Save what a running log may change: `BOOKMARK` and `SEALED`, the file names, and the newest segment's end.

        They are read in this order, so that the first two never refer to data that the snapshot lacks.
        """
        self._fs = fs
        self._directory = directory
        self._contents: dict[str, bytes] = {}
        """The saved content of `BOOKMARK` and `SEALED`, by path."""
        for name in _NOTES:
            if fs.exists(path := f"{directory}/{name}"):
                with closing(fs.open_read(path)) as file:
                    self._contents[path] = file.pread(_PAGE_BYTES, 0)
        # List those two files only if they were saved above, even if one has appeared or vanished since.
        self._names = [name for name in fs.listdir(directory) if name not in _NOTES]
        self._names += [name for name in _NOTES if f"{directory}/{name}" in self._contents]
        self._ends: dict[str, _End] = {}
        """The saved end of the newest segment, by its path. Empty if the log has no segment."""
        numbers = segment_numbers(self, directory)
        if numbers:
            newest = f"{directory}/{segment_name(numbers[-1])}"
            with closing(fs.open_read(newest)) as file:
                self._ends[newest] = _read_end(file, numbers[-1])

    def open_read(self, path: str) -> ReadFile:
        """Open a file as it was at the snapshot. The parts that the constructor has saved come from memory."""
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
    """Save the part of the newest segment that a writer may still change: the pages after its valid frames.

    `number` is the segment's number. If the file does not begin with that segment's valid checkpoint, all its pages
    are saved. Pages of zeros are left out to save memory.
    """
    stop = Stop()
    size = file.size()
    start = 0
    limit = size
    with suppress(FrameError, OtherFormatError):  # the reader of the snapshot reports them
        first = next(read_frames(file, number, stop), None)
        if first is not None and first.begins_segment(number):
            # Find the end of the valid frames. Skip the durable part, which cannot change.
            durable = _durable_offset(file, number, first.uid)
            for _ in read_frames(file, number, stop, start=durable, uid=first.uid):
                pass  # this only advances `stop`
            start = stop.offset - stop.offset % _PAGE_BYTES
            # A recycled file is full of stale frames. Save only up to the last frame of the present use.
            if decode_checkpoint(first.body).recycled:
                frame_ends = (
                    offset + prefix.frame_len
                    for offset, prefix in scan_frames(file, stop.offset)
                    if prefix.segment_uid == first.uid
                )
                # Add room for one more header, because the writer may have begun the next frame.
                limit = min(size, max(frame_ends, default=stop.offset) + FRAME_BYTES_MIN)
    # Read the last page first. Otherwise we could save an unfinished frame, and then a later frame
    # which says that the unfinished one is durable. That would look like damage.
    pages = {}
    for offset in reversed(range(start, limit, _PAGE_BYTES)):
        page = file.pread(_PAGE_BYTES, offset).ljust(_PAGE_BYTES, b"\0")
        if page != _BLANK:
            pages[offset] = page
    return _End(start, size, pages)


def _durable_offset(file: ReadFile, number: int, uid: int) -> int:
    """Return an offset up to which segment `number` is known to be durable, and so cannot change; 0 if unknown.

    The offset comes from the last readable frame prefix in the file. Every frame begins with the segment's `uid`,
    so this searches the file backwards for those bytes.
    """
    uid_bytes = uid.to_bytes(8, "little")
    for chunk_offset in reversed(range(0, file.size(), CHUNK_BYTES)):
        chunk = file.pread(CHUNK_BYTES, chunk_offset)
        place = chunk.rfind(uid_bytes)
        while place >= 0:
            with suppress(FrameError):  # an unfinished frame, or the same bytes in a value
                prefix = decode_prefix(chunk[place : place + FRAME_BYTES_MIN])
                durable = prefix.durable_pos - position_at(number, 0)
                # The durable position may lie in an earlier segment, which makes `durable` negative.
                # The result must also not lie beyond this frame's own offset.
                return max(0, min(durable, chunk_offset + place))
            place = chunk.rfind(uid_bytes, 0, place)
    return 0


@dataclass(slots=True)
class _Sample(GroupLog):
    """A `GroupLog` that saves memory by forgetting most batches, for `recover_sparsely`.

    It keeps only the batches without a body, and those that contain one of the sorted indexes in `kept`.
    """

    kept: Sequence[int] = ()
    named: set[int] = field(default_factory=set)
    """Gets the indexes that truncations, releases and copies name. Recovery looks up no other batch."""

    @override
    def place(self, ref: BatchRef) -> None:
        """Remember a batch only if it has no body, or contains one of the `kept` indexes."""
        # Find the first kept index that is not before the batch.
        at = bisect_left(self.kept, ref.base_index)
        has_kept_index = at < len(self.kept) and self.kept[at] <= ref.last_index
        if not ref.size or has_kept_index:
            GroupLog.place(self, ref)

    @override
    def _move(self, ref: BatchRef) -> None:
        """Handle the copy of a batch, in either pass of `recover_sparsely`.

        The first pass has forgotten the original, so it only notes the index. The second keeps the original, and
        checks the copy against it.
        """
        self.named.add(ref.base_index)
        # `kept` is empty in the first pass.
        if self.kept:
            GroupLog._move(self, ref)

    @override
    def _truncate(self, index: int) -> None:
        self.named.add(index)
        GroupLog._truncate(self, index)

    @override
    def _release(self, index: int, term: int) -> None:
        self.named.add(index)
        GroupLog._release(self, index, term)


def recover_sparsely(fs: ReadFilesystem, directory: str) -> Recovered:
    """Check a log as `recover` does, but with little memory. The result lacks most of `GroupLog.batches`.

    The first pass forgets the batches, and collects in `named` the indexes that truncations, releases and copies
    refer to. If there are any, a second pass keeps the batches with these indexes, so that it can check those
    records.
    """
    named: set[int] = set()
    try:
        found = recover(fs, directory, make_group=lambda: _Sample(named=named))
        if not named:
            return found
    except CorruptLogError:
        if not named:  # else the error may only mean that a named batch was not kept
            raise
    kept = sorted(named)
    return recover(fs, directory, make_group=lambda: _Sample(kept=kept))


def recovered(
    fs: ReadFilesystem,
    directory: str,
    read: Callable[[ReadFilesystem, str], Recovered] = recover,
) -> Recovered:
    """Run the checks of recovery (`read`) on a snapshot of a log that may be in use, and return the log's state.

    A running writer can cause a passing error, so this tries again with a new snapshot. The same error twice in a
    row is real, and is raised. If the attempts run out, this raises OSError (EBUSY).
    """
    previous_error: CorruptLogError | FileNotFoundError | None = None
    # Allow one more attempt for each segment, because the release of each can make one attempt fail.
    for _ in range(_ATTEMPTS_MAX + len(segment_numbers(fs, directory))):
        try:
            return read(Snapshot(fs, directory), directory)
        except (CorruptLogError, FileNotFoundError) as error:
            if previous_error is not None and str(error) == str(previous_error):
                raise
            previous_error = error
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
    """Yield a `Sight` for each frame and each damaged place of a log, from the position `start` on.

    After damage, the listing continues with the next readable frame. Stale frames in a recycled file are left out.
    `sealed_end` is the position at which the log was stopped cleanly, or 0; it proves that damage before it is not
    a torn write. With `seeks`, the frames before `start` are not even read, so `start` must be the position of a
    valid frame. Raises OtherFormatError, OSError.
    """
    first_number = number_of_position(start)
    numbers = [number for number in segment_numbers(fs, directory) if number >= first_number]
    for place, number in enumerate(numbers):
        # A log begins a segment only after the previous one is durable.
        is_newest = place == len(numbers) - 1
        durable_end = sealed_end if is_newest else position_at(numbers[place + 1], 0)
        try:
            file = fs.open_read(f"{directory}/{segment_name(number)}")
        except FileNotFoundError:
            continue  # released meanwhile
        with closing(file):
            offset = max(0, start - position_at(number, 0)) if seeks else 0
            for sight in _walk_file(file, number, durable_end, offset):
                if sight.position >= start:
                    yield sight


def walk_segment(
    fs: ReadFilesystem, directory: str, start: int, sealed_end: int = 0
) -> Iterator[Sight]:
    """Like `walk`, but stop at the end of the segment that contains `start`.

    `start` must be the position of a valid frame, or the beginning of a segment.
    """
    end = position_at(number_of_position(start) + 1, 0)
    sights = walk(fs, directory, start, sealed_end, seeks=True)
    return takewhile(lambda sight: sight.position < end, sights)


def _walk_file(file: ReadFile, number: int, durable_end: int, start: int) -> Iterator[Sight]:
    """Yield the frames and the damaged places of segment `number`, from the offset `start` on.

    Each round reads valid frames until one fails, reports that place, and continues at the next frame. Damage is
    `proved` if the data there had been durable: it lies before the position `durable_end`, or a later frame says
    so.
    """
    uid = _own_uid(file, number)
    if uid is None:
        return
    offset = start
    while True:
        stop = Stop()
        yield from map(Sight.of, read_frames(file, number, stop, start=offset, uid=uid))
        # Look for frames of this segment after the place at which the reading has stopped.
        later_offsets = []
        proved_end = durable_end
        for later_offset, prefix in scan_frames(file, stop.offset + 8):  # frames are 8-byte aligned
            if prefix.segment_uid == uid:
                later_offsets.append(later_offset)
                proved_end = max(proved_end, prefix.durable_pos)
        # `stop.ours` means that the invalid bytes at least begin like a frame of this segment.
        if stop.cause is None or not (later_offsets or stop.ours):
            return  # a clean end, or only the data of an earlier use of the file
        position = position_at(number, stop.offset)
        header, sequence = _header_at(file, stop.offset)
        yield Sight(position, header, sequence, stop.cause, proved=proved_end > position)
        if not later_offsets:
            return
        offset = later_offsets[0]
        if header is not None:  # the scan misses the next frame if that one is damaged too
            offset = min(offset, stop.offset + frame_size(header.payload_len))


def _own_uid(file: ReadFile, number: int) -> int | None:
    """Return the uid of segment `number`; None if its file has no frame of that segment yet.

    Normally the first frame, a checkpoint, gives the uid. If that frame is damaged or stale, another frame can. A
    frame of this segment has a durable position in this segment or the previous one, whereas a stale frame has a
    much older one.
    """
    frame = next(read_frames(file, number, Stop()), None)
    if frame is not None and frame.begins_segment(number):
        return frame.uid
    for _, prefix in scan_frames(file, 0):
        if number_of_position(prefix.durable_pos) in (number - 1, number):
            return prefix.segment_uid
    return None


def _header_at(file: ReadFile, offset: int) -> tuple[RecordHeader | None, int | None]:
    """Return the record header and the sequence number of the damaged frame at `offset`.

    They are readable if only the frame's body is damaged. Otherwise both results are None.
    """
    head = file.pread(FRAME_BYTES_MIN, offset)
    try:
        prefix = decode_prefix(head)
        return RecordHeader.unpack(head[PREFIX_BYTES:]), prefix.sequence
    except FrameError:
        return None, None
