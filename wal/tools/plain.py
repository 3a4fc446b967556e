"""What the tools know about a log of `open_wal`: which records are live, and what a repair keeps.

Theory of operation
-------------------
Such a log is never truncated, so its last index and its trimmed index only grow. Each is the maximum of what the
readable frames and the bookmark say. Damage at or below the trimmed index loses nothing.

Lost records leave a batch without a body, so that their indexes are not given out again. If frames behind the
bookmark's position are unreadable and no later frame tells the last index, a repair skips as many indexes as
those bytes could have held. Those frames may also have held a trim; the result then says so.

Terms: `open_wal` is the API for a plain list of records without Raft. To *trim* is to discard all records up to an
index. A *frame* is one stored unit of a segment file, such as a batch of records, and a `Sight` describes a frame
or a damaged place. The *bookmark* is a small file with the log's owner, its last and trimmed index, and the
position up to which it was durable.
"""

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
    """Tell whether any segment has the cluster id that `open_wal` writes by default.

    This compares the raw bytes and checks no CRC, so it works on damaged frames too.
    """
    for number in segment_numbers(fs, directory):
        path = f"{directory}/{segment_name(number)}"
        with suppress(FileNotFoundError), closing(fs.open_read(path)) as file:  # released meanwhile
            if file.pread(len(OWNER.cluster_id), _OWNER_AT) == OWNER.cluster_id:
                return True
    return False


def bounds_of(found: Recovered) -> tuple[int, int] | None:
    """Return the trimmed index and the last index of an intact log of `open_wal`; None for any other log."""
    bookmark = found.bookmark
    # A log of `open_wal` has a bookmark, or at least the default owner.
    if bookmark is None and found.identity != OWNER:
        return None
    group = found.groups.get(GROUP) or GroupLog()
    # On a full disk, a trim may be stored only in the bookmark.
    trimmed = max(trimmed_index(group), bookmark.trimmed_index if bookmark else 0)
    return trimmed, max(trimmed, group.last_index)


def live_group(
    fs: ReadFilesystem, directory: str, batches: Iterable[BatchRef], trimmed: int, last: int
) -> GroupLog:
    """Build a `GroupLog` that covers exactly the indexes from `trimmed + 1` to `last`, for `records_of` to write out.

    It takes the untrimmed part of `batches`, which are in order. Indexes that no batch covers get placeholder
    batches without a body, which mark them as lost.
    """
    group = GroupLog(released_index=trimmed, released_term=TERM if trimmed else 0, last_index=last)

    def mark_lost(start: int, stop: int) -> None:
        # A placeholder has size 0 and position 0. A batch counts its records in 32 bits, so a long gap needs
        # several.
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
        """The position in the bookmark. Its last and trimmed index cover all frames before it; 0 without a bookmark."""
        self._unknown_bytes = 0
        """Unreadable bytes after the newest frame that gives the last index. They may hold records with higher ones."""

    def run(self) -> Remains:
        """Read the bookmark and all frames. Return the owner, the intact batches, and the trimmed and last index."""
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
        # After a clean stop, the file SEALED says where the log ended. Any bytes missing before that are a gap,
        # except for the final SEAL frame, which holds no records.
        self._take_gap(end, sealed_end - FRAME_BYTES_MIN)
        if found.last is not None:
            # Skip every index that the unreadable end may hold, so that none is given out twice.
            # A record takes at least `_RECORD_BYTES_MIN` bytes, which limits how many fit there.
            hidden_records_max = self._unknown_bytes // _RECORD_BYTES_MIN
            found.last = max(found.last + hidden_records_max, found.trimmed)
        if is_bookmark_damaged:
            found.is_trim_in_doubt = True
        # If no intact data names the owner, look for the default owner's id in the damaged frames.
        if not found.owners and _names_default_owner(self._fs, self._directory):
            found.owners.add(OWNER)
        return found

    def _take_frames(self) -> int:
        """Process each frame that has a readable header. Return the position at which the last one ends.

        Frames have consecutive sequence numbers, so a jump in them shows a gap of unreadable frames.
        """
        first_segment = min(segment_numbers(self._fs, self._directory), default=1)
        end = position_at(first_segment, 0)
        expected_sequence = None
        for sight in walk(self._fs, self._directory):
            if sight.damage is not None:
                self._found.frames_damaged += 1
            # Even the header is unreadable. These bytes count as a gap when the next readable frame is found.
            if sight.size is None or sight.sequence is None:
                continue
            if sight.sequence != expected_sequence:
                self._take_gap(end, sight.position)
            self._take_frame(sight, is_first=expected_sequence is None)
            end = sight.position + sight.size
            expected_sequence = sight.sequence + 1
        return end

    def _take_bookmark(self, bookmark: Bookmark | None) -> None:
        """Start from the owner and the indexes in the bookmark, if the log has one."""
        if bookmark is not None:
            self._found.owners.add(bookmark.owner)
            self._found.trimmed = bookmark.trimmed_index
            self._found.last = bookmark.last_index
            self._known_end = bookmark.end

    def _take_gap(self, start: int, stop: int) -> None:
        """Account for the unreadable bytes between the positions `start` and `stop`.

        Only the part after the bookmark's position matters. It may have held records or a trim that the bookmark
        does not know.
        """
        size = stop - max(start, self._known_end)
        if size > 0:
            self._unknown_bytes += size
            self._found.is_trim_in_doubt = True

    def _take_frame(self, sight: Sight, *, is_first: bool) -> None:
        """Update the trimmed index, the last index and the list of intact batches from one frame.

        The frame's header is valid, but its body may be damaged. `is_first` marks the oldest readable frame. A trim
        is stored as a RELEASE, or as the configuration in a HARD_STATE or a CHECKPOINT.
        """
        found = self._found
        header = sight.header
        assert header is not None
        # These frames only mark a clean stop and a start. They hold no records and no trim.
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
            # The bookmark already includes every trim before `_known_end`.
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
