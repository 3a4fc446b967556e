"""Refuses a change of the members that would stop a distributed log, or lose its records.

An *epoch* is the part of a log that one sequencer writes, on a fixed *node set*. Each record goes to a *copyset* of
these nodes, and is acknowledged when W of them have it. Every membership change ends the open epochs. The next
sequencer must then *seal* them, which needs answers from enough of their nodes. A node that has left never answers.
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
    """Raise `UnavailableError` if a membership change would stop a log or risk its records.

    `members` are the voters before the change, and `joining` is the number of new ones. A frozen node counts as alive.
    """
    alive = {part.node for part in frame.nodes if part.process.state.alive}
    # These nodes would refuse to start, because their files are damaged.
    damaged = {part.node for part in frame.nodes if remedy(frame, part) in ("heal", None)}
    reports_by_node = reports(frame)
    all_reports = list(reports_by_node.values())
    # A report without `members` comes from a node that is still catching up, and may be outdated.
    up_to_date = [report for report in all_reports if report.members] or all_reports
    # If the catalog does not list all stored records, nobody can tell which of them the leaving nodes hold.
    if leaving and (unlisted(frame) or any(report.lacks_catalog for report in up_to_date)):
        raise UnavailableError(
            f"{names(leaving)} cannot leave, and nothing was changed: {UNLISTED}"
        )
    node_sets = dict.fromkeys(placed for report in up_to_date for placed in placed_sets(report))
    not_awaiting = {
        reporter: report
        for reporter, report in reports_by_node.items()
        if not awaits_records(report, frame)
    }
    # Check the node sets of open epochs first.
    for node_set, regions in sorted(node_sets, key=lambda each: not each[0].is_open):
        repaired = {
            reporter
            for reporter, report in not_awaiting.items()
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
    """Tell whether a node knows a node set and these members, and has searched for all records that it should hold."""
    # `log` names only one of the logs that use a node set, so the comparison ignores it.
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
    """Return how a membership change would endanger the epochs on a node set, with advice; "" if it is safe.

    Only W nodes of a copyset are sure to have a record, and those that have `repaired` (copied) what they missed.
    `joining` is the number of new voters. The advice leaves out `damaged` nodes, which would refuse to start.
    """
    log = node_set.log
    placement = placement_of(node_set, regions)
    down = members - alive
    if not node_set.is_open:
        for copyset in placement.copysets:
            holders = set(with_substitutes(copyset, tuple(sorted(members))))
            # With W nodes of a copyset down, a record may have no copy on a running node.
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
    # Refuse if this change takes the number of members, or of running members, below what writes need.
    for before in (members, members & alive):
        if len(before - leaving) + joining < node_set.nodes_min <= len(before):
            return (
                f"log {log} would stop, because it needs {node_set.nodes_min} running nodes. First run:"
                " raftdeck node add. To give up its writes, run node remove or replace with --logs stop"
            )
    return ""


def _start(nodes: Set[int]) -> str:
    """Return the advice to start these nodes; "" if there are none."""
    return f"First run: raftdeck node start {names(nodes).replace(' ', '')}. " if nodes else ""
