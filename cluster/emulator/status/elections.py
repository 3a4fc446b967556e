"""Says why a node was elected leader and, if nobody leads, who waits for what. Pure.

The nodes report why they lost their last leader (`node.raft.cause`). Here that becomes text, for the
events, the dashboard and `raftdeck leader why`.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from cluster.emulator.status.ballots import ballots
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.symbols import PROCESSES, ending
from node.raft.quorum import quorum_size
from node.status.metrics import GroupSnapshot

REASONS: Final[Mapping[str, str]] = {
    "start": "it had heard no leader since its start",
    "silence": "no heartbeat from {leader} for {ms} ms",
    "connection": "the connection to {leader}'s process broke",
    "later_term": "{leader} no longer led: a node campaigned for a later term",
    "no_quorum": "{leader} stepped down: no quorum answered for {ms} ms",
    "no_progress": "{leader} stepped down: no quorum confirmed its entries",
    "disk": "{leader} gave up its leadership: its disk had stalled",
    "disk_full": "{leader} handed over: its disk was full",
    "request": "{leader} handed over on request",
    "stop": "{leader} handed over before it stopped",
    "preference": "{leader} handed over to the preferred node",
    "removal": "{leader} handed over: it was removed from the cluster",
    "unfit": "{leader} handed over: its partitions were stuck",
    "change": "{leader} handed over: a membership change was stuck",
    "replay": "{leader} handed over: it was replaying its log",
}
"""Text for each `node.raft.cause.Reason`, by its name in lower case."""

TRANSFERS: Final = frozenset(
    {"disk", "disk_full", "request", "stop", "preference", "removal", "unfit", "change", "replay"}
)
"""With these reasons, the old leader chose the new one."""


def has_given_up(node: int, state: GroupSnapshot) -> bool:
    """Tell whether a node has stepped down as leader because no quorum confirmed its entries.

    Only that node knows this reason. The other nodes notice only that its heartbeats stop.
    """
    stepped_down = state.lost_reason == "no_progress" and state.lost_leader == node
    return stepped_down and state.role != "leader"


def _given_up(frame: ClusterFrame, group: int) -> set[int]:
    """Return the nodes that have stepped down as leader because no quorum confirmed their entries."""
    return {
        node_frame.node
        for node_frame in frame.nodes
        if (state := node_frame.group(group)) and has_given_up(node_frame.node, state)
    }


def why_elected(state: GroupSnapshot, *, given_up: Container[int] = ()) -> str:
    """Say why a node lost its last leader, which for a new leader is why it was elected. Empty if it is not reported.

    `given_up` has the nodes for which `has_given_up` holds. Their own reason replaces the less exact "silence".
    """
    has_stepped_down = state.lost_reason == "silence" and state.lost_leader in given_up
    text = REASONS.get("no_progress" if has_stepped_down else state.lost_reason, "")
    return text.format(leader=f"n{state.lost_leader}", ms=f"{state.lost_after_ns / 1e6:.0f}")


def who_elected(votes: Sequence[int]) -> str:
    """Name the votes that a leader had when it won. Empty if its node does not report them."""
    return " ".join(["votes of", *(f"n{node}" for node in votes)]) if votes else ""


@dataclass(frozen=True, slots=True)
class Explanation:
    """Who leads a group, and why; or what each node waits for, if nobody leads."""

    group: int
    leader: int | None
    term: int | None
    why: str
    waiting: Mapping[int, str]
    votes: tuple[int, ...] = field(default=(), kw_only=True)
    """The nodes whose votes elected the leader."""
    ballots: Sequence[str] = field(default=(), kw_only=True)
    """The recorded votes, refusals and repairs of logs (`cluster.emulator.status.ballots`)."""

    def encode(self) -> dict[str, Any]:
        """Return the JSON document of `raftdeck leader why`."""
        return {
            "schema": "raftdeck.leader-why/1",
            "group": self.group,
            "leader": self.leader,
            "term": self.term,
            "why": self.why,
            "waiting": {f"n{node}": text for node, text in self.waiting.items()},
            "votes": list(self.votes),
            "ballots": list(self.ballots),
        }


def explain(
    frame: ClusterFrame, group: int = 0, *, records: Sequence[MessageRecord] = ()
) -> Explanation:
    """Explain why the leader of a group was elected, or what each node waits for if there is none.

    `records` are the recorded messages, from which the single votes are taken.
    """
    leader = frame.leader(group)
    state = None if leader is None else frame.node(leader).group(group)
    if state is None:
        waiting = {
            node_frame.node: _waits_for(frame, node_frame, group) for node_frame in frame.nodes
        }
        return Explanation(group, None, None, "", waiting, ballots=ballots(records, group, None))
    why = why_elected(state, given_up=_given_up(frame, group))
    ballot_lines = ballots(records, group, state.term)
    return Explanation(
        group, leader, state.term, why, {}, votes=state.elected_by, ballots=ballot_lines
    )


def _waits_for(frame: ClusterFrame, node_frame: NodeFrame, group: int) -> str:
    """Say what a node waits for while nobody leads."""
    if node_frame.process.state in PROCESSES:  # frozen, killed, stopped or crashed
        how = ending(node_frame.process)
        detail = f" ({how})" if how else ""
        return f"{node_frame.process.state.value}{detail}: it cannot vote"
    state = node_frame.group(group)
    if state is None:
        return "starting: it reads its log"
    if node_frame.node in frame.late(group):
        return f"unknown: its status is {(node_frame.snapshot_age_ms or 0) / 1000:.0f} s old"
    if not node_frame.fresh:
        return f"silent for {(node_frame.snapshot_age_ms or 0) / 1000:.0f} s: it cannot vote"
    if frame.obstacle(node_frame.node, group) in (Obstacle.DISK_FULL, Obstacle.DISK_STALLED):
        return "waits for its disk: a vote must be durable"
    # During joint consensus, the `outgoing` voters still vote.
    if state.voters and node_frame.node not in (*state.voters, *state.outgoing):
        return "does not vote: it waits for a leader"
    # A node that knows no leader (0) also says why it lost the last one.
    why_leader_lost = why_elected(state, given_up=_given_up(frame, group))
    cause_text = f"; {why_leader_lost}" if why_leader_lost and state.leader == 0 else ""
    if state.role in ("candidate", "pre_candidate"):
        return _campaign(frame, state, group) + cause_text
    if node_frame.node in frame.held():  # a fault holds its messages and timers
        follows = f"still follows n{state.leader}; " if state.leader else ""
        return (
            f"{follows}its timer is held; campaigns after: raftdeck node timeout n{node_frame.node}"
        )
    if state.leader:
        return (
            f"still follows n{state.leader}; campaigns if it hears nothing for {_timer_text(state)}"
        )
    return f"campaigns in {_timer_text(state)} if no other node does{cause_text}"


def _campaign(frame: ClusterFrame, state: GroupSnapshot, group: int) -> str:
    """Say which votes a candidate has, and which nodes will refuse theirs because their logs are newer."""
    # During joint consensus, count the set of voters in which the candidate is further from a majority.
    voters = frame.deciding(group, state.votes)
    votes = [f"n{node}" for node in state.votes if node in voters]
    names = ", ".join(votes) or "nobody"
    text = f"waits for votes: has {len(votes)} ({names}), needs {quorum_size(len(voters))}"
    newer = [
        f"n{node_frame.node}"
        for node_frame in frame.nodes
        if node_frame.fresh
        and (other := node_frame.group(group))
        and _log_end(other) > _log_end(state)
    ]
    if newer:
        text += f"; {', '.join(newer)} will refuse: newer log"
    return text


def _log_end(state: GroupSnapshot) -> tuple[int, int]:
    """Return (term, index) of the last entry, which votes compare (Raft §5.4.1)."""
    return (state.log[-1] if state.log else 0, state.last)


def _timer_text(state: GroupSnapshot) -> str:
    """Return the time left on a node's election timer, as in "120 ms"."""
    return f"{max(0, state.timer_ns) / 1e6:.0f} ms"
