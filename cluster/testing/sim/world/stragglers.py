"""Holds single messages back for several election timeouts, so that they arrive in another role or term."""

from typing import Final

from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.plan import Plan
from node.raft.messages import Message, PreVote, PreVoteReply, TimeoutNow, Vote, VoteReply
from node.wire.messages import Bulk
from wal.common.quantities import MS
from wal.faults.draws import Stream

_OF_ELECTIONS: Final = (PreVote, PreVoteReply, Vote, VoteReply, TimeoutNow)
"""These are rare, and a majority hides a single late one. So all of one type and term are late, or none."""
_OTHERS_PERMILLE: Final = 5
_TIMEOUTS: Final = (1, 3)


class Stragglers:
    """The messages that are held, by `Plan.stragglers`. Of one in three, a copy arrives in time."""

    def __init__(self, heap: EventHeap, network: Network, plan: Plan) -> None:
        """Hold messages until the faults heal."""
        self._heap, self._network, self._plan = heap, network, plan
        self._stream = Stream(plan.seed, "straggling")
        self.copied: object = None
        """The last frame that was sent in time, and will be sent again."""

    def holds(self, message: Message, frame: object) -> bool:
        """Tell whether a frame must not be sent now."""
        plan, now = self._plan, self._heap.now
        if not plan.stragglers or now >= plan.safety_ns:
            return False
        stream, permille = self._stream, _OTHERS_PERMILLE
        if isinstance(message, _OF_ELECTIONS):
            step = type(message).__name__, message.group, message.term
            stream, permille = Stream(plan.seed, "straggling", *step), plan.stragglers
        if not stream.chance(permille):
            return False
        at_ns = now + self._stream.between(*(x * plan.election_ms_max * MS for x in _TIMEOUTS))
        ends, is_bulk = (message.sender, message.to), isinstance(message, Bulk)
        self._network.send_at(min(at_ns, plan.safety_ns), *ends, frame, is_bulk)
        self.copied = None if stream.below(3) else frame
        return self.copied is None
