"""What the statuses of a user's Raft say about its voters, for the steps that change them."""

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from node.status.metrics import GroupSnapshot


def has_changed(frame: ClusterFrame, request: str, member: int) -> bool:
    """Tell whether the leader has committed the result of `add_member` or `remove_member`."""
    if (state := _of_leader(frame)) is None or state.outgoing or state.commit < state.last:
        return False
    return (member in state.voters) == (request == "add_member")


def disagreement(frame: ClusterFrame) -> str:
    """Describe a running voter whose voters are not those of the leader; empty if there is none."""
    if (led := _of_leader(frame)) is None:
        return "no node leads"
    for part in frame.nodes:
        if part.node in led.voters and part.process.state is ProcessState.RUNNING:
            voters = state.voters if (state := part.group(0)) else ()
            if voters != led.voters:
                return (
                    f"the leader has the voters {frame.names.join(led.voters)}, but"
                    f" {frame.names(part.node)} keeps {frame.names.join(voters) or 'none'}"
                )
    return ""


def _of_leader(frame: ClusterFrame) -> GroupSnapshot | None:
    leader = frame.leader()
    return None if leader is None else frame.node(leader).group(0)
