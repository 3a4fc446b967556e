"""The frames of one segment that the WAL page lists. If the segment grows, only the new frames are read.

A `Sight` is one frame, or a damaged place, as read from the file. The sought entry is the one that the user
has asked to go to. Damage is "proved" if durable data is known to have been there, so that it is no torn tail.
An `Outline` decodes frames, and uses the evidence (what is known to be committed) to tell each frame's fate.
"""

from collections import deque
from collections.abc import Iterable
from itertools import chain, islice, takewhile
from typing import Final, NamedTuple

from cluster.operate.wal_entries import Decoded, Evidence, Outline
from cluster.operate.wal_table import shown
from dashboard.presenter.pages.wal import FrameSight
from dashboard.presenter.view import Sought
from node.kv.actions import Action
from wal.filesystem import OsFilesystem, ReadFile
from wal.frame import Kind
from wal.reader import Stop, read_frames
from wal.segment import offset_of_position, position_at
from wal.tools.survey import Sight, walk_segment

FRAMES_KEPT: Final = 400
"""Frames in the scrollable list. 640 bytes of each are kept."""
CONTENT_BYTES: Final = 640
ENTRIES_KEPT: Final = 4
"""Entries that the list shows of each frame. `raftdeck wal tail` shows all."""
RECHECKED_BYTES: Final = 4 << 20
"""So much of the end of the list is read again at each poll, because a fault can damage it later."""


class Limits(NamedTuple):
    """What a node's status says of its log."""

    head: int | None = None
    """The status knows nothing about the frames from here on. None if it is not current."""
    stored_end: int = 0
    """Up to here, the file must have valid frames."""
    durable: int = 0
    """Up to here, an invalid frame is damage. It may be absent if the disk lies."""
    is_written: bool = False
    """Whether a process may be writing to the log."""


def sought_entries(sight: Sight, sought: Sought, outline: Outline) -> list[tuple[int, Action]]:
    """Return the index and action of each entry in a frame that has the sought key, or else the sought index."""
    header = sight.header
    frame = sight.frame
    key = sought.key
    if header is None or frame is None or header.kind is not Kind.BATCH:
        return []
    if key is None:
        has_index = 0 <= sought.index - header.base_index < header.count
        entries = outline.decode(sight) if has_index and header.group == sought.group else []
        return [(index, action) for index, action in entries if index == sought.index]
    # Decoding is slow, so search the raw bytes first. With flags, the body may be encoded and hide the key.
    may_have_key = header.flags or key in bytes(frame.body)
    entries = outline.decode(sight) if may_have_key else []
    return [
        (index, action)
        for index, action in entries
        if any(operation.key == key for operation in action.with_parts())
    ]


class SegmentWindow:
    """A sliding list of the frames of one segment. For one thread.

    It follows the newest frames, but stops once the sought frame is in its middle.
    """

    def __init__(
        self, directory: str, number: int, evidence: Evidence, sought: Sought | None, start: int = 0
    ) -> None:
        """Begin an empty list for segment `number`. The sought entry is searched from the position `start` on."""
        self.number = number
        self.outline = Outline(directory, evidence)
        self.found: int | None = None
        """The position of the first frame with the sought entry."""
        self.damage: Sight | None = None
        """The first damaged place."""
        self.total = 0
        """The valid frames up to the end of the list."""
        self.stop = Stop()
        """Where the valid frames end, and why."""
        self._directory = directory
        self._sought = sought
        self._start = start
        self._frames = deque[FrameSight](maxlen=FRAMES_KEPT)
        self.uid: int | None = None
        """The uid in the valid frames, which tells them from those of an earlier use of the file."""
        self._room_after = FRAMES_KEPT // 2
        """How many more frames it takes after the sought one."""
        self._last_search: tuple[int, int] | None = None
        """Where it last looked for damage, and how far the log was durable then."""

    @property
    def end(self) -> int:
        """The position after the last valid frame."""
        return position_at(self.number, self.stop.offset)

    @property
    def is_placed(self) -> bool:
        """Whether it is known that the sought frame is in this segment."""
        return self.found is not None or self._start > 0

    def groups(self) -> list[int]:
        """Return the groups that have entries in the list, the newest first."""
        headers = (kept.decoded.sight.header for kept in reversed(self._frames))
        return [
            *dict.fromkeys(
                header.group for header in headers if header and header.kind is Kind.BATCH
            )
        ]

    def frames(self) -> tuple[FrameSight, ...]:
        """Return the listed frames, each with its fate (such as committed) according to the present evidence."""
        explain = self.outline.explain
        return tuple(
            FrameSight(explain(kept.decoded.sight, kept.decoded.actions), kept.content)
            for kept in self._frames
        )

    def is_unchanged(self, file: ReadFile) -> bool:
        """Read the newest listed frames from the file again, and tell whether they are still valid and the same."""
        sights = (kept.decoded.sight for kept in reversed(self._frames))
        oldest = self.end - RECHECKED_BYTES
        valid = [
            *takewhile(lambda sight: sight.damage is None and sight.position >= oldest, sights)
        ]
        # `valid` has the newest frame first, so its last frame is where the read begins.
        start = offset_of_position(valid[-1].position) if valid else 0
        frames = read_frames(file, self.number, Stop(), start=start, uid=self.uid)
        headers = [frame.header for frame in islice(frames, len(valid))]
        return headers == [sight.header for sight in reversed(valid)]

    def advance(self, file: ReadFile, limits: Limits) -> None:
        """Add the frames that were written since the last call. If proved damage follows them, list it and go on."""
        stop = Stop(self.stop.offset)
        frames = read_frames(file, self.number, stop, start=stop.offset, uid=self.uid)
        if not self._add(map(Sight.of, frames), file, limits.head):
            return
        self.stop = stop
        # Bytes that are not yet durable may just be a write in progress. The search is slow, so it is repeated only
        # after the end or the durable position has moved.
        may_be_damaged = self.end < limits.durable or not limits.is_written
        if may_be_damaged and self._last_search != (self.end, limits.durable):
            self._last_search = self.end, limits.durable
            rest = walk_segment(OsFilesystem(), self._directory, self.end, limits.durable)
            if (damage := next(rest, None)) is not None and damage.proved:
                self._add(chain([damage], rest), file, limits.head)

    def _add(self, sights: Iterable[Sight], file: ReadFile, head: int | None) -> bool:
        """Append the frames that are not listed yet.

        Return False if it stopped early: at the position `head`, or with enough frames after the sought one.
        """
        # Only the last frames stay in the list, so only those are decoded below.
        added = deque[Sight](maxlen=FRAMES_KEPT)
        is_complete = True
        last_position = self._frames[-1].decoded.sight.position if self._frames else -1
        for sight in (sight for sight in sights if sight.position > last_position):
            if not self._room_after or (head is not None and sight.position >= head):
                is_complete = False
                break
            self._note(sight)
            added.append(sight)
        self._frames.extend(self._kept(sight, file) for sight in added)
        return is_complete

    def _note(self, sight: Sight) -> None:
        """Account for one more frame: count it or note its damage, and check whether it is the sought one."""
        self.outline.take(sight)
        if sight.proved:
            self.damage = self.damage or sight
        elif sight.frame is not None:
            self.total += 1
            self.uid = sight.frame.uid
            self.stop = Stop(offset_of_position(sight.position) + (sight.size or 0))
        if self.found is not None:
            self._room_after -= 1
        elif self._sought and sight.position >= self._start and self._sought_in(sight):
            self.found = sight.position

    def _sought_in(self, sight: Sight) -> list[tuple[int, Action]]:
        """Return the sought entries in a frame."""
        assert self._sought is not None
        return sought_entries(sight, self._sought, self.outline)

    def _kept(self, sight: Sight, file: ReadFile) -> FrameSight:
        """Return a small copy of a frame for the list: its first bytes, and a few of its entries as text.

        The copy has no reference to the chunk of the file that was read, so that this memory can be freed.
        """
        if sight.frame is None:  # a damaged place
            content = file.pread(CONTENT_BYTES, offset_of_position(sight.position))
            return FrameSight(Decoded(sight, []), content)
        if sight.position == self.found:
            entries = self._sought_in(sight)[-ENTRIES_KEPT:]
        else:
            entries = self.outline.decode(sight, ENTRIES_KEPT)
        actions = [
            (index, Action.plain(action.kind, action.text(shown))) for index, action in entries
        ]
        head = sight.frame.head
        body = sight.frame.body
        content = bytes(head) + bytes(body[: CONTENT_BYTES - len(head)])
        return FrameSight(Decoded(sight._replace(frame=None), actions), content)
