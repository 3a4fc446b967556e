"""Which regions a cluster can lose now, with the nodes that are already down.

A distributed log stores each record on a *copyset*, a subset of its *node set*. An *epoch* is a stretch of the log with
one node set. It is *open* while it takes writes, and must be *sealed* before the next one begins.
"""

from collections.abc import Mapping, Set
from typing import Final

from cluster.emulator.status.dlog import reports
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.parts import is_plain
from cluster.emulator.status.readiness import spare_nodes
from cluster.emulator.status.symbols import has_roles
from node.dlog.quorums import Placement
from node.dlog.status import ROWS_MAX, placed_sets, placement_of

OUT: Final = "already out:"


def dangers(frame: ClusterFrame, group: int = 0) -> dict[str, str]:
    """Return, for each region, what needs it: words such as "the quorum needs", which `outlook` puts before its name.

    The text is "" if the region may fail, and `OUT` if none of its nodes is connected. The result is empty unless the
    system has one leader and one majority.
    """
    needs_majority = all(part.needs_majority for part in frame.parts)
    if not (has_roles(frame) and is_plain(frame) and needs_majority):
        return {}
    connected = set(frame.connected(group))
    healthy = {node for node in connected if frame.obstacle(node, group) is None}
    regions = frame.hardware.by_region(node_frame.node for node_frame in frame.nodes)
    needed_by = {}
    for name, nodes in regions.items():
        outside = tuple(sorted(connected.difference(nodes)))
        # The nodes outside this region that could still work together, in spite of any cut links.
        remaining = frame._connected(group, reachable=outside, fresh=outside)
        if connected.isdisjoint(nodes):
            needed_by[name] = OUT
        elif set(frame.learners(group)).issuperset(nodes):  # no quorum needs learners
            needed_by[name] = _danger_to_logs(frame, healthy.difference(nodes))
        elif spare_nodes(frame, group, remaining) < 0:
            needed_by[name] = "the quorum needs"
        elif frame.as_last_reported().leader(group) is None:
            needed_by[name] = "the election may need"
        else:
            needed_by[name] = _danger_to_logs(frame, healthy.intersection(remaining))
    return needed_by


def outlook(needed_by: Mapping[str, str]) -> str:
    """Turn the result of `dangers` into one line: "one region may fail: eu; the quorum needs us"."""
    by_reason: dict[str, list[str]] = {"": []}
    for name, reason in needed_by.items():
        by_reason.setdefault(reason, []).append(name)
    spare = by_reason.pop("")  # nothing needs these regions
    which = "one" if by_reason else "any one"
    first = f"{which} region may fail: {', '.join(spare)}" if spare else "NO REGION TO SPARE"
    return "; ".join([first, *(f"{why} {', '.join(names)}" for why, names in by_reason.items())])


def _danger_to_logs(frame: ClusterFrame, remaining: Set[int]) -> str:
    """Return "log NAME needs" for the first distributed log that the remaining nodes cannot serve; else ""."""
    node_sets = dict.fromkeys(
        placed_set for report in reports(frame).values() for placed_set in placed_sets(report)
    )
    for node_set, regions in node_sets:
        placement = placement_of(node_set, regions)
        # An open epoch must be sealed and read after the failure. A closed one only has to stay readable.
        if node_set.is_open:
            is_safe = placement.can_seal(remaining) and placement.can_read(remaining)
        else:
            is_safe = _keeps_records(frame, placement, remaining)
        if not is_safe or len(remaining) < node_set.nodes_min:
            return f"log {node_set.log} needs"
    return ""


def _keeps_records(frame: ClusterFrame, placement: Placement, remaining: Set[int]) -> bool:
    """Tell whether the closed epochs of a log stay readable from the remaining nodes.

    Each copyset must be sure to keep a read quorum of copies. Two counts are sure, and the larger one is used: the
    write quorum less the lost nodes, and the remaining nodes that have finished their repair.
    """
    write_quorum = placement.replication.w
    read_quorum = placement.replication.r
    logs = {
        node_frame.node: node_frame.reported.dlog
        for node_frame in frame.nodes
        if node_frame.reported and node_frame.reported.dlog
    }
    stored = {node: dict(report.copysets) for node, report in logs.items()}
    # `members` is empty until a node has caught up, and until then its other fields may be old.
    repaired = [
        node
        for node, report in logs.items()
        if node in remaining and report.members and not (report.repairing or report.missing)
    ]
    copysets = set(placement.copysets)
    # A status lists at most `ROWS_MAX` copysets, so a full list may have been cut short.
    are_reports_complete = len(stored) == len(frame.nodes) and all(
        len(counts) < ROWS_MAX for counts in stored.values()
    )
    if are_reports_complete:  # then a copyset that no node reports has no records
        copysets &= {copyset for counts in stored.values() for copyset in counts}
    for copyset in copysets:
        written_copies = min(write_quorum, len(copyset)) - len(set(copyset) - remaining)
        repaired_copies = sum(node in copyset or copyset in stored[node] for node in repaired)
        if max(written_copies, repaired_copies) < read_quorum:
            return False
    return True
