"""Which regions a cluster can lose now, with the nodes that are already down."""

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
    """Say for each region who needs it, as in "the quorum needs"; "" if it may fail. Empty for an unknown system."""
    if not (has_roles(frame) and is_plain(frame)) or not all(x.needs_majority for x in frame.parts):
        return {}
    connected = set(frame.connected(group))
    found = {}
    healthy = {x for x in connected if frame.obstacle(x, group) is None}
    for name, nodes in frame.hardware.by_region(x.node for x in frame.nodes).items():
        rest = tuple(sorted(connected.difference(nodes)))
        left = frame._connected(group, rest, rest)
        if connected.isdisjoint(nodes):
            found[name] = OUT
        elif set(frame.learners(group)).issuperset(nodes):
            found[name] = _danger_to_logs(frame, healthy.difference(nodes))
        elif spare_nodes(frame, group, left) < 0:
            found[name] = "the quorum needs"
        elif frame.as_last_reported().leader(group) is None:
            found[name] = "the election may need"
        else:
            found[name] = _danger_to_logs(frame, healthy.intersection(left))
    return found


def outlook(found: Mapping[str, str]) -> str:
    """Put `dangers` into one line."""
    by_reason: dict[str, list[str]] = {"": []}
    for name, reason in found.items():
        by_reason.setdefault(reason, []).append(name)
    spare = by_reason.pop("")
    which = "one" if by_reason else "any one"
    first = f"{which} region may fail: {', '.join(spare)}" if spare else "NO REGION TO SPARE"
    return "; ".join([first, *(f"{why} {', '.join(names)}" for why, names in by_reason.items())])


def _danger_to_logs(frame: ClusterFrame, left: Set[int]) -> str:
    every = dict.fromkeys(x for report in reports(frame).values() for x in placed_sets(report))
    for node_set, regions in every:
        placement = placement_of(node_set, regions)
        if node_set.is_open:
            is_safe = placement.can_seal(left) and placement.can_read(left)
        else:
            is_safe = _keeps_records(frame, placement, left)
        if not is_safe or len(left) < node_set.nodes_min:
            return f"log {node_set.log} needs"
    return ""


def _keeps_records(frame: ClusterFrame, placement: Placement, left: Set[int]) -> bool:
    """Tell whether closed epochs stay readable. Only W copies are certain, and those of nodes that have repaired."""
    how = placement.replication
    logs = {x.node: x.reported.dlog for x in frame.nodes if x.reported and x.reported.dlog}
    stored = {node: dict(report.copysets) for node, report in logs.items()}
    repaired = [
        n for n, x in logs.items() if n in left and x.members and not (x.repairing or x.missing)
    ]
    copysets = set(placement.copysets)
    if len(stored) == len(frame.nodes) and all(len(x) < ROWS_MAX for x in stored.values()):
        copysets &= {copyset for own in stored.values() for copyset in own}
    return all(
        min(how.w, len(copyset)) - len(set(copyset) - left) >= how.r
        or sum(node in copyset or copyset in stored[node] for node in repaired) >= how.r
        for copyset in copysets
    )
