"""Opens the logs that `wal dump` and `wal tail` show, and selects their entries.

A *frame* is one stored record of a log, and a `Sight` is a frame or a damaged place that a reader has found.
An `Action` is the decoded operation of an entry or of another frame. An entry's *fate* says whether it was committed
or discarded, and its *effect* whether applying it changed anything. A log's *outline* learns the terms, truncations
and fsyncs from the frames, and then gives each entry its fate. For that it uses the *evidence*: what all logs and
nodes show about the commits of each Raft group. An `OwnerReport` is the status of the cluster that owns the log.
"""

import errno
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.common.text.plain import reversible
from cluster.operate.wal_entries import Commits, Decoded, Evidence, Outline, take_status
from cluster.operate.wal_owner import OwnerReport, ask_effects, data_dir_of, recorded_end
from cluster.operate.wal_table import shown
from dashboard.cli.common.output import note
from dashboard.cli.repair.log_files import as_command_errors
from dashboard.cli.repair.wal_check import check_log
from node.kv.actions import Action
from node.kv.effects import Effect
from wal.bookmark import read_bookmark
from wal.errors import CorruptLogError, IdentityMismatchError, position_text
from wal.filesystem import OsFilesystem
from wal.frame import Kind
from wal.recovery import segment_numbers
from wal.sealed import read_sealed
from wal.segment import decode_checkpoint, number_of_position, position_at, segment_name
from wal.tools.plain import is_plain
from wal.tools.show import Document, group_of
from wal.tools.survey import Sight, Snapshot, walk, walk_segment

INDEX_END: Final = 1 << 64


@dataclass(frozen=True, slots=True)
class Filter:
    """The frames and entries that --group, --index, --key and --kind select. None and () select everything."""

    group: int | None = None
    indexes: range | None = None
    key: bytes | None = None
    kinds: tuple[str, ...] = ()

    @property
    def needs_entries(self) -> bool:
        """Whether the filter must decode the entries of a frame, because a header has no keys and no operations."""
        return self.key is not None or bool(self.kinds)

    def admits(self, sight: Sight) -> bool:
        """Tell from its header whether a frame may match. A frame with an unreadable header always may."""
        if (header := sight.header) is None:
            return True
        if self.group is not None and self.group != group_of(sight):
            return False
        if self.indexes is None:
            return True
        if header.kind not in (Kind.BATCH, Kind.TRUNCATE, Kind.RELEASE):  # the others have no index
            return False
        # A truncation or a release has no entries, but counts as covering the one index that it names.
        stop = header.base_index + max(header.count, 1)
        return header.base_index < self.indexes.stop and stop > self.indexes.start

    def matches(self, kind: Kind, index: int, action: Action) -> bool:
        """Tell whether an action passes the filter, after its frame has passed `admits`.

        `kind` is the frame's kind. `index` is 0 for an action that is not an entry, such as a truncation.
        A transaction passes if one of its operations does.
        """
        if index and self.indexes is not None and index not in self.indexes:
            return False
        if not self.needs_entries:
            return True
        # --kind can name the kind of a frame, which selects all its operations, or the kind of an operation.
        admits_any_kind = not self.kinds or kind.name.lower() in self.kinds
        for part in action.with_parts():
            has_key = self.key is None or part.uses(self.key)
            if has_key and (admits_any_kind or part.kind in self.kinds):
                return True
        return False


class Log:
    """One write-ahead log, read as it was when the command began, although its writer may still append to it."""

    def __init__(self, directory: str, evidence: Evidence, before: OwnerReport | None) -> None:
        """Open the log in `directory`, and find out how far it is known to be durable.

        `before` is the cluster's status, if it runs. It must be older than this call, so that the files have all the
        data that it reports as durable.
        """
        self.directory = directory
        self.outline = Outline(directory, evidence)
        self.node_dir = Path(directory).resolve().parent
        self.cluster_id = ""
        self.damage = ""
        """The damage that reading has found so far, in words; empty if there is none."""
        self.owner = before.node_of(directory) if before else None
        """The status of the node that writes this log; None if it is unknown."""
        self._stored_end = before.stored_end(directory) if before else 0
        """The position that the running node has reported as durable; 0 if unknown."""
        self._recorded_end = recorded_end(directory)
        """The durable position that the node has recorded on disk. A repaired log may end before it."""
        self._read_end = 0
        """The end of the furthest frame that `sights` has read."""
        with as_command_errors(directory):
            self.snapshot = Snapshot(OsFilesystem(), directory)
            self.segments = segment_numbers(self.snapshot, directory)
            self.is_plain = is_plain(self.snapshot, directory)
            try:
                # Two small files can name a durable position: SEALED after a clean stop, and open_wal's bookmark.
                self.outline.durable = read_sealed(self.snapshot, directory) or 0
                if (bookmark := read_bookmark(self.snapshot, directory)) is not None:
                    self.outline.durable = max(self.outline.durable, bookmark.end)
            except CorruptLogError as error:
                self.damage = error.reason
        self._durable_end = max(self.outline.durable, self._stored_end)
        """The log is damaged if it ends before this position."""

    def sights(self, start: int = 0, *, seeks: bool = False) -> Iterator[Sight]:
        """Yield the frames and damaged places from position `start` on, and record the first damage in `damage`.

        With `seeks`, earlier frames are not even read, so `start` must be the position of a valid frame.
        """
        durable = max(self._durable_end, self._recorded_end)
        for sight in walk(self.snapshot, self.directory, start, durable, seeks=seeks):
            if sight.proved:  # the invalid frame was once durable, so it is not a torn tail
                self.damage = self.damage or str(sight.damage)
            self._read_end = max(self._read_end, sight.position + (sight.size or 0))
            yield sight
        # Durable data is missing if the frames end too early, unless compaction has just removed their segment.
        if 0 < self._read_end < self._durable_end and not self._is_released(self._durable_end):
            known = position_text(self._durable_end)
            self.damage = self.damage or f"its end is missing: it was durable up to {known}"

    def _is_released(self, position: int) -> bool:
        """Tell whether compaction has removed the segment with `position` since the command began."""
        number = number_of_position(position)
        path = f"{self.directory}/{segment_name(number)}"
        return number in self.segments and not OsFilesystem().exists(path)

    def verify(self) -> None:
        """Check the whole log as `wal verify` does, and record any damage."""
        try:
            check_log(OsFilesystem(), self.directory, self._stored_end)
        except CorruptLogError as error:
            self.damage = error.reason
        except IdentityMismatchError as error:
            self.damage = str(error)
        except OSError as error:
            # EBUSY means that the log changes faster than the check can read it. That is not damage.
            if error.errno != errno.EBUSY:
                raise
            note(f"{self.directory}: not verified: {error.strerror}")

    def note_unlisted(self) -> None:
        """Print a note if the node has frames only in its memory. Call it after reading the log to its end."""
        wal = self.owner.snapshot.wal if self.owner and self.owner.snapshot else None
        if wal is not None and wal.unsynced_bytes and 0 < self._read_end < wal.head_position:
            note(
                f"the newest entries of {self.node_dir.name} are not in its files: with --power-loss,"
                " a node keeps what it has not synced in memory"
            )

    def scan_from(self, start: int = 0) -> None:
        """Fill the outline with the frames from the segment of `start` to the end of the log.

        Call it before printing entries, because only later frames show whether an entry was discarded.
        """
        segment_start = position_at(number_of_position(start), 0)
        for sight in walk(self.snapshot, self.directory, segment_start):
            self.take(sight)

    def take(self, sight: Sight) -> None:
        """Add the next frame to the outline. A segment's first frame also gives the cluster's id."""
        self.outline.take(sight)
        if self.cluster_id or not sight.frame:
            return
        if sight.frame.begins_segment(number_of_position(sight.position)):
            self.cluster_id = decode_checkpoint(sight.frame.body).identity.cluster_id.hex()

    def selected(self, sight: Sight, wanted: Filter) -> list[tuple[int, Action]] | None:
        """Return the actions of a frame that pass the filter, each with its index; None if the frame is not shown.

        A damaged frame gives an empty list: it is shown, but has no actions.
        """
        if not wanted.admits(sight):
            return None
        if sight.header is None or sight.damage:
            return []
        kind = sight.header.kind
        actions = self.outline.decode(sight)
        if wanted.indexes is None and not wanted.needs_entries:  # then every action matches
            return actions or None
        matching = [
            (index, action) for index, action in actions if wanted.matches(kind, index, action)
        ]
        return matching or None

    def decoded(self, sights: Iterable[Sight], wanted: Filter) -> Iterator[Decoded]:
        """Yield the matching frames, with their entries decoded."""
        for sight in sights:
            if (actions := self.selected(sight, wanted)) is not None:
                self.count_fsyncs(number_of_position(sight.position))
                yield self.outline.explain(sight, actions)

    def count_fsyncs(self, segment: int) -> None:
        """Let the outline learn the fsyncs of a segment, so that it can tell which fsync made a frame durable.

        The outline keeps the fsyncs of only one segment at a time.
        """
        if segment != self.outline.segment:
            for sight in walk_segment(self.snapshot, self.directory, position_at(segment, 0)):
                self.outline.take_sync(sight)


def add_cluster_status(
    logs: Sequence[Log], report: OwnerReport | None, groups: Iterable[int]
) -> None:
    """Add what the running cluster knows to the logs' outlines: the commit indexes, and the durable positions.

    For the Raft groups in `groups`, also ask the nodes for the effects of the entries.
    Call it after reading the logs. `report` is None if the cluster does not answer.
    """
    raft_logs = [log for log in logs if log.cluster_id and log.outline.is_raft]
    # Warn only if the logs are in a cluster's data directory. Otherwise there is no cluster that could answer.
    if report is None and data_dir_of(log.directory for log in raft_logs):
        note(
            "the cluster does not answer, and a WAL has no commit index, so some fates are unknown (–),"
            " and entries without an effect are not marked"
        )
    if report is None or not raft_logs or report.cluster_id != raft_logs[0].cluster_id:
        return
    evidence = raft_logs[0].outline.evidence  # all logs share one object
    take_status(evidence, report.frame)
    ask_effects(evidence, report.data_dir, report.frame, groups)
    for log in raft_logs:
        log.outline.take_durable(report.node_of(log.directory))


def note_forgotten(commits: Commits, index: int) -> None:
    """Print a note if the entry at `index` is so old that no node remembers whether it had an effect."""
    first_known = min(
        (effects.known.start for effects in commits.effects if effects.known), default=0
    )
    if index < first_known:
        note(f"the nodes no longer know which entries before {first_known:,} had no effect")


def action_document(action: Action, effect: Effect | None) -> Document:
    """Return the JSON fields for an action and its effect. The text shortens long values, but "key" is complete."""
    key = None if action.key is None else reversible(action.key)
    return {"kind": action.kind, "key": key, "text": action.text(shown), "effect": effect}


def note_no_match(wanted: Filter) -> None:
    """Explain an empty output, if a filter is the cause."""
    if wanted != Filter():
        note(
            'nothing matches; "raftdeck wal stat" shows the groups and indexes that a log still has'
        )
