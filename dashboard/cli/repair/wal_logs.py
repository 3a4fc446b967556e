"""Opens the logs that `wal dump` and `wal tail` show, and selects their entries."""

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
from dashboard.cli.repair.log_files import told
from dashboard.cli.repair.wal_check import checked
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
    """What the options select. None and an empty tuple select everything."""

    group: int | None = None
    indexes: range | None = None
    key: bytes | None = None
    kinds: tuple[str, ...] = ()

    @property
    def needs_entries(self) -> bool:
        """Whether the header of a frame is not enough to decide."""
        return self.key is not None or bool(self.kinds)

    def admits(self, sight: Sight) -> bool:
        """Tell from the header whether a frame may match. Any entry may have been in an unreadable one."""
        if (header := sight.header) is None:
            return True
        if self.group is not None and self.group != group_of(sight):
            return False
        first, wanted = header.base_index, self.indexes
        return wanted is None or (
            header.kind in (Kind.BATCH, Kind.TRUNCATE, Kind.RELEASE)
            and first < wanted.stop
            and first + max(header.count, 1) > wanted.start
        )

    def matches(self, kind: Kind, index: int, action: Action) -> bool:
        """Tell whether an action of an admitted frame matches. One operation in a transaction is enough."""
        if index and self.indexes is not None and index not in self.indexes:
            return False
        return not self.needs_entries or any(
            (self.key is None or part.uses(self.key))
            and (not self.kinds or part.kind in self.kinds or kind.name.lower() in self.kinds)
            for part in action.with_parts()
        )


class Log:
    """One log, as it was when the command began."""

    def __init__(self, directory: str, evidence: Evidence, before: OwnerReport | None) -> None:
        """`before` was asked before the files are read, so they have all that it calls durable."""
        self.directory = directory
        self.outline = Outline(directory, evidence)
        self.node_dir = Path(directory).resolve().parent
        self.cluster_id = ""
        self.damage = ""
        """What is wrong with it, as far as it has been read."""
        self.owner = before.node_of(directory) if before else None
        """The status of its node."""
        self._stored_end = before.stored_end(directory) if before else 0
        self._recorded_end = recorded_end(directory)
        self._end = 0
        with told(directory):
            self.snapshot = Snapshot(OsFilesystem(), directory)
            self.segments = segment_numbers(self.snapshot, directory)
            self.is_plain = is_plain(self.snapshot, directory)
            try:
                self.outline.durable = read_sealed(self.snapshot, directory) or 0
                if (bookmark := read_bookmark(self.snapshot, directory)) is not None:
                    self.outline.durable = max(self.outline.durable, bookmark.end)
            except CorruptLogError as error:
                self.damage = error.reason
        self._proved_end = max(self.outline.durable, self._stored_end)

    def sights(self, start: int = 0, *, seeks: bool = False) -> Iterator[Sight]:
        """Yield the frames from a position on, and note any damage. See `walk` for `seeks`."""
        durable = max(self._proved_end, self._recorded_end)
        for sight in walk(self.snapshot, self.directory, start, durable, seeks=seeks):
            if sight.proved:
                self.damage = self.damage or str(sight.damage)
            self._end = max(self._end, sight.position + (sight.size or 0))
            yield sight
        if 0 < self._end < self._proved_end and not self._is_released(self._proved_end):
            known = position_text(self._proved_end)
            self.damage = self.damage or f"its end is missing: it was durable up to {known}"

    def _is_released(self, position: int) -> bool:
        """Tell whether the log's writer has released a segment since the command began."""
        number = number_of_position(position)
        path = f"{self.directory}/{segment_name(number)}"
        return number in self.segments and not OsFilesystem().exists(path)

    def verify(self) -> None:
        """Check all of it, as `wal verify` does."""
        try:
            checked(OsFilesystem(), self.directory, self._stored_end)
        except CorruptLogError as error:
            self.damage = error.reason
        except IdentityMismatchError as error:
            self.damage = str(error)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            note(f"{self.directory}: not verified: {error.strerror}")

    def note_unlisted(self) -> None:
        """Say so if its node has written frames that are not in the files. Call it after reading to the end."""
        wal = self.owner.snapshot.wal if self.owner and self.owner.snapshot else None
        if wal is not None and wal.unsynced_bytes and 0 < self._end < wal.head_position:
            note(
                f"the newest entries of {self.node_dir.name} are not in its files: with --power-loss,"
                " a node keeps what it has not synced in memory"
            )

    def study(self, start: int = 0) -> None:
        """Read from the segment of `start` to the end, because later records decide the fate of an entry."""
        for sight in walk(self.snapshot, self.directory, start >> 32 << 32):
            self.take(sight)

    def take(self, sight: Sight) -> None:
        """Learn from the next frame."""
        self.outline.take(sight)
        if not self.cluster_id and sight.frame and sight.frame.begins_segment(sight.position >> 32):
            self.cluster_id = decode_checkpoint(sight.frame.body).identity.cluster_id.hex()

    def selected(self, sight: Sight, wanted: Filter) -> list[tuple[int, Action]] | None:
        """Return the matching actions of a frame; None if the frame is not shown."""
        if not wanted.admits(sight):
            return None
        if sight.header is None or sight.damage:
            return []
        kind, actions = sight.header.kind, self.outline.decode(sight)
        if wanted.indexes is None and not wanted.needs_entries:
            return actions or None
        return [x for x in actions if wanted.matches(kind, *x)] or None

    def decoded(self, sights: Iterable[Sight], wanted: Filter) -> Iterator[Decoded]:
        """Yield the matching frames with their meaning."""
        for sight in sights:
            if (actions := self.selected(sight, wanted)) is not None:
                self.count_fsyncs(number_of_position(sight.position))
                yield self.outline.explain(sight, actions)

    def count_fsyncs(self, segment: int) -> None:
        """Let the outline know the fsyncs of a segment."""
        if segment != self.outline.segment:
            for sight in walk_segment(self.snapshot, self.directory, position_at(segment, 0)):
                self.outline.take_sync(sight)


def inform(logs: Sequence[Log], report: OwnerReport | None, groups: Iterable[int]) -> None:
    """Add what the cluster that owns the logs says of their entries, with the effects in `groups`.

    Call it after reading them.
    """
    owned = [log for log in logs if log.cluster_id and log.outline.is_raft]
    if report is None and data_dir_of(log.directory for log in owned):
        note(
            "the cluster does not answer, and a WAL has no commit index, so some fates are unknown (–),"
            " and entries without an effect are not marked"
        )
    if report is None or not owned or report.cluster_id != owned[0].cluster_id:
        return
    evidence = owned[0].outline.evidence
    take_status(evidence, report.frame)
    ask_effects(evidence, report.data_dir, report.frame, groups)
    for log in owned:
        log.outline.take_durable(report.node_of(log.directory))


def note_forgotten(commits: Commits, index: int) -> None:
    """Say so if the nodes no longer know the effect of a committed entry that was shown."""
    first = min((each.known.start for each in commits.effects if each.known), default=0)
    if index < first:
        note(f"the nodes no longer know which entries before {first:,} had no effect")


def action_document(action: Action, effect: Effect | None) -> Document:
    """Return an action for JSON."""
    key = None if action.key is None else reversible(action.key)
    return {"kind": action.kind, "key": key, "text": action.text(shown), "effect": effect}


def note_no_match(wanted: Filter) -> None:
    """Say why the output is empty, if a filter is the cause."""
    if wanted != Filter():
        note(
            'nothing matches; "raftdeck wal stat" shows the groups and indexes that a log still has'
        )
