"""Refuses a change of the members that would stop a distributed log, or lose its records.

Every change of the members ends the open epochs. The next sequencer must then seal them, and a node that has
left can never answer.
"""

from collections.abc import Set

from cluster.common.exits import UnavailableError
from cluster.emulator.status.dlog import awaits_records, reports, unlisted
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.rescue import remedy
from node.dlog.catalog import UNLISTED
from node.dlog.copysets import with_substitutes
from node.dlog.host import names
from node.dlog.status import DlogSnapshot, NodeSet, placed_sets, placement_of


def check_logs(frame: ClusterFrame, members: Set[int], leaving: Set[int], joining: int) -> None:
    """Raise `CommandError` unless all logs continue after the change. A frozen node counts as alive."""
    alive = {part.node for part in frame.nodes if part.process.state.alive}
    damaged = {part.node for part in frame.nodes if remedy(frame, part) in ("heal", None)}
    found = reports(frame)
    every = list(found.values())
    current = [report for report in every if report.members] or every
    if leaving and (unlisted(frame) or any(report.lacks_catalog for report in current)):
        raise UnavailableError(
            f"{names(leaving)} cannot leave, and nothing was changed: {UNLISTED}"
        )
    node_sets = dict.fromkeys(placed for report in current for placed in placed_sets(report))
    complete = {
        reporter: report for reporter, report in found.items() if not awaits_records(report, frame)
    }
    for node_set, regions in sorted(node_sets, key=lambda each: not each[0].is_open):
        repaired = {
            reporter
            for reporter, report in complete.items()
            if _has_repaired(report, node_set, members)
        }
        if danger := danger_to(
            node_set,
            members,
            alive,
            leaving,
            joining,
            repaired=repaired,
            damaged=damaged,
            regions=regions,
        ):
            refused = f"{names(leaving)} cannot leave" if leaving else "no node can join"
            raise UnavailableError(f"{refused}, and nothing was changed: {danger}")


def _has_repaired(report: DlogSnapshot, node_set: NodeSet, members: Set[int]) -> bool:
    """Tell whether a node knows a node set, and has looked for every record of its own copysets."""
    is_known = node_set._replace(log="") in (known._replace(log="") for known in report.node_sets)
    return is_known and set(report.members) == members and not report.behind


def danger_to(
    node_set: NodeSet,
    members: Set[int],
    alive: Set[int],
    leaving: Set[int],
    joining: int,
    *,
    repaired: Set[int] = frozenset(),
    damaged: Set[int] = frozenset(),
    regions: tuple[str, ...] = (),
) -> str:
    """Say what the change would do to the epochs on a node set, and what to do instead; or nothing.

    Only W nodes of a copyset are sure to have a record, and those that have `repaired` the node set.
    The advice leaves out `damaged` nodes, which would refuse to start.
    """
    log = node_set.log
    placement = placement_of(node_set, regions)
    down = members - alive
    if not node_set.is_open:
        for copyset in placement.copysets:
            holders = set(with_substitutes(copyset, tuple(sorted(members))))
            is_exposed = len(set(copyset) - alive) >= min(placement.replication.w, len(copyset))
            if is_exposed and holders & down & leaving and not holders & alive & repaired:
                return (
                    f"log {log} may lose records that are only on {names(holders & down)}."
                    f" {_start(holders & down - damaged)}If the data is gone, run node remove or replace with --logs stop"
                )
        return ""
    if (needed := down & set(placement.nodes)) and not placement.can_seal(alive):
        return (
            f"log {log} would stop, because its epoch cannot be sealed without {names(needed)}."
            f" {_start(needed - damaged)}If the data is gone, run node remove or replace with --logs stop, and then run:"
            f" raftdeck dlog seal {log} --accept-loss"
        )
    for before in (members, members & alive):
        if len(before - leaving) + joining < node_set.nodes_min <= len(before):
            return (
                f"log {log} would stop, because it needs {node_set.nodes_min} running nodes. First run:"
                " raftdeck node add. To give up its writes, run node remove or replace with --logs stop"
            )
    return ""


def _start(nodes: Set[int]) -> str:
    return f"First run: raftdeck node start {names(nodes).replace(' ', '')}. " if nodes else ""
