"""Finds the newest frames of a log, and follows new ones while a node writes them.

A frame that is only partly written fails its checks. So it is read again until it is complete. If the segment
is released meanwhile, the reader continues at the oldest segment that is left.

A *frame* is one stored record, and a `Sight` describes a frame or a damaged place. A segment is *released* when
compaction has made it unnecessary. The log may then recycle its file for a later segment, so a file can hold stale
frames of an earlier use.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing

from wal.filesystem import ReadFilesystem
from wal.reader import Stop, read_frames
from wal.recovery import segment_numbers
from wal.segment import number_of_position, offset_of_position, position_at, segment_name
from wal.tools.survey import Sight, Snapshot, walk


def newest(
    fs: ReadFilesystem, directory: str, count: int, is_wanted: Callable[[Sight], bool] | None = None
) -> list[Sight]:
    """Return the newest `count` frames or damaged places of a log that `is_wanted` accepts, oldest first.

    `Sight.frame` is None in the results, because it would keep the frames' data in memory. Raises OtherFormatError,
    OSError.
    """
    snapshot = fs if isinstance(fs, Snapshot) else Snapshot(fs, directory)
    numbers = segment_numbers(snapshot, directory)
    # Frames can be read only forwards. So read the last 1, 2, 4, … segments, until there are enough.
    segment_count = 1
    while numbers:
        first = numbers[-min(segment_count, len(numbers))]
        wanted = filter(is_wanted, walk(snapshot, directory, position_at(first, 0)))
        sights = deque((sight._replace(frame=None) for sight in wanted), maxlen=count)
        if len(sights) == count or segment_count >= len(numbers):
            return list(sights)
        segment_count *= 2
    return []


class Follower:
    """Follows one log, from a known frame or from its oldest one."""

    def __init__(self, fs: ReadFilesystem, directory: str, behind: Sight | None) -> None:
        """Start after the frame `behind`, or at the oldest frame."""
        self.gaps = 0
        """How often segments were released before they were read."""
        self._fs = fs
        self._directory = directory
        self._number = 0
        """The number of the segment that is being read; 0 before the reading has begun."""
        self._offset = 0
        """The offset in that segment at which the next read begins."""
        self._uid: int | None = None
        """The id in all frames of that segment, which tells them from stale ones; None until a frame was read."""
        self._seen = -1
        """Position of the newest frame that the caller has. The next read begins at that frame, but skips it."""
        if behind is not None:
            self._number = number_of_position(behind.position)
            self._offset = offset_of_position(behind.position)
            self._seen = behind.position

    def added(self) -> Iterator[Sight]:
        """Yield the frames that were completed since the last call. Raises OtherFormatError, OSError."""
        while True:
            numbers = segment_numbers(self._fs, self._directory)
            if not numbers:
                return
            # Jump to the oldest segment if ours was released, or if this is the first call.
            if self._number < numbers[0]:
                if self._number > 0:  # else the reading has not begun
                    self.gaps += 1
                self._enter(numbers[0])
            yield from self._segment()
            if not self._begun(self._number + 1):
                return
            # The next segment exists, so this one is final. Read it once more, because the writer may have added
            # frames after the read above.
            yield from self._segment()
            self._enter(self._number + 1)

    def _enter(self, number: int) -> None:
        """Move the reading position to the start of segment `number`, whose uid is not known yet."""
        self._number = number
        self._offset = 0
        self._uid = None

    def _segment(self) -> Iterator[Sight]:
        """Yield the frames of the current segment that were not returned yet."""
        path = f"{self._directory}/{segment_name(self._number)}"
        try:
            file = self._fs.open_read(path)
        except FileNotFoundError:
            return
        with closing(file):
            # Before reading from the start, make sure that the file does not still hold an earlier segment.
            if not self._offset and not self._begun(self._number):
                return
            # The reading resumes at the last frame that was read, so `_seen` keeps it from being yielded twice.
            frames = read_frames(file, self._number, Stop(), start=self._offset, uid=self._uid)
            for frame in frames:
                self._offset = offset_of_position(frame.position)
                self._uid = frame.uid
                if frame.position > self._seen:
                    self._seen = frame.position
                    yield Sight.of(frame)

    def _begun(self, number: int) -> bool:
        """Tell whether the log has begun to write segment `number`.

        It has if the file exists, and its first frame is the checkpoint of that segment. A recycled file still
        begins with the checkpoint of an older one.
        """
        try:
            file = self._fs.open_read(f"{self._directory}/{segment_name(number)}")
        except FileNotFoundError:
            return False
        with closing(file):
            frame = next(read_frames(file, number, Stop()), None)
        return frame is not None and frame.begins_segment(number)
