"""Leadership transfer: a leader hands over to a follower that is alive (thesis §3.10).

Theory of operation
-------------------
1. The leader accepts no new entries. The runtime keeps the writes of its clients meanwhile.
2. It waits until the target has the whole log, and until that log is committed. So the clients get
   their answers from the old leader. For up to an election timeout, it also waits for its work outside Raft
   (`Core.is_busy`).
3. It sends `TimeoutNow`. The target campaigns at once, without PreVote. The others vote for it although
   they hear a leader, because its vote requests say that the leader wants this (`Vote.transfer`).
4. The old leader steps down when it sees the later term. If that takes too long, its policy
   cancels the transfer, and it accepts entries again.

Nothing here is needed for safety: the target wins only with the votes of a quorum, like any candidate.
`node.policy.handover` decides when to do this, and with which target.
"""

from dataclasses import dataclass
from enum import Enum

from node.raft.cause import Reason
from node.raft.progress import Progress
from node.raft.types import LONG_AGO, Index, NodeId

URGENT = (Reason.DISK, Reason.DISK_FULL, Reason.UNFIT)
"""This leader cannot serve, so a pause costs nothing. A failing disk may also be why its work does not end."""


class TransferRefusal(Enum):
    """Why a transfer does not begin."""

    NOT_LEADER = "not the leader"
    LEADS_ALREADY = "it is the leader already"
    NO_VOTER = "not a voter of this group"
    BEHIND = "it has not caught up"


@dataclass(slots=True)
class Transfer:
    """A running transfer. Times are in ns."""

    target: NodeId
    reason: Reason
    began_at: int
    wait_until: int
    """Until then, a busy leader does not send `TimeoutNow`."""
    commit: int
    moved_at: int = LONG_AGO
    """When the writes from before the pause last made progress."""
    asked: bool = False
    """Whether `TimeoutNow` was sent."""


def may_take_over(progress: Progress, last_index: Index, commit: Index) -> bool:
    """Tell whether a follower has the leader's whole log, and all of it is committed."""
    return progress.match == last_index == commit
