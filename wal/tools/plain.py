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

    following = trimmed + 1
    for ref in batches:
        if ref.last_index < following or not ref.size:
            continue
        mark_lost(following, ref.base_index)
        if ref.base_index < following:
            size = len(rest_of_batch(record_at(fs, directory, ref.position), following).body)
            group.place(BatchRef(TERM, following, ref.last_index - trimmed, size, ref.position))
        else:
            group.place(ref)
        following = ref.last_index + 1
    mark_lost(following, last + 1)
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
    frames_kept: int = 0
    frames_damaged: int = 0


def read_remains(fs: ReadFilesystem, directory: str) -> Remains:
    """Read what is left of a log. Raises OtherFormatError, OSError."""
    return _Salvage(fs, directory).run()


class _Salvage:
    """One pass over the frames."""

    def __init__(self, fs: ReadFilesystem, directory: str) -> None:
        self._fs, self._directory = fs, directory
        self._found = Remains()
        self._known_end = 0
        """Up to here, the bookmark tells both indexes."""
        self._unknown_bytes = 0
        """Unreadable bytes behind the newest frame that tells the last index."""

    def run(self) -> Remains:
        fs, directory, found = self._fs, self._directory, self._found
        is_bookmark_damaged, sealed_end = False, 0
        try:
            self._take_bookmark(read_bookmark(fs, directory))
        except CorruptLogError:
            is_bookmark_damaged = True
        with suppress(CorruptLogError):  # then it proves nothing
            sealed_end = read_sealed(fs, directory) or 0
        end, sequence = position_at(min(segment_numbers(fs, directory), default=1), 0), None
        for sight in walk(fs, directory):
            found.frames_damaged += sight.damage is not None
            if sight.size is None or sight.sequence is None:
                continue
            if sight.sequence != sequence:
                self._take_gap(end, sight.position)
            self._take_frame(sight, is_first=sequence is None)
            end, sequence = sight.position + sight.size, sight.sequence + 1
        self._take_gap(end, sealed_end - FRAME_BYTES_MIN)  # the last frame is a SEAL
        if found.last is not None:
            found.last = max(found.last + self._unknown_bytes // _RECORD_BYTES_MIN, found.trimmed)
        found.is_trim_in_doubt |= is_bookmark_damaged
        if not found.owners and _names_default_owner(fs, directory):
            found.owners.add(OWNER)
        return found

    def _take_bookmark(self, bookmark: Bookmark | None) -> None:
        if bookmark is not None:
            self._found.owners.add(bookmark.owner)
            self._found.trimmed, self._found.last = bookmark.trimmed_index, bookmark.last_index
            self._known_end = bookmark.end

    def _take_gap(self, start: int, stop: int) -> None:
        if (size := stop - max(start, self._known_end)) > 0:
            self._unknown_bytes += size
            self._found.is_trim_in_doubt = True

    def _take_frame(self, sight: Sight, *, is_first: bool) -> None:
        found, header = self._found, sight.header
        assert header is not None
        if header.kind in (Kind.SEAL, Kind.OPEN):
            return
        found.frames_kept += sight.damage is None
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
            is_news = is_first or header.kind is Kind.HARD_STATE  # later checkpoints only repeat
            found.is_trim_in_doubt |= is_news and sight.position >= self._known_end
        elif header.kind is Kind.HARD_STATE:
            body = record_at(self._fs, self._directory, sight.position).body
            self._take_trim(GroupLog(config=body_of_hard_state(body)[1]))
        elif header.kind is Kind.CHECKPOINT:
            body = record_at(self._fs, self._directory, sight.position).body
            checkpoint, group = decode_checkpoint(body), GroupLog()
            found.owners.add(checkpoint.identity)
            for part in checkpoint.groups:
                group.begin(part)
            self._take_last(group.last_index)
            self._take_trim(group)

    def _take_last(self, index: int) -> None:
        self._found.last, self._unknown_bytes = max(self._found.last or 0, index), 0

    def _take_trim(self, group: GroupLog) -> None:
        self._found.trimmed = max(self._found.trimmed, trimmed_index(group))
        self._found.is_trim_in_doubt = False
