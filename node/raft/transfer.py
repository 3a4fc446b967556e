"""Leadership transfer: a leader hands over to a follower that is alive (thesis §3.10).

Theory of operation
-------------------
1. Writes go on until the target has caught up (`readiness`). Only a leader that cannot serve does not wait for that.
   Then the leader accepts no new entries. The runtime keeps the writes of its clients meanwhile.
2. It waits until the target has the whole log, and until that log is committed. So the clients get
   their answers from the old leader. For up to an election timeout, it also waits for its work outside Raft
   (`Core.is_busy`).
3. It sends `TimeoutNow`. The target campaigns at once, without PreVote. The others vote for it although
   they hear a leader, because its vote requests say that the leader wants this (`Vote.transfer`).
4. The old leader steps down when it sees the later term. If that has not happened an election
   timeout after the last commit, it gives up and accepts entries again.

Nothing here is needed for safety: the target wins only with the votes of a quorum, like any candidate.

Everything that moves a leadership on purpose uses this: `raftdeck node lead`, a planned stop
(`node.drain`), a stalled or full disk, and the return to a preferred node.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import Enum

from node.raft.cause import Reason
from node.raft.progress import Progress
from node.raft.types import NEVER, NO_NODE, Index, NodeId

URGENT = (Reason.DISK, Reason.DISK_FULL, Reason.UNFIT)
"""This leader cannot serve, so a pause costs nothing."""


class TransferRefusal(Enum):
    """Why a transfer does not begin."""

    NOT_LEADER = "not the leader"
    LEADS_ALREADY = "it is the leader already"
    NO_VOTER = "not a voter of this group"
    BEHIND = "it has not caught up"


@dataclass(slots=True)
class Transfer:
    """A running transfer. `deadline` is when the leader gives up (ns)."""

    target: NodeId
    reason: Reason
    deadline: int
    asked: bool = False
    """Whether `TimeoutNow` was sent."""
    wait_until: int = field(default=0, kw_only=True)
    """Until then, a busy leader does not send it (ns)."""
    patience_ns: int = field(default=0, kw_only=True)
    commit: int = field(default=0, kw_only=True)
    moved_at: int = field(default=NEVER, kw_only=True)
    """When the writes from before the pause last made progress."""

    def extend(self, now: int) -> None:
        """Allow `patience_ns` from now. New writes would wait behind the earlier ones even without a transfer."""
        self.moved_at, self.deadline = now, max(self.deadline, now + self.patience_ns)


def begin_transfer(running: Transfer | None, wanted: Transfer) -> Transfer:
    """Return the transfer that counts now. A repeated request does not give the same target more time."""
    if running is not None and running.target == wanted.target:
        return running
    return wanted


def may_take_over(progress: Progress, last_index: Index, commit: Index) -> bool:
    """Tell whether a follower has the leader's whole log, and all of it is committed."""
    return progress.match == last_index == commit


def successor(
    progress: Mapping[NodeId, Progress], alive: Collection[NodeId], preferred: Collection[int] = ()
) -> NodeId:
    """Return the live follower with space that can lead soonest; NO_NODE if no follower is alive.

    After a transfer has failed, the other followers come first.
    """

    def rank(node: NodeId) -> tuple[int, ...]:
        its, lag = progress[node], progress[node].readiness.lag
        is_preferred = node in preferred and lag.is_caught_up
        return not its.full, lag.can_lead, -its.failed_transfers, is_preferred, -lag.ns, its.match

    return max((node for node in sorted(progress) if node in alive), key=rank, default=NO_NODE)


def preferred_node(group: int, voters: Collection[int], chosen: int) -> NodeId:
    """Return the node to which an idle group returns. That is `chosen` for all groups, if it is a voter."""
    return NodeId(chosen if chosen in voters else sorted(voters)[group % len(voters)])
