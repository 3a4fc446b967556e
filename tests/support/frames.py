"""Small frames of a cluster."""

from typing import Any

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, NodeRates, ProcessTruth
from cluster.emulator.status.states import ProcessState
from node.status.metrics import GroupSnapshot, NodeSnapshot, WalSnapshot


def node_frame(node, state="running", role="follower", *, leader=1, age_ms=5, **group):
    """One node; a dead one has no snapshot, as a supervisor's frames have it."""
    state = ProcessState(state)
    values: dict[str, Any] = {
        "term": 3,
        "vote": 0,
        "last": 20,
        "commit": 20,
        "applied": 20,
        "durable": 20,
    }
    values |= {"elections": 0} | group
    truth = ProcessTruth(state, "user", 1_000, 1, pid=100 + node if state.alive else None)
    if not state.alive:
        return NodeFrame(node, truth)
    snapshot = NodeSnapshot(
        node, 1, 100 + node, 10**9, (GroupSnapshot(0, role, leader=leader, **values),),
        WalSnapshot(fsyncs=10, entries=100),
    )  # fmt: skip
    rates = NodeRates(100.0, 10.0, 2e6, 1000.0, 1000.0) if state is ProcessState.RUNNING else None
    return NodeFrame(node, truth, snapshot, age_ms, rates)


def frame_of(*nodes, groups=1, events=()):
    return ClusterFrame(
        7, 1_795_000_000_000, "0" * 32, "deck", 99, groups, tuple(nodes), tuple(events)
    )
