"""Reading a log back: what was durable, where it ends, and whether it is damaged.

Theory of operation
-------------------
Recovery reads frames from offset 0 of the oldest segment. A frame is valid if both CRCs match, it has its
segment's uid and the next sequence number, and its padding is zero. Let x be the position of the first
invalid frame. It is **corruption** if durable data was at x. Each of these proves that:

* A later frame, in any segment, has a valid CRC, its segment's uid, and a `durable_pos` above x.
* A later segment exists. Its file is created only once the previous segment is durable, and its CHECKPOINT
  says where that segment ended.
* The `SEALED` file of a clean stop names an end above x.
* x is the start of a segment, and the earlier segments are gone. They are released only once it is durable.

Otherwise nothing from x on was ever synced. The log ends there, and what follows is a torn tail: one unsynced
write holds many frames, and a power cut may keep a later one and lose an earlier one. Only the newest segment
can be unstarted, which means created, but without a checkpoint of its own.

`cut` removes a torn tail in such an order that a crash at any point recovers to the same log. Before it syncs,
it rewrites the frames that nothing proves durable. If the last process died after a failed fsync, these frames
may be in the page cache, marked clean, and not on the disk.

Positions only grow, so stale frames in a recycled file have a `durable_pos` below x, and prove nothing.

Recovery cannot notice two things: damage within the last write of a log that was not stopped cleanly, and newest
segments whose files have vanished. An owner who remembers how far the log was durable notices these too
(`refuse_lost`). `open_wal` remembers that in the directory (`wal.bookmark`).

Terms: a segment is one file of the log, and a frame is a stored record. A position is a segment number and an
offset. A segment's uid is a random number that all its frames carry. A frame's `durable_pos` is how far the log was
durable when the frame was built. The checkpoint, a segment's first frame, summarises every Raft group at that point.
"""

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
from wal.filesystem import File, Filesystem, ReadFilesystem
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
        return number_of_position(self.end)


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
    directory = as_path("directory", directory)
    return _Recovery(fs, directory, identity, make_group, on_progress).run()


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
    """Remove everything after the recovered end of the log, and make the rest durable.

    Up to `reserve_bytes` of the file stay after the end, as zeros. On a full disk, another program could
    take that space before the log has prepared it again.
    """
    directory = found.directory
    if found.number:
        with closing(fs.open(f"{directory}/{segment_name(found.number)}")) as file:
            # After a failed fsync, the last frames may be only in the page cache, where a sync would skip them.
            _rewrite_unproved(file, found)
            end = offset_of_position(found.end)
            # Keep the valid frames and up to `reserve_bytes` after them, but never extend the file.
            new_size = max(end, min(file.size(), end + reserve_bytes))
            file.zero_fill(end, new_size - end)
            file.truncate(new_size)
            file.sync()
        found.segments[found.number] = new_size
    for number in found.unstarted:
        fs.unlink(f"{directory}/{segment_name(number)}")
    fs.sync_dir(directory)


def _rewrite_unproved(file: File, found: Recovered) -> None:
    """Rewrite, with the same bytes, the frames of the last segment that are not known to be durable.

    These are the frames after `found.proved`, the `durable_pos` of the last frame. After a failed fsync, the kernel
    may keep them in the page cache and mark them as clean. Recovery can then read them, but a sync would skip them,
    and a power cut would lose them.
    """
    is_proved_in_segment = number_of_position(found.proved) == found.number
    offset = offset_of_position(found.proved) if is_proved_in_segment else 0
    end = offset_of_position(found.end)
    while offset < end:
        chunk = file.pread(min(CHUNK_BYTES, end - offset), offset)
        assert chunk, "a file does not shrink while its directory is locked"
        file.pwritev([chunk], offset)
        offset += len(chunk)


@dataclass(slots=True)
class _Trace:
    """What one file holds after the end of the log."""

    touched: bool = False
    """Whether any of that data was written in the present use of the file, and is not left from an earlier one."""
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
        self._read_bytes = 0
        """The bytes of the segments that are completely read, for `on_progress`."""
        self._all_bytes = 0
        """The size of all segment files, for `on_progress`."""
        self._make_group = make_group
        self._fs = fs
        self._directory = directory
        self._groups: dict[int, GroupLog] = {}
        self._found = Recovered(directory, self._groups, identity)
        """The result, which is filled in as the segments are read."""
        self._stop = Stop()
        """Why the reading of the last segment ended."""
        self._checkpoint_stop = Stop()
        """Why the last segment has no checkpoint of its own, if it has none."""
        self._recycled = False
        """Whether the segment that was read last reuses a file, so that old data may follow its frames."""
        self._sealed_end: int | None = None
        """Where the log ended at its clean stop, according to the file SEALED; None without that file."""

    def run(self) -> Recovered:
        """Read the segments from the oldest to the newest, then check that nothing durable is missing."""
        bookmark = read_bookmark(self._fs, self._directory)
        numbers = segment_numbers(self._fs, self._directory)
        self._sealed_end = read_sealed(self._fs, self._directory)
        found = self._found
        if self._on_progress is not None:
            self._all_bytes = sum(map(self._size_of, numbers))
        if numbers:
            self._report_progress(0)  # the time of the first read belongs to the recovery
        for place, number in enumerate(numbers):
            checkpoint = self._checkpoint_of(number)
            if checkpoint is None:
                self._check_unstarted(number, numbers[place + 1 :])
                break
            self._check_chain(checkpoint)
            self._read_segment(checkpoint)
        self._check_end()
        if bookmark is not None:
            self._check_bookmark(bookmark)
        for group, log in sorted(self._groups.items()):
            # Entries from deleted segments that a group still needs must have been copied into the remaining ones.
            if (gap := log.place_copies()) is not None:
                first, last = gap
                raise self._corrupt(
                    position_at(numbers[0], 0),
                    f"group {group}: entries {first} to {last} are missing: they were"
                    " in segments before this one",
                )
        return found

    # ---- one segment ---------------------------------------------------------------------

    def _size_of(self, number: int) -> int:
        with closing(self._fs.open_read(self._path(number))) as file:
            return file.size()

    def _report_progress(self, offset: int) -> None:
        """Call `on_progress`, now that the current segment is read up to `offset`."""
        if self._on_progress is not None:
            self._on_progress(self._read_bytes + offset, self._all_bytes)

    def _checkpoint_of(self, number: int) -> SegmentCheckpoint | None:
        """Return the checkpoint at the start of a segment. Raise if the segment has another owner.

        Return None if the first frame is invalid, or from an earlier use of the file. `_checkpoint_stop` says which.
        """
        self._checkpoint_stop = Stop()
        with closing(self._fs.open_read(self._path(number))) as file:
            frames = read_frames(file, number, self._checkpoint_stop, chunk_bytes=_CHECKPOINT_BYTES)
            frame = next(frames, None)
        if frame is None:
            return None
        if not frame.begins_segment(number):
            self._checkpoint_stop.cause = FrameError(
                "the first frame is from an earlier use of this file"
            )
            return None
        try:
            checkpoint = decode_checkpoint(frame.body)
        except FrameError as error:
            raise self._corrupt(frame.position, str(error), cause=error) from None
        wanted = self._found.identity
        stored = checkpoint.identity
        if wanted is not None and stored != wanted:
            raise IdentityMismatchError(
                f"{self._directory}: {segment_name(checkpoint.number)} belongs to node"
                f" n{stored.node} of cluster {stored.cluster_id.hex()}, not to n{wanted.node} of"
                f" {wanted.cluster_id.hex()}; put the directories back under their own names"
            )
        return checkpoint

    def _check_chain(self, checkpoint: SegmentCheckpoint) -> None:
        """Raise CorruptLogError unless the segment continues the log that was read so far."""
        found = self._found
        number = checkpoint.number
        if not found.end:
            return  # this is the oldest segment
        begin = position_at(number, 0)
        if number != found.number + 1:
            missing = segment_name(found.number + 1)
            raise self._corrupt(found.end, f"{missing} is missing", evidence=begin)
        # The checkpoint says where the previous segment ended. If reading stopped before that, data is damaged.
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
        """Apply the valid frames of a segment to their groups, and move the log's end behind the last one."""
        found = self._found
        number = checkpoint.number
        self._stop = Stop()
        self._recycled = checkpoint.recycled
        found.identity = checkpoint.identity
        frame = None
        report_at = 0
        with closing(self._fs.open_read(self._path(number))) as file:
            size = file.size()
            for frame in read_frames(file, number, self._stop):
                found.frames += 1
                # Report the progress about once per MiB.
                if frame.position >= report_at:
                    report_at = frame.position + CHUNK_BYTES
                    self._report_progress(offset_of_position(frame.position))
                kind, group, _, _, _, _ = frame.fields
                if kind == Kind.CHECKPOINT:
                    self._take_checkpoint(frame, checkpoint)
                elif kind not in _OWN:
                    log = self._groups.get(group)
                    if log is None:
                        log = self._make_group()
                        self._groups[group] = log
                    try:
                        log.take(frame.fields, frame.body, frame.position)
                    except FrameError as error:
                        raise self._corrupt(frame.position, str(error), cause=error) from None
        if frame is None:
            # `_checkpoint_of` has just read the first frame, so the file has changed or the disk is unreliable.
            reason = f"the checkpoint could not be read a second time: {self._stop.reason}"
            raise self._corrupt(position_at(number, 0), reason, cause=self._stop.cause)
        found.uid = frame.uid
        found.sequence = frame.sequence + 1
        found.proved = frame.durable_pos
        found.segments[number] = size
        found.end = position_at(number, self._stop.offset)
        self._report_progress(self._stop.offset)
        self._read_bytes += self._stop.offset

    def _take_checkpoint(self, frame: Frame, checkpoint: SegmentCheckpoint) -> None:
        """Apply the checkpoint frame of a segment.

        The checkpoint of the oldest segment initialises the groups. Any later one must agree with what recovery has
        read so far: the sequence number, the set of groups, and the state of each. Otherwise this raises
        CorruptLogError.
        """
        found = self._found
        if offset_of_position(frame.position):
            raise self._corrupt(frame.position, "unexpected checkpoint inside a segment")
        if not found.end:  # this is the oldest segment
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

    # ---- checking the end ----------------------------------------------------------------

    def _check_unstarted(self, number: int, later: list[int]) -> None:
        """Handle segment `number`, which has no valid checkpoint. `later` lists the segments after it.

        A crash right after the file was created explains that, so the segment is noted as unstarted. But raise
        CorruptLogError if the segment before it is missing, or if its checkpoint must have been durable: because
        later segments exist, or because all earlier ones were released.
        """
        found = self._found
        begin = position_at(number, 0)
        if found.end and number != found.number + 1:
            missing = segment_name(found.number + 1)
            raise self._corrupt(found.end, f"{missing} is missing", evidence=begin)
        found.unstarted = (number,)
        if later:
            raise self._ends_too_early(position_at(later[0], 0))
        # No segment precedes this one, although numbers start at 1. So the earlier ones were released.
        if not found.end and number != 1:
            raise self._corrupt(
                begin, f"{self._checkpoint_stop.reason}; all earlier segments are missing"
            )

    def _check_end(self) -> None:
        """Decide whether the log ends cleanly or in a torn tail. Raise CorruptLogError if durable data is lost."""
        found = self._found
        if self._sealed_end is not None:
            self._check_sealed_end(self._sealed_end)
            found.sealed = True
            return
        # Search what follows the last valid frame, in its own segment and in an unstarted one. `touched` means that
        # this log wrote something there. `evidence` is a frame which proves that more was durable.
        in_head = self._trace_head()
        in_unstarted = self._trace_unstarted() if found.unstarted else _Trace()
        for trace in (in_head, in_unstarted):
            if trace.evidence is not None:
                raise self._ends_too_early(trace.evidence)
        if in_head.touched and found.unstarted:
            # The next file was created only after this segment was durable, so its tail cannot be torn.
            raise self._ends_too_early(position_at(found.unstarted[0], 0))
        if in_head.touched:
            found.torn = self._torn_tail(self._stop.reason)
        elif in_unstarted.touched:
            found.torn = self._torn_tail(self._checkpoint_stop.reason)

    def _check_sealed_end(self, sealed_end: int) -> None:
        """Raise CorruptLogError unless the log ends exactly where its clean stop says."""
        found = self._found
        if sealed_end > found.end:
            raise self._ends_too_early(None)
        if sealed_end < found.end or found.unstarted:
            raise self._corrupt(
                sealed_end, "there is data after the position where the log was stopped cleanly"
            )

    def _torn_tail(self, reason: str) -> TornTail:
        """Return the position and size of the torn tail.

        Its size is all bytes after the end of the log: the rest of the last segment's file, and the whole file of an
        unstarted segment.
        """
        found = self._found
        # If the log has no valid segment, `number` and `end` are 0, and the tail begins in the unstarted one.
        first = found.number or found.unstarted[0]
        file_bytes = sum(self._size_of(number) for number in {first, *found.unstarted})
        position = found.end or position_at(first, 0)
        return TornTail(position, file_bytes - offset_of_position(found.end), reason)

    def _check_bookmark(self, bookmark: Bookmark) -> None:
        """Compare the recovered log with its BOOKMARK file, which names its owner and how far it was durable.

        Raises ForeignBookmarkError for another owner. If the log ends too early, this raises CorruptLogError if it
        ends in damaged data, and LostLogError if data is simply missing. Otherwise the bookmark is added to the
        result.
        """
        found = self._found
        # A log without a valid segment has no known owner (None), so only the check of its end applies.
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
        """Search the last segment for data after the end of the log, and for proof that this data was durable.

        Only frames with the segment's uid count. Others are left from an earlier use of the file.

        In the result, `touched` says that such data exists, and `evidence` is the position of a frame that proves it
        durable.
        """
        found = self._found
        # `ours`: the invalid bytes at which reading stopped begin with this segment's uid.
        trace = _Trace(touched=self._stop.ours)
        rest = Rest()
        if not found.end:
            return trace
        with closing(self._fs.open_read(self._path(found.number))) as file:
            for offset, prefix in scan_frames(file, offset_of_position(found.end), rest):
                if prefix.segment_uid == found.uid:
                    trace.touched = True
                    if prefix.durable_pos > found.end:
                        trace.evidence = position_at(found.number, offset)
                        return trace
        # A new file held only zeros, so any other byte is from a write of this segment.
        if not self._recycled and not rest.blank:
            trace.touched = True
        return trace

    def _trace_unstarted(self) -> _Trace:
        """Search the unstarted segment for frames of this log, and for proof that more was durable than recovery read.

        Without a checkpoint, the segment's uid is unknown, so `durable_pos` decides. A value before the end of the
        log marks a frame from an earlier use of the file. A value at the end marks a new frame (`touched`). A value
        beyond the end also proves that durable data is missing (`evidence`).
        """
        found = self._found
        trace = _Trace()
        (number,) = found.unstarted
        # If this is the log's only segment, `found.end` is 0, and the log ends at the start of this file.
        log_end = found.end or position_at(number, 0)
        with closing(self._fs.open_read(self._path(number))) as file:
            for offset, prefix in scan_frames(file, 0):
                if prefix.durable_pos >= log_end:
                    trace.touched = True
                if prefix.durable_pos > log_end:
                    trace.evidence = position_at(number, offset)
                    return trace
        return trace

    def _ends_too_early(self, evidence: int | None) -> CorruptLogError:
        """Return the error for a log that was durable beyond its end. `evidence` is the position of the proof.

        The error locates the damage. That is usually the end of the log. But if the last segment looks complete
        and the proof is in a later one, the next segment is missing, or its start is damaged.
        """
        found = self._found
        stop = self._stop
        sealed = "" if self._sealed_end is None else "; the log was stopped cleanly"
        # The proof is a later frame or segment (`evidence`), or the end position that a clean stop has recorded.
        segment_of_proof = number_of_position(max(evidence or 0, self._sealed_end or 0))
        # Not `touched` means that the log wrote nothing after the last valid frame, so that segment looks complete.
        if segment_of_proof > found.number and not self._trace_head().touched:
            if not found.unstarted:
                reason = f"{segment_name(found.number + 1)} is missing{sealed}"
                return self._corrupt(found.end, reason, evidence=evidence)
            begin = position_at(found.unstarted[0], 0)
            reason = f"{self._checkpoint_stop.reason}{sealed}"
            return self._corrupt(
                begin, reason, evidence=evidence, cause=self._checkpoint_stop.cause
            )
        reason = f"{stop.reason}{sealed}"
        return self._corrupt(found.end, reason, evidence=evidence, cause=stop.cause)

    # ---- paths and errors ----------------------------------------------------------------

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
