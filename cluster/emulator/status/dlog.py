"""The distributed log in a `ClusterFrame`, put together from what the nodes say."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.common.names import NUMBERED
from cluster.common.text.plurals import counted
from cluster.emulator.status.frames import ClusterFrame
from node.dlog.catalog import CATALOG_KEY, REMEDY, UNLISTED
from node.dlog.records import Nodes
from node.dlog.status import ConsumerGroupSnapshot, DlogSnapshot, PartitionSnapshot

_PHASES: Final = {
    "electing": "it has no sequencer",
    "sealing": "its sequencer is sealing the last epoch",
    "recovering": "its sequencer is recovering the last epoch",
    "opening": "its sequencer is opening an epoch",
}
"""The phases in which a partition waits."""
NO_CATALOG: Final = (
    f"all logs are stopped: the nodes store records, but the key {CATALOG_KEY.decode()} is deleted"
    f" or damaged; {REMEDY}"
)


def reports(frame: ClusterFrame) -> dict[int, DlogSnapshot]:
    """Return the status of the nodes that answer."""
    return {
        x.node: x.snapshot.dlog for x in frame.nodes if x.fresh and x.snapshot and x.snapshot.dlog
    }


def partitions(frame: ClusterFrame) -> list[PartitionSnapshot]:
    """Return the newest row of each partition, by log and number."""
    rows = (row for report in reports(frame).values() for row in report.partitions)
    newest = {row.id: row for row in sorted(rows, key=lambda row: (row.term, row.sequencer))}
    found = (_with_cuts(row, frame) for row in newest.values())
    return sorted(found, key=lambda row: (row.log, row.number))


def _with_cuts(row: PartitionSnapshot, frame: ClusterFrame) -> PartitionSnapshot:
    """An idle sequencer cannot know that a fault would stop its next record."""
    cut = frame.cut_stores(row)
    able = {x.node for x in frame.nodes if x.fresh} - cut
    if row.problem or not cut or row.placement.can_write(able):
        return row
    return replace(
        row, problem=f"a fault cuts the records from {frame.names(row.sequencer)} to {_names(cut)}"
    )


class Lag(NamedTuple):
    """How far a consumer group is behind, in the partitions in which it has committed an offset."""

    group: ConsumerGroupSnapshot
    logs: tuple[str, ...]
    offsets: int | None
    """None if it has committed nothing, or if the end of a partition is unknown."""


def lags(frame: ClusterFrame) -> list[Lag]:
    """Return the consumer groups, the largest lag first."""
    found = reports(frame)
    rows = {row.id: row for row in partitions(frame)}
    fullest = max(found.values(), key=lambda x: len(x.groups), default=DlogSnapshot())
    report = found.get(frame.leader() or 0, fullest)
    is_complete = len(rows) >= report.total  # then a partition without a row was removed
    result = []
    for group in report.groups:
        own = [
            (rows[partition], offset) for partition, offset in group.offsets if partition in rows
        ]
        is_known = own and (is_complete or len(own) == len(group.offsets))
        is_known = is_known and all(row.phase in ("active", "ended") for row, _ in own)
        lag = sum(max(0, row.released - max(row.start, offset)) for row, offset in own)
        logs = tuple(sorted({row.log for row, _ in own}))
        if own or group.members != 0 or not is_complete:
            result.append(Lag(group, logs, lag if is_known else None))
    return sorted(result, key=lambda x: (-(x.offsets or 0), x.group.name))


def copysets(frame: ClusterFrame) -> Counter[Nodes]:
    """Return how many records each copyset has."""
    found: Counter[Nodes] = Counter()
    for report in reports(frame).values():
        found |= Counter(dict(report.copysets))
    return found


def is_repaired(frame: ClusterFrame) -> bool:
    """Tell whether all nodes answer, and each has as many records of a copyset as the other members."""
    found = {node: dict(report.copysets) for node, report in reports(frame).items()}
    return len(found) == len(frame.nodes) and all(
        found[node].get(copyset) == records
        for copyset, records in copysets(frame).items()
        for node in found.keys() & copyset
    )


def stopped(frame: ClusterFrame) -> list[str]:
    """Say of each partition that takes no records now which one it is, and why."""
    if lacks_catalog(frame):
        return [NO_CATALOG]
    return [
        f"log {row.log}, partition {row.number} is stopped: {row.problem or _PHASES[row.phase]}"
        for row in partitions(frame)
        if row.problem or row.phase in _PHASES
    ]


def without_sequencer(frame: ClusterFrame) -> list[str]:
    """Name the first partition that waits for an election. `troubles` leaves these out, as most end at once."""
    rows = [row for row in partitions(frame) if row.phase == "electing" and not row.problem]
    more = f" (and {len(rows) - 1} more)" if len(rows) > 1 else ""
    return [f"log {x.log}, partition {x.number}{more}: {_PHASES[x.phase]}" for x in rows[:1]]


def lacks_catalog(frame: ClusterFrame) -> bool:
    """Tell whether the nodes store records, but know of no log at all."""
    every = reports(frame).values()
    return any(x.lacks_catalog for x in every) and not any(x.total for x in every)


def repairs(frame: ClusterFrame) -> list[str]:
    """Name each node that may still lack copies of records."""
    found = reports(frame)
    if not any(report.total for report in found.values()):
        return []
    due = [each for report in found.values() for each in report.due]

    def lacks_copies(report: DlogSnapshot) -> bool:
        checked = dict(report.checked)
        return bool(report.repairing) or any(checked.get(x, 0) < offset for x, offset in due)

    return [
        f"{frame.names(x.node)} is still checking its copies of log records"
        for x in frame.nodes
        if x.node not in found or not found[x.node].members or lacks_copies(found[x.node])
    ]


def unlisted(frame: ClusterFrame) -> set[int]:
    """Return the partitions whose records some node stores, but which no node finds in the catalog.

    One node alone may just not have seen a new log yet.
    """
    every = reports(frame).values()
    listed = {partition for report in every for partition, _ in report.checked}
    return {partition for report in every for partition in report.unlisted} - listed


def troubles(frame: ClusterFrame) -> list[str]:
    """Say what is wrong with the logs, in at most five lines."""
    every = reports(frame).values()
    if lacks_catalog(frame):
        return [NO_CATALOG]
    stuck = [row for row in partitions(frame) if row.problem]
    more = f" (and {len(stuck) - 1} more)" if len(stuck) > 1 else ""
    lines = [f"log {row.log}, partition {row.number}{more}: {row.problem}" for row in stuck[:1]]
    if unlisted(frame):
        lines.append(UNLISTED)
    held = {partition for report in every for partition in report.held}
    lines += [
        f"log {row.log}, partition {row.number}: retention waits for an open transaction;"
        " see: raftdeck dlog transactions"
        for row in (partitions(frame) if held else ())
        if row.id in held
    ][:1]
    if needed := {node for report in every for node in report.retention_needs}:
        lines.append(
            f"retention waits for {_names(needed)}, which may have records of transactions"
        )
    return lines + (missing_records(frame) or _lost_records(frame))


def awaits_records(report: DlogSnapshot, frame: ClusterFrame) -> bool:
    """Tell whether a node misses records that a silent member, even a leaving one, may still have."""
    current = {*report.members, *(each.node for each in frame.nodes)}
    return bool(report.missing) and (not report.members or not current.isdisjoint(report.needed))


def missing_records(frame: ClusterFrame) -> list[str]:
    """Say in one line how many released records cannot be read until a member answers, if there are any."""
    count = max((x.missing for x in reports(frame).values() if awaits_records(x, frame)), default=0)
    records = counted(count, "record of logs has", "records of logs have")
    return [f"{records} no copy on the nodes that answer"] if count else []


def _lost_records(frame: ClusterFrame) -> list[str]:
    count = max((report.missing for report in reports(frame).values()), default=0)
    line = (
        f"{counted(count, 'record of logs is', 'records of logs are')} lost; `raftdeck dlog consume LOG` names their offsets,"
        " and `raftdeck dlog trim` past them ends this warning"
    )
    return [line] if count else []


def _names(nodes: Iterable[int]) -> str:
    return ", ".join(map(NUMBERED, sorted(nodes)))
