"""Reading a log back: what was durable, where it ends, and whether it is damaged.

Theory of operation
-------------------
Frames are read from offset 0 of the oldest segment. A frame is valid if both CRCs hold, its uid
is its segment's, its sequence is the next one and its padding is zero. The first invalid frame
stands at a position x. It is **corruption** if something durable stood there, which is proved by

* a later frame, in any segment, that is CRC-valid, of its segment's own uid, and says
  `durable_pos` > x; or by
* a later segment: its file is made only once the one before is durable, and its CHECKPOINT names
  where that one ended; or by
* the `SEALED` file of a clean stop, whose end lies behind x; or, for the start of a segment, by
* the absence of the segments before it: they are given back only once it is durable.

Otherwise nothing from x on was ever synced: the log ends there, and what follows is a torn
tail (one unsynced write holds many frames; a power cut may keep a later one and lose an earlier
one). At most the newest segment is unstarted: created, and without a checkpoint of its own.

`cut` removes a torn tail in an order in which a crash at any point recovers to the same log. It
also writes the frames that nothing proves durable once more before it syncs them: after a process
died with a failed fsync, they may be in the page cache, marked clean, and not on the disk.

Positions only grow, so stale frames in a recycled file carry a `durable_pos` below x and prove
nothing. What this cannot see: damage within the last flush of a log that was not stopped cleanly,
and newest segments that vanished whole, with their names. An owner who remembers how far the log was
durable sees these too (`refuse_lost`). `open_wal` remembers it in the directory (`wal.bookmark`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

import msgspec

from wal.arguments import as_path, check_filesystem, wrong_type
from wal.bookmark import BOOKMARK_NAME, Bookmark, ForeignBookmarkError, read_bookmark
from wal.errors import (
    CorruptLogError,
    FrameError,
    IdentityMismatchError,
    LostLogError,
    TornTailError,
    position_text,
)
from wal.filesystem import Filesystem, ReadFilesystem
from wal.frame import Kind
from wal.group_log import GroupLog
from wal.reader import CHUNK_BYTES, Frame, Rest, Stop, read_frames, scan_frames
from wal.sealed import read_sealed
from wal.segment import (
    LogIdentity,
    SegmentCheckpoint,
    decode_checkpoint,
    number_of_position,
    offset_of_position,
    position_at,
    segment_name,
    segment_number,
)

_OWN: Final = frozenset({int(Kind.SEAL), int(Kind.OPEN)})
"""Kinds of the log's own records, which belong to no group."""
_CHECKPOINT_BYTES: Final = 64 << 10
"""Holds the checkpoint of some hundred groups. A larger checkpoint is read again, completely."""


class TornTail(msgspec.Struct, frozen=True):
    """Data at the end that was written and never synced. Only a buffered log acknowledges such data.

    `position` is where the log ends. `bytes` is the size of what follows in its files, with zeros.
    """

    position: int
    bytes: int
    reason: str


@dataclass(slots=True)
class Recovered:
    """The recovered log. Positions are `segment << 32 | offset`."""

    directory: str
    groups: Mapping[int, GroupLog]
    identity: LogIdentity | None = None
    """The owner of the log; None if it is not known yet."""
    end: int = 0
    """After the last valid frame; 0 for a log without segments."""
    proved: int = 0
    """A frame says that the log was durable up to here. For the part up to `end` there is no proof."""
    uid: int = 0
    sequence: int = 0
    sealed: bool = False
    torn: TornTail | None = None
    segments: dict[int, int] = field(default_factory=dict)
    """Segment number → file size, oldest first, up to the segment with the end."""
    unstarted: tuple[int, ...] = ()
    """Segments after the end, which will be removed: none or one."""
    frames: int = 0
    bookmark: Bookmark | None = field(default=None, kw_only=True, repr=False)
    """Only a log of `open_wal` has one."""

    @property
    def number(self) -> int:
        """Number of the segment with the end; 0 for none."""
        return self.end >> 32


def segment_numbers(fs: ReadFilesystem, directory: str) -> list[int]:
    """Return the numbers of the segments in a directory, oldest first."""
    numbers = (segment_number(name) for name in fs.listdir(directory))
    return sorted(number for number in numbers if number is not None)


def recover(
    fs: ReadFilesystem,
    directory: str,
    identity: LogIdentity | None = None,
    *,
    make_group: Callable[[], GroupLog] = GroupLog,
    on_progress: Callable[[int, int], None] | None = None,
) -> Recovered:
    """Read a whole log without changing anything.

    Raises CorruptLogError, IdentityMismatchError (`identity`, or else the first segment's owner, must
    own all segments), OtherFormatError, OSError. Memory: one chunk of 1 MiB or the largest record, plus
    one `BatchRef` per live batch, unless `make_group` makes a sparse index. `on_progress` gets the bytes
    that were read so far and the size of all segments, about once per MiB.
    """
    check_filesystem(fs)
    if not isinstance(identity, LogIdentity | None):
        raise wrong_type("identity", "a LogIdentity", identity)
    if on_progress is not None and not callable(on_progress):
        raise wrong_type("on_progress", "a function", on_progress)
    return _Recovery(fs, as_path("directory", directory), identity, make_group, on_progress).run()


def refuse_torn(found: Recovered) -> None:
    """For strict recovery: raise TornTailError if the log ends in a torn tail."""
    if found.torn is not None:
        torn = found.torn
        raise TornTailError(found.directory, torn.position, torn.bytes, torn.reason)


def refuse_lost(found: Recovered, known_end: int) -> None:
    """Raise LostLogError if the log ends before the position that its owner knows to be durable."""
    if found.end >= known_end:
        return
    known = f"it was durable up to {position_text(known_end)}"
    if not found.number:
        raise LostLogError(found.directory, f"the log is gone: {known}")
    raise LostLogError(
        found.directory,
        f"the log ends at {position_text(found.end)}, and {known}: this is an older copy, or the end of"
        " the log is gone, as after a power cut on a disk that lies about fsync",
    )


def cut(fs: Filesystem, found: Recovered, reserve_bytes: int = 0) -> None:
    """Remove what follows the end, and make the rest durable. The module text explains it.

    Up to `reserve_bytes` of the file stay behind the end, as zeros: on a full disk nobody could get them
    back.
    """
    directory = found.directory
    if found.number:
        with closing(fs.open(f"{directory}/{segment_name(found.number)}")) as file:
            end = offset_of_position(found.end)
            within = number_of_position(found.proved) == found.number
            start = offset_of_position(found.proved) if within else 0
            while start < end:
                chunk = file.pread(min(CHUNK_BYTES, end - start), start)
                assert chunk, "the file is as long as it was, under our lock"
                file.pwritev([chunk], start)
                start += len(chunk)
            kept = max(end, min(file.size(), end + reserve_bytes))
            file.zero_fill(end, kept - end)
            file.truncate(kept)
            file.sync()
        found.segments[found.number] = kept
    for number in found.unstarted:
        fs.unlink(f"{directory}/{segment_name(number)}")
    fs.sync_dir(directory)


@dataclass(slots=True)
class _Trace:
    """The data after the end in one file."""

    touched: bool = False
    """Whether any of it belongs to the present use of the file."""
    evidence: int | None = None
    """Position of a frame which says that more was durable."""


class _Recovery:
    """One pass over a directory."""

    def __init__(
        self,
        fs: ReadFilesystem,
        directory: str,
        identity: LogIdentity | None,
        make_group: Callable[[], GroupLog],
        on_progress: Callable[[int, int], None] | None = None,
    ) -> None:
        self._on_progress = on_progress
        self._read_bytes = self._all_bytes = 0
        self._make_group = make_group
        self._fs = fs
        self._directory = directory
        self._groups: dict[int, GroupLog] = {}
        self._found = Recovered(directory, self._groups, identity)
        self._stop = Stop()
        """Why the reading of the last segment ended."""
        self._start = Stop()
        """Why the last segment has no checkpoint of its own, if it has none."""
        self._recycled = False
        self._sealed_end: int | None = None

    def run(self) -> Recovered:
        bookmark = read_bookmark(self._fs, self._directory)
        numbers = segment_numbers(self._fs, self._directory)
        self._sealed_end = read_sealed(self._fs, self._directory)
        found = self._found
        if self._on_progress is not None:
            self._all_bytes = sum(map(self._size_of, numbers))
        if numbers:
            self._tell_progress(0)  # the time of the first read belongs to the recovery
        for place, number in enumerate(numbers):
            checkpoint = self._checkpoint_of(number)
            if checkpoint is None:
                self._check_unstarted(number, numbers[place + 1 :])
                break
            self._check_chain(checkpoint)
            self._read_segment(checkpoint)
        self._judge_end()
        if bookmark is not None:
            self._take_bookmark(bookmark)
        for group, log in sorted(self._groups.items()):
            if (missing := log.place_copies()) is not None:
                raise self._corrupt(
                    position_at(numbers[0], 0),
                    f"group {group}: entries {missing[0]} to {missing[1]} are missing: they were"
                    " in segments before this one",
                )
        return found

    # ---- one segment ---------------------------------------------------------------------

    def _size_of(self, number: int) -> int:
        with closing(self._fs.open_read(self._path(number))) as file:
            return file.size()

    def _tell_progress(self, offset: int) -> None:
        if self._on_progress is not None:
            self._on_progress(self._read_bytes + offset, self._all_bytes)

    def _checkpoint_of(self, number: int) -> SegmentCheckpoint | None:
        """Return the checkpoint at the start of a segment; None if it is from an earlier use."""
        self._start = Stop()
        with closing(self._fs.open_read(self._path(number))) as file:
            frames = read_frames(file, number, self._start, chunk_bytes=_CHECKPOINT_BYTES)
            frame = next(frames, None)
        if frame is None:
            return None
        if not frame.begins_segment(number):
            self._start.cause = FrameError("the first frame is from an earlier use of this file")
            return None
        try:
            checkpoint = decode_checkpoint(frame.body)
        except FrameError as error:
            raise self._corrupt(frame.position, str(error), cause=error) from None
        wanted, stored = self._found.identity, checkpoint.identity
        if wanted is not None and stored != wanted:
            raise IdentityMismatchError(
                f"{self._directory}: {segment_name(checkpoint.number)} belongs to node"
                f" n{stored.node} of cluster {stored.cluster_id.hex()}, not to n{wanted.node} of"
                f" {wanted.cluster_id.hex()}; put the directories back under their own names"
            )
        return checkpoint

    def _check_chain(self, checkpoint: SegmentCheckpoint) -> None:
        """Raise CorruptLogError unless the segment continues the log that was read so far."""
        found, number = self._found, checkpoint.number
        if not found.end:
            return
        begin = position_at(number, 0)
        if number != found.number + 1:
            missing = segment_name(found.number + 1)
            raise self._corrupt(found.end, f"{missing} is missing", evidence=begin)
        if checkpoint.previous_end > found.end:
            stop = self._stop
            raise self._corrupt(found.end, stop.reason, evidence=begin, cause=stop.cause)
        if checkpoint.previous_end < found.end:
            raise self._corrupt(
                checkpoint.previous_end,
                f"{segment_name(number)} expects the previous segment to end here, but that"
                " segment is longer",
                evidence=begin,
            )

    def _read_segment(self, checkpoint: SegmentCheckpoint) -> None:
        found, number = self._found, checkpoint.number
        self._stop = Stop()
        self._recycled = checkpoint.recycled
        found.identity = checkpoint.identity
        groups, frame, tell_at = self._groups, None, 0
        with closing(self._fs.open_read(self._path(number))) as file:
            size = file.size()
            for frame in read_frames(file, number, self._stop):
                found.frames += 1
                if frame.position >= tell_at:
                    tell_at = frame.position + CHUNK_BYTES
                    self._tell_progress(offset_of_position(frame.position))
                kind, group, _, _, _, _ = fields = frame.fields
                if kind == Kind.CHECKPOINT:
                    self._take_checkpoint(frame, checkpoint)
                elif kind not in _OWN:
                    log = groups.get(group)
                    if log is None:
                        log = groups[group] = self._make_group()
                    try:
                        log.take(fields, frame.body, frame.position)
                    except FrameError as error:
                        raise self._corrupt(frame.position, str(error), cause=error) from None
        if frame is None:
            reason = f"the checkpoint could not be read a second time: {self._stop.reason}"
            raise self._corrupt(position_at(number, 0), reason, cause=self._stop.cause)
        found.uid, found.sequence = frame.uid, frame.sequence + 1
        found.proved = frame.durable_pos
        found.segments[number] = size
        found.end = position_at(number, self._stop.offset)
        self._tell_progress(self._stop.offset)
        self._read_bytes += self._stop.offset

    def _take_checkpoint(self, frame: Frame, checkpoint: SegmentCheckpoint) -> None:
        found = self._found
        if offset_of_position(frame.position):
            raise self._corrupt(frame.position, "unexpected checkpoint inside a segment")
        if not found.end:
            for group in checkpoint.groups:
                self._groups.setdefault(group.group, self._make_group()).begin(group)
            return
        if frame.sequence != found.sequence:
            raise self._corrupt(
                frame.position, "the sequence numbers of the frames are not consecutive"
            )
        if len(checkpoint.groups) != len(self._groups):
            raise self._corrupt(
                frame.position, "the groups in the checkpoint differ from those in the log"
            )
        for group in checkpoint.groups:
            log = self._groups.get(group.group)
            if log is None or not log.agrees_with(group):
                reason = f"group {group.group}: the checkpoint contradicts the log before it"
                raise self._corrupt(frame.position, reason)

    # ---- judging the end -----------------------------------------------------------------

    def _check_unstarted(self, number: int, later: list[int]) -> None:
        """Raise CorruptLogError if a segment without a checkpoint of its own once had one."""
        found, begin = self._found, position_at(number, 0)
        if found.end and number != found.number + 1:
            missing = segment_name(found.number + 1)
            raise self._corrupt(found.end, f"{missing} is missing", evidence=begin)
        found.unstarted = (number,)
        if later:
            raise self._shorter(position_at(later[0], 0))
        if not found.end and number != 1:
            raise self._corrupt(begin, f"{self._start.reason}; all earlier segments are missing")

    def _judge_end(self) -> None:
        """Raise CorruptLogError if there is proof that durable data followed the end."""
        found, sealed_end = self._found, self._sealed_end
        if sealed_end is not None:
            if sealed_end > found.end:
                raise self._shorter(None)
            if sealed_end < found.end or found.unstarted:
                raise self._corrupt(
                    sealed_end, "there is data after the position where the log was stopped cleanly"
                )
            found.sealed = True
            return
        head = self._trace_head()
        new = self._trace_unstarted() if found.unstarted else _Trace()
        for trace in (head, new):
            if trace.evidence is not None:
                raise self._shorter(trace.evidence)
        if head.touched and found.unstarted:
            raise self._shorter(position_at(found.unstarted[0], 0))
        if head.touched or new.touched:
            number = found.number or found.unstarted[0]
            size = -offset_of_position(found.end)
            for each in {number, *found.unstarted}:
                size += self._size_of(each)
            stop = self._stop if head.touched else self._start
            found.torn = TornTail(found.end or position_at(number, 0), size, stop.reason)

    def _take_bookmark(self, bookmark: Bookmark) -> None:
        """Raise unless the log has the bookmark's owner, and reaches its position."""
        found = self._found
        if found.identity not in (None, bookmark.owner):
            raise ForeignBookmarkError(
                f"{self._directory}: {BOOKMARK_NAME} belongs to another log; move it back to that log"
            )
        if found.end < bookmark.end:
            known = f"it was durable up to {position_text(bookmark.end)}"
            if found.torn is not None:
                reason = f"{found.torn.reason}; {known}"
                raise self._corrupt(found.torn.position, reason, cause=self._stop.cause)
            state = f"ends at {position_text(found.end)}" if found.end else "is gone"
            raise LostLogError(
                self._directory,
                f"the log {state}, but {known}; put the missing files back, or accept the loss"
                ' with "raftdeck wal repair". If you restored an older copy on purpose, delete'
                f" its {BOOKMARK_NAME}",
            )
        found.bookmark = bookmark

    def _trace_head(self) -> _Trace:
        """Search after the end in its segment. Only frames with the segment's uid count."""
        found, trace, rest = self._found, _Trace(touched=self._stop.ours), Rest()
        if not found.end:
            return trace
        with closing(self._fs.open_read(self._path(found.number))) as file:
            for offset, prefix in scan_frames(file, offset_of_position(found.end), rest):
                if prefix.segment_uid == found.uid:
                    trace.touched = True
                    if prefix.durable_pos > found.end:
                        trace.evidence = position_at(found.number, offset)
                        return trace
        if not self._recycled and not rest.blank:
            trace.touched = True
        return trace

    def _trace_unstarted(self) -> _Trace:
        """Search a segment without a checkpoint of its own.

        There is no uid to compare with, so only `durable_pos` distinguishes this use from an older one.
        """
        found, trace = self._found, _Trace()
        (number,) = found.unstarted
        threshold = found.end or position_at(number, 0)
        with closing(self._fs.open_read(self._path(number))) as file:
            for offset, prefix in scan_frames(file, 0):
                trace.touched = trace.touched or prefix.durable_pos >= threshold
                if prefix.durable_pos > threshold:
                    trace.evidence = position_at(number, offset)
                    return trace
        return trace

    def _shorter(self, evidence: int | None) -> CorruptLogError:
        """Return the error for a log that ends too early, with the position of the damage.

        That is the end, or the start of the next segment if the last one looks complete.
        """
        found, stop = self._found, self._stop
        sealed = "" if self._sealed_end is None else "; the log was stopped cleanly"
        behind = max(evidence or 0, self._sealed_end or 0) >> 32
        if behind > found.number and not self._trace_head().touched:
            if not found.unstarted:
                reason = f"{segment_name(found.number + 1)} is missing{sealed}"
                return self._corrupt(found.end, reason, evidence=evidence)
            begin = position_at(found.unstarted[0], 0)
            reason = f"{self._start.reason}{sealed}"
            return self._corrupt(begin, reason, evidence=evidence, cause=self._start.cause)
        reason = f"{stop.reason}{sealed}"
        return self._corrupt(found.end, reason, evidence=evidence, cause=stop.cause)

    # ---- words ---------------------------------------------------------------------------

    def _path(self, number: int) -> str:
        return f"{self._directory}/{segment_name(number)}"

    def _corrupt(
        self,
        position: int,
        reason: str,
        *,
        evidence: int | None = None,
        cause: FrameError | None = None,
    ) -> CorruptLogError:
        return CorruptLogError(self._directory, position, reason, evidence=evidence, cause=cause)
