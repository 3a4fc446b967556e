"""How many nodes a cluster may lose now, and which have caught up, by what its leaders report (`node.policy.readiness`).

An *obstacle* is what keeps a running node from voting or storing entries, such as a full disk.
"""

from collections.abc import Iterable
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.obstacles import Obstacle
from node.status.metrics import GroupSnapshot

_WORDS: Final = {
    Obstacle.FAR_BEHIND: "lacks many committed entries",
    Obstacle.NO_VOTE: "is not a voter yet",
    Obstacle.NO_RECORDS: "a fault blocks its records of distributed logs",
}
"""JSON and metrics have the values of these obstacles, which are too short for a reader."""
_HARMLESS: Final = (None, Obstacle.NO_VOTE, Obstacle.NO_RECORDS)
"""With these, a node may still vote and lead: an outgoing voter votes, and Raft needs no records of distributed logs."""


def spare_nodes(frame: ClusterFrame, group: int = 0, among: Iterable[int] | None = None) -> int:
    """Return how many of the nodes `among` (default: the connected ones) may still fail; below 0 if they are too few already.

    The remaining nodes must be a quorum that can vote, and one of them must be able to lead.
    """
    nodes = tuple(frame.connected(group) if among is None else among)
    can_lead = {node for node in nodes if frame.obstacle(node, group) in _HARMLESS}
    can_vote = tuple(
        node for node in nodes if node in can_lead or _only_applies(frame, node, group)
    )
    can_lead &= set(frame.deciding(group, can_vote))  # only a voter can lead
    # `_margin` is the number of voters beyond the quorum. One possible leader must remain, too.
    return min(frame._margin(group, can_vote), len(can_lead) - 1)


def _only_applies(frame: ClusterFrame, node: int, group: int) -> bool:
    """Tell whether a node is far behind only in applying entries, so that it can still vote."""
    lag = frame.lag(node, group)
    return lag is not None and lag.can_vote and frame.obstacle(node, group) is Obstacle.FAR_BEHIND


def lag_text(frame: ClusterFrame, node: int, group: int = 0) -> str:
    """Return "needs 40 s to store" for a node that is not healthy because of its lag; otherwise ""."""
    lag = frame.lag(node, group)
    is_behind = lag is not None and frame.obstacle(node, group) is Obstacle.FAR_BEHIND
    return str(lag) if is_behind else ""


def obstacle_text(frame: ClusterFrame, node: int, group: int = 0) -> str:
    """Say what keeps a node from voting or storing entries, such as "disk full"; "" if nothing is known."""
    if (obstacle := frame.obstacle(node, group)) is None:
        return ""
    if (lag := frame.lag(node, group)) and obstacle is Obstacle.FAR_BEHIND:
        return f"{lag} {'a snapshot' if lag.cause == 'snapshot' else 'the committed entries'}"
    return _WORDS.get(obstacle, obstacle.value)


def caught_up_in_all_groups(frame: ClusterFrame) -> set[int]:
    """Return the healthy nodes that have applied all that is committed, in every group."""
    # `frame.caught_up` checks group 0, so only the other groups are checked here.
    commits = {state.group: state.commit for state in _leading(frame) if state.group}
    return {
        node
        for node in frame.caught_up()
        if all(state.applied >= commits.get(state.group, 0) for state in _states(frame.node(node)))
    }


def leaderless_groups(frame: ClusterFrame) -> list[int]:
    """Return the groups that no running node leads."""
    known = {state.group for node_frame in frame.nodes for state in _states(node_frame)}
    return sorted(known - {state.group for state in _leading(frame)})


def _leading(frame: ClusterFrame) -> list[GroupSnapshot]:
    """Return the group states in which a running node claims to lead, sorted by term so that the newest claim is last."""
    running = (
        node_frame for node_frame in frame.nodes if node_frame.fresh or node_frame.is_overdue
    )
    claims = (
        state for node_frame in running for state in _states(node_frame) if state.role == "leader"
    )
    return sorted(claims, key=lambda state: state.term)


def _states(node_frame: NodeFrame) -> tuple[GroupSnapshot, ...]:
    return node_frame.snapshot.groups if node_frame.snapshot else ()
