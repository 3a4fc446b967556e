"""Gathers the logs and the archive that agree with one state of group 0, for a backup or a recovery."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

import msgspec

from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.logs import Logs, LogTotals, Loss, Manifest
from cluster.services.backup.outcomes import Outcomes
from cluster.services.backup.own_keys import OwnKeys, archive_root
from cluster.services.backup.partitions import Rebuilt
from cluster.services.backup.record_files import RecordFiles
from cluster.services.backup.segments import ArchiveFiles
from cluster.services.sql.catalog import Segment, View, id_of
from node.dlog.epochs import PartitionState, unpack_state
from node.dlog.records import unpack_records
from node.kv.chunks import read_rows
from node.kv.model import Item
from wal import OsFilesystem

PERCOLATOR_LOSS: Final = Loss(
    "transaction",
    "the latest Percolator transactions may be incomplete: their keys are in several Raft groups,"
    " whose states are from different moments",
)


@dataclass(frozen=True, slots=True)
class Sources:
    """What was read of a cluster."""

    spec: ClusterSpec
    states: Mapping[int, PartitionState]
    own: OwnKeys
    files: RecordFiles
    live: bool
    """Whether these three were read in this order from a running cluster. Otherwise any may be outdated."""
    later: Set[int] = field(default=frozenset(), kw_only=True)
    """The partitions that were created after `own` was read."""


class _ViewState(msgspec.Struct):
    offsets: list[dict[int, int]]


def _items(chunks: Iterator[bytes]) -> Iterator[Item]:
    return (x for _, x, _ in chain.from_iterable(read_rows(chunks)) if isinstance(x, Item))


def partition_states(chunks: Iterator[bytes]) -> dict[int, PartitionState]:
    """Return the states in the snapshot of a group of partitions."""
    return {int(item.key): unpack_state(int(item.key), item.value) for item in _items(chunks)}


def has_percolator_rows(chunks: Iterator[bytes], after: int = 0) -> bool:
    """Tell whether a Percolator transaction has written to a group after a revision."""
    return any(x.mod_revision > after and x.key.startswith(b"/percolator/") for x in _items(chunks))


def gather(sources: Sources, fs: OsFilesystem, known: Iterable[Loss] = ()) -> Logs:
    """Decide what is kept. `known` are further losses for the manifest. Raises `CommandError`."""
    own, live = sources.own, sources.live
    logs = {
        id_of(log): [
            Rebuilt(log, n, sources.states.get(x.id, PartitionState()), sources.files, live=live)
            for n, x in enumerate(log.partitions)
        ]
        for log in own.catalog.logs
    }
    partitions = list(chain.from_iterable(logs.values()))
    outcomes = Outcomes(own, partitions, live=live)
    views = own.decoded(archive_root(sources.spec.cluster_id) + b"views/", View).values()
    of_views = [loss for view in views for loss in _follow_view(view, logs, outcomes)]
    archive = ArchiveFiles(sources.spec, own, fs)
    if not live:
        archive.adopt_unlisted()
    segments = defaultdict[int, list[Segment]](list)
    for partition in partitions:
        segments[id_of(partition.log)] += archive.chain(partition)
    losses = [loss for partition in partitions for loss in partition.losses()]
    losses += (*_without_log(sources), *outcomes.losses(), *archive.losses, *of_views, *known)
    losses.sort(key=lambda loss: loss.kind in ("tail", "transaction"))  # certain ones first
    outcomes.finish()
    manifest = Manifest(
        {partition.id: partition.state() for partition in partitions},
        dict(segments),
        sum(len(partition.copies) for partition in partitions),
        [_totals(its, segments[log]) for log, its in logs.items()],
        losses,
    )
    return Logs(
        manifest,
        lambda: (x.batch(copy) for x in partitions for copy in x.copies),
        archive.content,
        live,
    )


def _totals(partitions: list[Rebuilt], segments: list[Segment]) -> LogTotals:
    records = sum(
        copy.head.end - max(copy.head.offset, partition.stored.start)
        for partition in partitions
        for copy in partition.copies
        if not copy.head.origin.marker
    )
    rows = sum(segment.rows for segment in segments)
    return LogTotals(partitions[0].log.name, len(partitions), records, rows)


def _without_log(sources: Sources) -> Iterator[Loss]:
    """Yield the records of partitions that the catalog does not know."""
    known = sources.own.catalog.partition_ids.union(sources.later)
    for partition, copies in sorted(sources.files.copies.items()):
        if partition not in known:
            count = sum(copy.head.count for copy in copies.values())
            text = f"{count:,} records of the partition with id {partition}: the catalog has no log for it"
            yield Loss("records", text)


def _follow_view(view: View, logs: Mapping[int, list[Rebuilt]], outcomes: Outcomes) -> list[Loss]:
    """Extend the sources of a view to its committed position, so that it skips no new record."""
    if not view.ids or not logs.keys() >= set(view.ids):
        return []  # the view reports that one of its logs was removed
    _, (states, *_), *sources = (logs[log] for log in view.ids)
    _reach(sources, [dict(enumerate(starts)) for starts in view.starts])
    origins = [*(copy.head.origin for copy in states.copies), *outcomes.markers(states)]
    newest = max((x.transaction for x in origins if x.marker == "commit"), default=None)
    if newest is None and not (states.start or states.gaps):
        return []
    encoded = b"".join(
        record.value or b""
        for copy in states.copies
        if copy.head.origin.transaction == newest
        for record in unpack_records(states.batch(copy).payload)
        if record is not None
    )
    lost = [
        Loss("view", f"the state of the view {view.name}: remove the view, and create it again")
    ]
    try:
        positions = msgspec.json.decode(encoded, type=_ViewState).offsets
    except msgspec.DecodeError:
        return lost
    _reach(sources, positions)
    return lost if states.gaps and states.gaps[-1].stop > states.start else []


def _reach(logs: list[list[Rebuilt]], positions: list[dict[int, int]]) -> None:
    for partitions, offsets in zip(logs, positions, strict=False):
        for partition in partitions:
            partition.reach(offsets.get(partition.number, 0))
