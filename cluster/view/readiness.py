"""What a cluster may lose now, by the lags that its leaders report (`node.raft.readiness`)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cluster.view.frames import ClusterFrame
from cluster.view.obstacles import Obstacle

_HARMLESS: Final = (None, Obstacle.NO_VOTE, Obstacle.NO_RECORDS)
"""An outgoing voter still votes, and Raft does not need the records of logs."""


def spare_nodes(frame: ClusterFrame, group: int = 0, among: Iterable[int] | None = None) -> int:
    """Return how many more of these nodes (default: the connected ones) may fail; below 0 if they cannot serve.

    The rest must be a quorum that can vote, and one of them must be able to lead.
    """
    nodes = tuple(frame.connected(group) if among is None else among)
    leading = {node for node in nodes if frame.obstacle(node, group) in _HARMLESS}
    voting = tuple(node for node in nodes if node in leading or _only_applies(frame, node, group))
    leading &= set(frame.deciding(group, voting))
    return min(frame._margin(group, voting), len(leading) - 1)


def _only_applies(frame: ClusterFrame, node: int, group: int) -> bool:
    lag = frame.lag(node, group)
    return lag is not None and lag.can_vote and frame.obstacle(node, group) is Obstacle.FAR_BEHIND


def lag_text(frame: ClusterFrame, node: int, group: int = 0) -> str:
    """Return "40 s behind: disk" for a node that is not healthy because of its lag; otherwise ""."""
    lag = frame.lag(node, group)
    is_behind = lag is not None and frame.obstacle(node, group) is Obstacle.FAR_BEHIND
    return str(lag) if is_behind else ""


def obstacle_text(frame: ClusterFrame, node: int, group: int = 0) -> str:
    """Say what keeps a node from its work; "" if nothing is known."""
    obstacle = frame.obstacle(node, group)
    return "" if obstacle is None else lag_text(frame, node, group) or obstacle.value
