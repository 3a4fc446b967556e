"""Rebuilds a damaged log from its readable frames, and keeps the original.

Theory of operation
-------------------
Only this module changes a log that `recover` refuses. For each group it keeps the state in the readable
frames: the newest term, vote and compaction point, and the batches that follow that point without a
gap. Raft cannot use entries after a gap, so they count as lost. A log of `open_wal` has its own rules
(`wal.tools.plain`).

Nothing is changed before a whole copy of the log stands beside it, durably: `DIR.damaged-N`. Then

1. `SEALED` in the directory is replaced by a note that names the copy. No open takes a log with such
   a `SEALED` (it is damaged, for all that recovery knows), so from here on no crash leaves a directory
   that would be taken for a log, and repairing again begins from the copy that the note names.
2. The repaired log is written to `DIR.repaired`, stopped cleanly, and compared with what was meant.
3. The old segments and spares are removed, the new segments take their place, durably.
4. The new `SEALED` takes the note's place: this one rename makes the directory a log again.

A repair can break Raft's guarantee. Entries that are lost here may have been acknowledged because
this node held them, and a node that votes without them may help to elect a leader that lacks them.
So a repaired node of a cluster is safe only if the others hold what it lost. If a majority is healthy,
leave the damaged node out. Repair is for clusters without such a majority.

A *frame* is one stored record, and a *batch* is a record with consecutive entries from its *base index* on. To
*release* entries is to compact them. A log of `open_wal` is a plain list of records without Raft, and there
compaction is called a *trim*.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from wal.arguments import as_path
from wal.bookmark import BOOKMARK_NAME, Bookmark, BookmarkFile
from wal.errors import (
    CorruptLogError,
    FrameError,
    IdentityMismatchError,
    WalError,
    position_text,
)
from wal.filesystem import Filesystem, ReadFilesystem
from wal.frame import Kind, body_of_hard_state
from wal.group_log import BatchRef, GroupLog
from wal.log import OpenOptions
from wal.plain_records import GROUP, TERM
from wal.recovery import Recovered, recover
from wal.sealed import replace_sealed
from wal.segment import (
    LOCK_NAME,
    SEALED_NAME,
    GroupCheckpoint,
    LogIdentity,
    decode_checkpoint,
    segment_number,
    spare_number,
)
from wal.tools.excerpt import record_at, records_of, state_of, write_log
from wal.tools.plain import Remains, is_plain, live_group, read_remains
from wal.tools.survey import walk

COPY_BYTES: Final = 4 << 20
COPIES_MAX: Final = 1_000
INCOMPLETE: Final = "INCOMPLETE"
"""A file in a copy that is not whole yet. The next repair makes that copy again."""
NOTE: Final = b"raftdeck wal repair: not a log; the original is in "
NOTE_BYTES_MAX: Final = 4_096
_INDEX_BYTES: Final = 8


class RepairError(WalError):
    """The log cannot be repaired. The text says why, and that nothing was changed."""


@dataclass(frozen=True, slots=True)
class Loss:
    """What one group lost: entries from `first` to at least `last`."""

    group: int
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class KeptRecords:
    """What a repaired log of `open_wal` holds."""

    count: int
    trimmed_index: int
    next_index: int
    readable_later: int
    """Records behind the first loss that can be read, but were not kept."""
    is_trim_in_doubt: bool
    """Whether the damage may hide a trim, so that the oldest records may be trimmed ones."""


@dataclass(slots=True)
class Repair:
    """The result of a repair. `copy` is empty if there was nothing to repair."""

    damage: str = ""
    copy: str = ""
    frames_damaged: int = 0
    frames_kept: int = 0
    losses: list[Loss] = field(default_factory=list)
    resumed: bool = False
    """Whether an interrupted repair was finished."""
    records: KeptRecords | None = None
    """Only for a log of `open_wal`."""


def damage_text(error: CorruptLogError | IdentityMismatchError) -> str:
    """Return where and how a log is damaged, without advice."""
    if isinstance(error, IdentityMismatchError):
        return str(error)
    if not error.position:
        return error.reason
    return f"{position_text(error.position)}: {error.reason}"


def _silent(text: str) -> None:
    del text  # the caller did not ask for progress


def repair(
    fs: Filesystem,
    directory: str,
    options: OpenOptions | None = None,
    progress: Callable[[str], None] = _silent,
    *,
    keep_later: bool = False,
) -> Repair:
    """Rebuild a damaged log from its readable frames, and keep a copy of the original. Return what was lost.

    No process may have the log open. An undamaged log, also one with a torn last write, is left as it is. If an
    earlier repair was interrupted, this finishes it. With `keep_later`, a log of `open_wal` also keeps the readable
    records after a lost one. Raises LockedError, RepairError, OtherFormatError, OSError.
    """
    directory = as_path("directory", directory)
    lock = fs.lock(f"{directory}/{LOCK_NAME}")
    try:
        done = Repair()
        earlier_copy = _noted(fs, directory)
        if earlier_copy is not None:
            done.copy = earlier_copy
            done.resumed = True
            done.damage = "an interrupted repair"
        else:
            try:
                # Run the checks of a normal opening. If they pass, there is nothing to repair.
                recover(fs, directory)
            except (CorruptLogError, IdentityMismatchError) as error:
                done.damage = damage_text(error)
            else:
                return done
        # An interrupted repair may have removed segments from `directory`, so it resumes from its copy.
        source = done.copy or directory
        found = salvage(fs, source, done, keep_later=keep_later)
        if not done.copy:
            _require_unused(fs, f"{directory}.repaired")
            progress("copying the damaged log aside")
            done.copy = _copy_aside(fs, directory)
            _write_note(fs, directory, done.copy)
        progress("writing what could be read")
        _rebuild(fs, directory, done.copy, found, options)
        return done
    finally:
        lock.release()


# ---- reading what can be read ------------------------------------------------------------------


@dataclass(slots=True)
class _Group:
    """What the readable frames say about one group."""

    log: GroupLog = field(default_factory=GroupLog)
    batches: dict[int, BatchRef] = field(default_factory=dict)
    """Live batches by base index, as far as they were found. Some may have been released."""
    newest: int = 0
    """No base index is higher than this."""
    last_known: int = 0
    """Last index of the group, according to the newest frame that says so."""

    def take_checkpoint(self, checkpoint: GroupCheckpoint) -> None:
        """Adopt the group's state from the checkpoint with which a segment begins.

        Batches beyond the checkpoint's last index are dropped, because the log must have truncated them.
        """
        self.log.term = checkpoint.term
        self.log.vote = checkpoint.vote
        self.log.config = checkpoint.config
        self.release(checkpoint.released_index, checkpoint.released_term)
        self.last_known = max(checkpoint.last_index, checkpoint.released_index)
        self.truncate(self.last_known + 1)

    def take_batch(self, ref: BatchRef) -> None:
        """Add a batch that was read from the log, unless it is already compacted.

        A batch may also begin at or below an index that was seen before. Then it is either a copy of an older
        batch, or it replaces entries whose TRUNCATE record was lost in the damage.
        """
        if ref.base_index <= self.log.released_index:
            return
        if ref.base_index <= self.newest:
            later = [base for base in self.batches if base >= ref.base_index]
            # Terms never decrease along a log. If the known batch at or after this index has an older
            # term, it must have been truncated.
            if later and self.batches[min(later)].term < ref.term:
                self.truncate(ref.base_index)
        self.newest = max(self.newest, ref.base_index)
        self.batches[ref.base_index] = ref
        self.last_known = max(self.last_known, ref.last_index)

    def truncate(self, index: int) -> None:
        """Drop the batches that have entries from `index` on."""
        self.batches = {base: ref for base, ref in self.batches.items() if ref.last_index < index}
        self.last_known = min(self.last_known, index - 1)

    def release(self, index: int, term: int) -> None:
        """Advance the compaction point to the entry with this index and term. It never moves back."""
        if index > self.log.released_index:
            self.log.released_index = index
            self.log.released_term = term

    def keep_contiguous(self) -> int:
        """Put the batches that follow the compaction point without a gap into `log`. Return the last index kept."""
        next_index = self.log.released_index + 1
        while (ref := self.batches.get(next_index)) is not None:
            self.log.place(ref)
            next_index = ref.last_index + 1
        self.log.last_index = next_index - 1
        return self.log.last_index


def salvage(
    fs: ReadFilesystem, directory: str, done: Repair, *, keep_later: bool = False
) -> Recovered:
    """Return the state that the readable frames of a damaged log describe. Add the losses and counts to `done`.

    A log of `open_wal` and a node's Raft log have different rules, so this first decides which kind it is. Raises
    RepairError if the log's owner is unknown, or if `keep_later` is set for a Raft log. Also raises
    OtherFormatError.
    """
    if is_plain(fs, directory):
        return _salvage_plain(fs, directory, done, keep_later=keep_later)
    if _stores_a_trim(fs, directory):
        found = _salvage_plain(fs, directory, done, keep_later=keep_later)
        trimmed = found.groups[GROUP].released_index
        done.damage += f"; treated as a log of open_wal that was trimmed up to {trimmed}"
        return found
    if keep_later:
        raise RepairError(
            f"{directory}: only a log of open_wal can keep records behind a gap; nothing was changed"
        )
    return _salvage_groups(fs, directory, done)


def _stores_a_trim(fs: ReadFilesystem, directory: str) -> bool:
    """Guess from its content whether `open_wal` wrote and trimmed a log that `is_plain` does not recognize.

    Release 0.3.0 wrote no bookmark file, so its logs with a custom owner can be recognized only in this way. Such a
    log has one group, a fixed term and no vote, and its configuration is the trimmed index. Another program could
    store the same with `Log`, so the repair's report mentions the guess.
    """
    trial = Repair()
    try:
        found = _salvage_groups(fs, directory, trial)
    except RepairError:
        return False
    if list(found.groups) != [GROUP]:
        return False
    log = found.groups[GROUP]
    if log.term != TERM or log.vote != 0 or len(log.config) != _INDEX_BYTES:
        return False
    # A trimmed index cannot exceed the last index that the log ever had, including lost records.
    last_index = max([log.last_index, *(loss.last for loss in trial.losses)])
    return int.from_bytes(log.config, "little") <= last_index


def _salvage_plain(
    fs: ReadFilesystem, directory: str, done: Repair, *, keep_later: bool
) -> Recovered:
    """Return the state that a repair keeps of a log of `open_wal`. Add the losses and counts to `done`.

    It keeps the untrimmed records up to the first lost one, or with `keep_later` all that are readable. Raises
    RepairError unless the log has exactly one owner and a known last index.
    """
    found = read_remains(fs, directory)
    if len(found.owners) != 1 or found.last is None:
        problem = (
            "its files belong to different logs"
            if len(found.owners) > 1
            else "no readable data identifies the log's owner and its last indexes"
        )
        raise RepairError(
            f'{directory}: {problem}; nothing was changed. "raftdeck wal dump --hex" shows what is left'
        )
    (owner,) = found.owners
    live = [ref for ref in found.batches if ref.last_index > found.trimmed]
    kept = live if keep_later else _before_gap(live, found)
    done.losses += _gaps(kept, found.trimmed + 1, found.last)
    group = live_group(fs, directory, kept, found.trimmed, found.last)
    done.frames_kept = found.frames_kept
    done.frames_damaged = found.frames_damaged
    done.records = KeptRecords(
        count=sum(ref.count for ref in group.batches if ref.size),
        trimmed_index=found.trimmed,
        next_index=found.last + 1,
        # `kept` is a prefix of `live`. A batch of size 0 only stands for records that an earlier repair has lost.
        readable_later=sum(ref.count for ref in live[len(kept) :] if ref.size),
        is_trim_in_doubt=found.is_trim_in_doubt,
    )
    # The 0 stands for the log's end position, which `_rebuild` fills in when it has written the new log.
    bookmark = Bookmark(owner, 0, found.last, found.trimmed)
    return Recovered(directory, {GROUP: group}, owner, bookmark=bookmark)


def _before_gap(live: list[BatchRef], found: Remains) -> list[BatchRef]:
    """Return the leading batches of `live` that follow the trimmed index without a missing record."""
    next_index = found.trimmed + 1
    # The damage may have destroyed the record of a later trim. Records that are missing before the first batch may then
    # have been trimmed on purpose, so they do not count as a gap.
    if live and found.is_trim_in_doubt:
        next_index = live[0].base_index
    for place, ref in enumerate(live):
        if ref.base_index > next_index:
            return live[:place]
        next_index = ref.last_index + 1
    return live


def _gaps(batches: list[BatchRef], first: int, last: int) -> list[Loss]:
    """Return the ranges from index `first` to `last` that none of the ordered batches covers."""
    gaps = []
    next_index = first
    for ref in batches:
        if ref.base_index > next_index:
            gaps.append(Loss(GROUP, next_index, ref.base_index - 1))
        next_index = ref.last_index + 1
    if next_index <= last:
        gaps.append(Loss(GROUP, next_index, last))
    return gaps


def _salvage_groups(fs: ReadFilesystem, directory: str, done: Repair) -> Recovered:
    """Replay the readable frames of a node's log, and return each group's state up to its first gap.

    Adds the losses and counts to `done`. Raises RepairError unless the log has exactly one owner.
    """
    groups: dict[int, _Group] = {}
    identity: LogIdentity | None = None
    for sight in walk(fs, directory):
        if sight.damage is not None or sight.header is None:
            done.frames_damaged += 1
            continue
        header = sight.header
        # These frames only mark a clean stop and a start. They hold no state of a group.
        if header.kind in (Kind.SEAL, Kind.OPEN):
            continue
        done.frames_kept += 1
        if header.kind is Kind.CHECKPOINT:
            try:
                checkpoint = decode_checkpoint(record_at(fs, directory, sight.position).body)
            except FrameError:
                done.frames_damaged += 1
                continue
            if identity is not None and identity != checkpoint.identity:
                raise RepairError(
                    f"{directory}: its segments belong to different nodes; nothing was changed."
                    " Put each back into its own directory"
                )
            identity = checkpoint.identity
            for part in checkpoint.groups:
                groups.setdefault(part.group, _Group()).take_checkpoint(part)
            continue
        group = groups.setdefault(header.group, _Group())
        if header.kind is Kind.BATCH:
            group.take_batch(
                BatchRef(
                    header.term, header.base_index, header.count, header.payload_len, sight.position
                )
            )
        elif header.kind is Kind.HARD_STATE:
            group.log.term = header.term
            body = record_at(fs, directory, sight.position).body
            group.log.vote, group.log.config = body_of_hard_state(body)
        elif header.kind is Kind.TRUNCATE:
            group.truncate(header.base_index)
        else:
            # The only remaining kind is RELEASE, which compacts the log up to `base_index`.
            group.release(header.base_index, header.term)
            group.last_known = max(group.last_known, header.base_index)
    if identity is None:
        raise RepairError(
            f"{directory}: no readable frame identifies the log's owner; nothing was changed."
            " Leave the node out"
        )
    for number, group in sorted(groups.items()):
        end = group.keep_contiguous()
        if end < group.last_known:
            done.losses.append(Loss(number, end + 1, group.last_known))
    return Recovered(directory, {number: group.log for number, group in groups.items()}, identity)


# ---- writing it --------------------------------------------------------------------------------


def _names(fs: ReadFilesystem, directory: str) -> list[str]:
    """Return the names of the files that make up a log: its segments, and `SEALED` and `BOOKMARK` if they exist."""
    names = fs.listdir(directory)
    return [name for name in names if segment_number(name) or name in (SEALED_NAME, BOOKMARK_NAME)]


def _require_unused(fs: ReadFilesystem, fresh: str) -> None:
    """Raise RepairError if the directory `fresh`, in which the repaired log will be built, has files worth keeping.

    A lock file, a `SEALED` file and spare segments are allowed, because an earlier repair may leave them behind.
    """
    names = fs.listdir(fresh) if fs.exists(fresh) else []
    if any(name not in (LOCK_NAME, SEALED_NAME) and spare_number(name) is None for name in names):
        raise RepairError(
            f"{fresh}: is not empty, and the repair needs this name; nothing was changed. Rename it"
        )


def _copy_aside(fs: Filesystem, directory: str) -> str:
    """Copy the log durably to `DIRECTORY.damaged-N`, and return that path.

    N is the first number that is free, or whose copy was interrupted. Such a copy is emptied and made again.
    """
    for number in range(1, COPIES_MAX):
        copy = f"{directory}.damaged-{number}"
        if not fs.exists(copy) or fs.exists(f"{copy}/{INCOMPLETE}"):
            break
    else:
        raise RepairError(
            f"{directory}: {COPIES_MAX} copies of the damaged log already exist beside it; remove some"
        )
    fs.mkdirs(copy)
    for name in fs.listdir(copy):
        if name != INCOMPLETE:
            fs.unlink(f"{copy}/{name}")
    # The marker is durable before any data and goes last, so an interrupted copy is recognized.
    marker = f"{copy}/{INCOMPLETE}"
    fs.open(marker, create=not fs.exists(marker)).close()
    fs.sync_dir(copy)
    for name in _names(fs, directory):
        _copy_file(fs, f"{directory}/{name}", f"{copy}/{name}")
    fs.sync_dir(copy)
    fs.unlink(marker)
    fs.sync_dir(copy)
    return copy


def _copy_file(fs: Filesystem, source_path: str, target_path: str) -> None:
    """Copy a file to a new one, and sync its content."""
    with (
        closing(fs.open_read(source_path)) as source,
        closing(fs.open(target_path, create=True)) as target,
    ):
        size = source.size()
        offset = 0
        while offset < size:
            piece = source.pread(min(COPY_BYTES, size - offset), offset)
            target.pwritev([piece], offset)
            offset += len(piece)
        target.sync()


def _noted(fs: ReadFilesystem, directory: str) -> str | None:
    """Return the path of the damaged log's copy if an earlier repair was interrupted; else None.

    While a repair runs, the file `SEALED` holds a note with the name of that copy, which lies beside `directory`.
    Raises RepairError if the copy is missing.
    """
    path = f"{directory}/{SEALED_NAME}"
    if not fs.exists(path):
        return None
    with closing(fs.open_read(path)) as file:
        content = file.pread(NOTE_BYTES_MAX, 0)
    if not content.startswith(NOTE):
        return None
    name = content[len(NOTE) :].decode("utf-8", "surrogateescape").rstrip("\n")
    parent, slash, _ = directory.rpartition("/")
    copy = f"{parent}{slash}{name}"
    if not fs.exists(copy):
        raise RepairError(f"{path}: refers to {copy}, which is missing; restore it")
    return copy


def _write_note(fs: Filesystem, directory: str, copy: str) -> None:
    """Write a durable note which says that the directory is not a log, and where the original is."""
    name = copy.rpartition("/")[2]
    replace_sealed(fs, directory, NOTE + name.encode("utf-8", "surrogateescape") + b"\n")


def _rebuild(
    fs: Filesystem, directory: str, copy: str, found: Recovered, options: OpenOptions | None
) -> None:
    """Write the salvaged state `found` as a new log, verify it, and move its files into `directory`.

    The batches are read from `copy`, the copy of the damaged log. These are steps 2 to 4 of the module's docstring.
    """
    fresh = f"{directory}.repaired"
    # Remove what an earlier repair has left there.
    if fs.exists(fresh):
        for name in fs.listdir(fresh):
            fs.unlink(f"{fresh}/{name}")
    assert found.identity is not None
    write_log(fs, fresh, found.identity, records_of(fs, copy, found.groups), options)
    written = recover(fs, fresh, found.identity)
    if state_of(written) != state_of(found):
        raise RepairError(
            f"{fresh}: verification failed, because the log differs from what was written; check"
            " the disk"
        )
    # A log of `open_wal` also needs a bookmark file, which must name the end of the new log.
    if found.bookmark is not None:
        with closing(BookmarkFile(fs, fresh)) as file:
            file.open(found.bookmark._replace(end=written.end))
    # Remove the damaged segments and the spare files. Then move the new files into their place.
    for name in fs.listdir(directory):
        if segment_number(name) or spare_number(name) is not None:
            fs.unlink(f"{directory}/{name}")
    for name in fs.listdir(fresh):
        if segment_number(name) or name == BOOKMARK_NAME:
            fs.rename(f"{fresh}/{name}", f"{directory}/{name}")
    fs.sync_dir(directory)
    fs.sync_dir(fresh)
    # Until this rename replaces the note, a crash leaves a directory that no process opens as a log.
    fs.rename(f"{fresh}/{SEALED_NAME}", f"{directory}/{SEALED_NAME}")
    fs.sync_dir(directory)
    fs.sync_dir(fresh)
