"""What the tools know about a log of `open_wal`: which records are live, and what a repair keeps.

Theory of operation
-------------------
Such a log is never truncated, so its last index and its trimmed index only grow. Each is the maximum of what the
readable frames and the bookmark say. Damage at or below the trimmed index loses nothing.

Lost records leave a batch without a body, so that their indexes are not given out again. If frames behind the
bookmark's position are unreadable and no later frame tells the last index, a repair skips as many indexes as
those bytes could have held. Those frames may also have held a trim; the result then says so.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from wal.bookmark import BOOKMARK_NAME, Bookmark, read_bookmark
from wal.errors import CorruptLogError
from wal.filesystem import ReadFilesystem
from wal.frame import FRAME_BYTES_MIN, Kind, body_of_hard_state
from wal.group_log import BatchRef, GroupLog
from wal.plain import OWNER
from wal.plain_records import GROUP, TERM, trimmed_index
from wal.recovery import Recovered, segment_numbers
from wal.sealed import read_sealed
from wal.segment import LogIdentity, decode_checkpoint, position_at, segment_name
from wal.tools.excerpt import record_at, rest_of_batch
from wal.tools.survey import Sight, walk

_OWNER_AT: Final = FRAME_BYTES_MIN + 8
"""Offset of the cluster id in a segment."""
_RECORD_BYTES_MIN: Final = 4
_COUNT_MAX: Final = 0xFFFF_FFFF


def is_plain(fs: ReadFilesystem, directory: str) -> bool:
    """Tell whether `open_wal` wrote a directory, which may be damaged."""
    return fs.exists(f"{directory}/{BOOKMARK_NAME}") or _names_default_owner(fs, directory)


def _names_default_owner(fs: ReadFilesystem, directory: str) -> bool:
    """Tell whether any segment has the default owner of `open_wal`. It checks no CRC, so it works on damaged frames too."""
    for number in segment_numbers(fs, directory):
        path = f"{directory}/{segment_name(number)}"
        with suppress(FileNotFoundError), closing(fs.open_read(path)) as file:  # released meanwhile
            if file.pread(len(OWNER.cluster_id), _OWNER_AT) == OWNER.cluster_id:
                return True
    return False


def bounds_of(found: Recovered) -> tuple[int, int] | None:
    """Return the trimmed and the last index of an intact log; None unless `open_wal` wrote it."""
    bookmark = found.bookmark
    if bookmark is None and found.identity != OWNER:
        return None
    group = found.groups.get(GROUP) or GroupLog()
    trimmed = max(trimmed_index(group), bookmark.trimmed_index if bookmark else 0)
    return trimmed, max(trimmed, group.last_index)


def live_group(
    fs: ReadFilesystem, directory: str, batches: Iterable[BatchRef], trimmed: int, last: int
) -> GroupLog:
    """Return a group for `records_of` that starts exactly behind `trimmed`, and has no gap up to `last`."""
    group = GroupLog(released_index=trimmed, released_term=TERM if trimmed else 0, last_index=last)

    def mark_lost(start: int, stop: int) -> None:
        for base in range(start, stop, _COUNT_MAX):
            group.place(BatchRef(TERM, base, min(stop - base, _COUNT_MAX), 0, 0))

    next_index = trimmed + 1
    for ref in batches:
        if ref.last_index < next_index or not ref.size:
            continue  # trimmed, or lost in an earlier repair
        mark_lost(next_index, ref.base_index)
        if ref.base_index < next_index:  # the trim cuts through this batch
            rest = rest_of_batch(record_at(fs, directory, ref.position), next_index)
            count = ref.last_index - trimmed
            group.place(BatchRef(TERM, next_index, count, len(rest.body), ref.position))
        else:
            group.place(ref)
        next_index = ref.last_index + 1
    mark_lost(next_index, last + 1)
    return group


@dataclass(slots=True)
class Remains:
    """What the bookmark and the readable frames of a damaged log say."""

    owners: set[LogIdentity] = field(default_factory=set)
    batches: list[BatchRef] = field(default_factory=list)
    trimmed: int = 0
    last: int | None = None
    """No higher index was given out. None if nothing tells it."""
    is_trim_in_doubt: bool = False
    """Whether the damage may hide a later trim than `trimmed`."""
    frames_kept: int = 0
    frames_damaged: int = 0


def read_remains(fs: ReadFilesystem, directory: str) -> Remains:
    """Read what is left of a log. Raises OtherFormatError, OSError."""
    return _Salvage(fs, directory).run()


class _Salvage:
    """Collects the `Remains` of a log in one pass over its frames."""

    def __init__(self, fs: ReadFilesystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self._found = Remains()
        self._known_end = 0
        """Up to here, the bookmark tells both indexes."""
        self._unknown_bytes = 0
        """Unreadable bytes behind the newest frame that tells the last index."""

    def run(self) -> Remains:
        """Read the bookmark and all frames, and return what they say."""
        found = self._found
        is_bookmark_damaged = False
        try:
            self._take_bookmark(read_bookmark(self._fs, self._directory))
        except CorruptLogError:
            is_bookmark_damaged = True
        sealed_end = 0
        with suppress(CorruptLogError):  # a damaged seal proves nothing
            sealed_end = read_sealed(self._fs, self._directory) or 0
        end = self._take_frames()
        self._take_gap(end, sealed_end - FRAME_BYTES_MIN)  # the last frame is a SEAL
        if found.last is not None:
            # Skip every index that the unreadable end may hold, so that none is given out twice.
            hidden_records_max = self._unknown_bytes // _RECORD_BYTES_MIN
            found.last = max(found.last + hidden_records_max, found.trimmed)
        if is_bookmark_damaged:
            found.is_trim_in_doubt = True
        if not found.owners and _names_default_owner(self._fs, self._directory):
            found.owners.add(OWNER)
        return found

    def _take_frames(self) -> int:
        """Take each frame that has a readable header, and the gaps between them. Return where the last one ends."""
        first_segment = min(segment_numbers(self._fs, self._directory), default=1)
        end = position_at(first_segment, 0)
        expected_sequence = None
        for sight in walk(self._fs, self._directory):
            if sight.damage is not None:
                self._found.frames_damaged += 1
            if sight.size is None or sight.sequence is None:
                continue
            if sight.sequence != expected_sequence:
                self._take_gap(end, sight.position)
            self._take_frame(sight, is_first=expected_sequence is None)
            end = sight.position + sight.size
            expected_sequence = sight.sequence + 1
        return end

    def _take_bookmark(self, bookmark: Bookmark | None) -> None:
        if bookmark is not None:
            self._found.owners.add(bookmark.owner)
            self._found.trimmed = bookmark.trimmed_index
            self._found.last = bookmark.last_index
            self._known_end = bookmark.end

    def _take_gap(self, start: int, stop: int) -> None:
        """Note unreadable bytes. Those after the bookmark's position may have held records or a trim."""
        size = stop - max(start, self._known_end)
        if size > 0:
            self._unknown_bytes += size
            self._found.is_trim_in_doubt = True

    def _take_frame(self, sight: Sight, *, is_first: bool) -> None:
        """Update the indexes and the batches from one frame. Its body may be damaged."""
        found = self._found
        header = sight.header
        assert header is not None
        if header.kind in (Kind.SEAL, Kind.OPEN):
            return
        if sight.damage is None:
            found.frames_kept += 1
        if header.kind is Kind.BATCH:
            ref = BatchRef(
                TERM, header.base_index, header.count, header.payload_len, sight.position
            )
            self._take_last(ref.last_index)
            if sight.damage is None:
                found.batches.append(ref)
        elif header.kind is Kind.RELEASE:
            found.trimmed = max(found.trimmed, header.base_index)
            found.last = max(found.last or 0, header.base_index)
        elif sight.damage is not None:
            # A checkpoint after the first one only repeats the trims of earlier frames.
            may_hold_new_trim = is_first or header.kind is Kind.HARD_STATE
            if may_hold_new_trim and sight.position >= self._known_end:
                found.is_trim_in_doubt = True
        elif header.kind is Kind.HARD_STATE:
            body = record_at(self._fs, self._directory, sight.position).body
            _, configuration = body_of_hard_state(body)
            self._take_trim(GroupLog(config=configuration))
        elif header.kind is Kind.CHECKPOINT:
            body = record_at(self._fs, self._directory, sight.position).body
            checkpoint = decode_checkpoint(body)
            group = GroupLog()
            found.owners.add(checkpoint.identity)
            for part in checkpoint.groups:
                group.begin(part)
            self._take_last(group.last_index)
            self._take_trim(group)

    def _take_last(self, index: int) -> None:
        """Note a frame that tells the last index. Earlier gaps cannot hide a higher one."""
        self._found.last = max(self._found.last or 0, index)
        self._unknown_bytes = 0

    def _take_trim(self, group: GroupLog) -> None:
        """Note a frame that tells the trimmed index. Earlier gaps cannot hide a higher one."""
        self._found.trimmed = max(self._found.trimmed, trimmed_index(group))
        self._found.is_trim_in_doubt = False
