"""Opens the logs that `wal dump` and `wal tail` show, and selects their entries."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.paths import SPEC_FILE
from cluster.operate.wal_entries import (
    Decoded,
    Evidence,
    Outline,
    take_status,
)
from cluster.operate.wal_table import shown
from dashboard.cli.common.output import note
from dashboard.cli.repair.log_files import log_directory, told
from node.kv.actions import Action
from wal.bookmark import read_bookmark
from wal.errors import CorruptLogError
from wal.filesystem import OsFilesystem
from wal.frame import Kind
from wal.recovery import segment_numbers
from wal.sealed import read_sealed
from wal.segment import decode_checkpoint, number_of_position, position_at
from wal.tools.plain import is_plain
from wal.tools.show import Document, group_of
from wal.tools.survey import Sight, Snapshot, walk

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

    def __init__(self, given: str, evidence: Evidence) -> None:
        self.directory = directory = log_directory(given)
        self.outline = Outline(directory, evidence)
        self.node_dir = Path(directory).resolve().parent
        self.cluster_id, self.node, self.is_damaged = "", 0, False
        with told(directory):
            self.snapshot = Snapshot(OsFilesystem(), directory)
            self.segments = segment_numbers(self.snapshot, directory)
            self.is_plain = is_plain(self.snapshot, directory)
            try:
                self.outline.durable = read_sealed(self.snapshot, directory) or 0
                if (bookmark := read_bookmark(self.snapshot, directory)) is not None:
                    self.outline.durable = max(self.outline.durable, bookmark.end)
            except CorruptLogError as error:
                note(f"Error: {error.reason}")
                self.is_damaged = True
        self._proved_end = self.outline.durable

    def sights(self, start: int = 0, *, seeks: bool = False) -> Iterator[Sight]:
        """Yield the frames from a position on, and note any damage. See `walk` for `seeks`."""
        for sight in walk(self.snapshot, self.directory, start, self._proved_end, seeks=seeks):
            self.is_damaged = self.is_damaged or sight.proved
            yield sight

    def study(self, start: int = 0) -> None:
        """Read from the segment of `start` to the end, because later records decide the fate of an entry."""
        for sight in walk(self.snapshot, self.directory, start >> 32 << 32):
            self.take(sight)

    def take(self, sight: Sight) -> None:
        """Learn from the next frame."""
        self.outline.take(sight)
        if not self.node and sight.frame and sight.frame.begins_segment(sight.position >> 32):
            owner = decode_checkpoint(sight.frame.body).identity
            self.cluster_id, self.node = owner.cluster_id.hex(), owner.node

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
            sights = walk(self.snapshot, self.directory, position_at(segment, 0))
            for sight in takewhile(lambda x: number_of_position(x.position) == segment, sights):
                self.outline.take_sync(sight)


def ask_nodes(logs: Sequence[Log]) -> None:
    """Add the status of the cluster that owns the logs.

    Call it after reading, so that the status is newer than every entry.
    """
    owned = [log for log in logs if log.cluster_id and log.outline.is_raft]
    places = dict.fromkeys(
        x.node_dir.parent for x in owned if (x.node_dir.parent / SPEC_FILE).is_file()
    )
    for data_dir in places:
        from cluster.emulator.local import LocalCluster

        with suppress(CommandError), LocalCluster.attach(data_dir) as cluster:
            frame = cluster.frame()
            if cluster.spec.cluster_id == owned[0].cluster_id:
                take_status(owned[0].outline.evidence, frame)
                for log in owned:
                    if log.node_dir == data_dir / frame.names(log.node):  # and not a copy of it
                        log.outline.take_durable(frame, log.node)
            return
    if places:
        note(
            "the cluster does not answer, and a WAL has no commit index, so some fates are unknown (–)"
        )


def action_document(action: Action) -> Document:
    """Return an action for JSON."""
    key = None if action.key is None else action.key.decode(errors="backslashreplace")
    return {"kind": action.kind, "key": key, "text": action.text(shown)}


def note_no_match(wanted: Filter) -> None:
    """Say why the output is empty, if a filter is the cause."""
    if wanted != Filter():
        note(
            'nothing matches; "raftdeck wal stat" shows the groups and indexes that a log still has'
        )
