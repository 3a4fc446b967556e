"""The distributed logs in a `ClusterFrame`, put together from the nodes' reports (`DlogSnapshot`).

The *catalog* lists all logs. A log has partitions, and a *row* is the status of one partition. A partition's
*sequencer* (leader) assigns offsets, and *releases* a record to readers once it is stored. A *copyset* is the set of
nodes that store a record.
"""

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
    """Return the status of the distributed logs on each node that answers."""
    return {
        node_frame.node: node_frame.snapshot.dlog
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot and node_frame.snapshot.dlog
    }


def partitions(frame: ClusterFrame) -> list[PartitionSnapshot]:
    """Return the status of each partition, sorted by log and number."""
    rows = (row for report in reports(frame).values() for row in report.partitions)
    # Several nodes may report a partition. The highest term wins, and within it a row that names a sequencer.
    newest = {row.id: row for row in sorted(rows, key=lambda row: (row.term, row.sequencer))}
    found = (_with_cuts(row, frame) for row in newest.values())
    return sorted(found, key=lambda row: (row.log, row.number))


def _with_cuts(row: PartitionSnapshot, frame: ClusterFrame) -> PartitionSnapshot:
    """Return the partition with a `problem` if a fault cuts it off from too many storage nodes.

    An idle sequencer cannot know that a fault would stop its next record.
    """
    cut = frame.cut_stores(row)
    able = {node_frame.node for node_frame in frame.nodes if node_frame.fresh} - cut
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
    """Return the consumer groups with their lags, the largest lag first."""
    by_node = reports(frame)
    rows = {row.id: row for row in partitions(frame)}
    # The leader of group 0 reports the consumer groups. Without its report, use the one that has the most.
    fullest = max(by_node.values(), key=lambda report: len(report.groups), default=DlogSnapshot())
    report = by_node.get(frame.leader() or 0, fullest)
    has_all_rows = len(rows) >= report.total  # then a partition without a row was removed
    result = []
    for group in report.groups:
        committed = [
            (rows[partition], offset) for partition, offset in group.offsets if partition in rows
        ]
        if not committed and group.members == 0 and has_all_rows:
            continue  # the group has no members, and no offset in a partition that still exists
        covers_group = has_all_rows or len(committed) == len(group.offsets)
        are_ends_known = all(row.phase in ("active", "ended") for row, _ in committed)
        behind = None
        if committed and covers_group and are_ends_known:
            # Count from the start of the partition if the records before it are trimmed.
            behind = sum(max(0, row.released - max(row.start, offset)) for row, offset in committed)
        logs = tuple(sorted({row.log for row, _ in committed}))
        result.append(Lag(group, logs, behind))
    return sorted(result, key=lambda lag: (-(lag.offsets or 0), lag.group.name))


def copysets(frame: ClusterFrame) -> Counter[Nodes]:
    """Return how many records each copyset has: the most that any of its nodes reports."""
    found: Counter[Nodes] = Counter()
    for report in reports(frame).values():
        found |= Counter(dict(report.copysets))  # `|` keeps the larger count
    return found


def is_repaired(frame: ClusterFrame) -> bool:
    """Tell whether all nodes answer, and each has as many records of a copyset as the copyset's other nodes."""
    stored = {node: dict(report.copysets) for node, report in reports(frame).items()}
    return len(stored) == len(frame.nodes) and all(
        stored[node].get(copyset) == records
        for copyset, records in copysets(frame).items()
        for node in stored.keys() & copyset
    )


def stopped(frame: ClusterFrame) -> list[str]:
    """Return a line for each partition that takes no records now, with the reason."""
    if lacks_catalog(frame):
        return [NO_CATALOG]
    return [
        f"log {row.log}, partition {row.number} is stopped: {row.problem or _PHASES[row.phase]}"
        for row in partitions(frame)
        if row.problem or row.phase in _PHASES
    ]


def without_sequencer(frame: ClusterFrame) -> list[str]:
    """Return at most one line about the partitions that wait for an election.

    `troubles` leaves these out, because most elections end at once.
    """
    rows = [row for row in partitions(frame) if row.phase == "electing" and not row.problem]
    if not rows:
        return []
    first = rows[0]
    more = f" (and {len(rows) - 1} more)" if len(rows) > 1 else ""
    return [f"log {first.log}, partition {first.number}{more}: {_PHASES[first.phase]}"]


def lacks_catalog(frame: ClusterFrame) -> bool:
    """Tell whether the nodes store records, but know of no log at all."""
    all_reports = reports(frame).values()
    return any(report.lacks_catalog for report in all_reports) and not any(
        report.total for report in all_reports
    )


def repairs(frame: ClusterFrame) -> list[str]:
    """Return a line for each node that may still lack copies of records; empty if there are no partitions."""
    by_node = reports(frame)
    if not any(report.total for report in by_node.values()):
        return []
    # Pairs of a partition and the offset up to which, by its sequencer, every node must have checked its copies.
    due = [position for report in by_node.values() for position in report.due]

    def lacks_copies(report: DlogSnapshot) -> bool:
        """Tell whether a node is repairing, or has not checked a partition up to the offset that is due."""
        checked = dict(report.checked)
        return bool(report.repairing) or any(
            checked.get(partition, 0) < offset for partition, offset in due
        )

    # A node also counts if it sends no report, or an incomplete one, which has no `members`.
    return [
        f"{frame.names(node_frame.node)} is still checking its copies of log records"
        for node_frame in frame.nodes
        if node_frame.node not in by_node
        or not by_node[node_frame.node].members
        or lacks_copies(by_node[node_frame.node])
    ]


def unlisted(frame: ClusterFrame) -> set[int]:
    """Return the partitions whose records some node stores, but which no node finds in the catalog.

    One node alone may just not have seen a new log yet.
    """
    all_reports = reports(frame).values()
    # `checked` has an item for each partition that a node knows from the catalog.
    listed = {partition for report in all_reports for partition, _ in report.checked}
    return {partition for report in all_reports for partition in report.unlisted} - listed


def troubles(frame: ClusterFrame) -> list[str]:
    """Return up to five warnings about the distributed logs: stuck partitions, blocked retention, missing records."""
    if lacks_catalog(frame):
        return [NO_CATALOG]
    all_reports = reports(frame).values()
    rows = partitions(frame)
    lines = []
    if stuck := [row for row in rows if row.problem]:
        first = stuck[0]
        more = f" (and {len(stuck) - 1} more)" if len(stuck) > 1 else ""
        lines.append(f"log {first.log}, partition {first.number}{more}: {first.problem}")
    if unlisted(frame):
        lines.append(UNLISTED)
    held_ids = {partition for report in all_reports for partition in report.held}
    if held := next((row for row in rows if row.id in held_ids), None):
        lines.append(
            f"log {held.log}, partition {held.number}: retention waits for an open transaction;"
            " see: raftdeck dlog transactions"
        )
    if needed := {node for report in all_reports for node in report.retention_needs}:
        lines.append(
            f"retention waits for {_names(needed)}, which may have records of transactions"
        )
    return lines + (missing_records(frame) or _lost_records(frame))


def awaits_records(report: DlogSnapshot, frame: ClusterFrame) -> bool:
    """Tell whether the records that a node misses may still be on a member that does not answer, and so are not lost."""
    if not report.missing:
        return False
    if not report.members:  # it has not read the catalog yet
        return True
    # The frame adds the members that are leaving. `needed` are the nodes that may have the only copy.
    members = {*report.members, *(node_frame.node for node_frame in frame.nodes)}
    return not members.isdisjoint(report.needed)


def missing_records(frame: ClusterFrame) -> list[str]:
    """Say in one line how many released records cannot be read until a member answers, if there are any."""
    count = max(
        (report.missing for report in reports(frame).values() if awaits_records(report, frame)),
        default=0,
    )
    records = counted(count, "record of logs has", "records of logs have")
    return [f"{records} no copy on the nodes that answer"] if count else []


def _lost_records(frame: ClusterFrame) -> list[str]:
    """Say in one line how many records are lost for good, if there are any.

    Call this only if `missing_records` is empty: then no member can still have a missing record.
    """
    count = max((report.missing for report in reports(frame).values()), default=0)
    line = (
        f"{counted(count, 'record of logs is', 'records of logs are')} lost; `raftdeck dlog consume LOG` names their offsets,"
        " and `raftdeck dlog trim` past them ends this warning"
    )
    return [line] if count else []


def _names(nodes: Iterable[int]) -> str:
    return ", ".join(map(NUMBERED, sorted(nodes)))
