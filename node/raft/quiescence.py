"""Quiescence: decides when an idle group stops sending heartbeats, and when it wakes up.

Theory of operation
-------------------
A node may run many groups, and most of them are idle. If all entries of a group are committed,
durable and known to every follower, the group needs no heartbeats of its own. It is enough that the
leader's *node* is alive. One message per node says so for all its groups (`node.wire.messages.NodeBeat`, sent
by `multiraft`).

The leader offers quiescence in its heartbeats. It becomes quiescent when every live peer has agreed
to the offer. A follower becomes quiescent as soon as it agrees. Then its election timer stops, as
long as its leader's node is heard (`contacts`, kept by `multiraft`). This does not replace any rule
of elections. It only replaces "I heard my leader" by "I heard my leader's node".

* A leader wakes up for a proposal, a read, any message except a heartbeat reply, and when a peer
  returns. Its messages wake the followers.
* A follower wakes up for an Append, a heartbeat or a later term of its leader, and when that node is
  no longer heard. Its timer then counts from the last contact. If the node is heard again in time, it goes on resting.
* So the campaign of a node without a leader wakes its leader, or its former followers. A node that cannot
  campaign sends `Wake`.
* A quiescent leader stays leader as long as it hears a quorum of nodes.
"""

from node.raft.messages import HeartbeatReply
from node.raft.reads import PendingReads
from node.raft.types import NodeId

_QUIET_BEATS = 3
"""The leader offers quiescence after this many heartbeats without work. Waking up costs one heartbeat
interval, so a group with some work should stay awake.
"""


class QuiescenceOffer:
    """A leader's offer to become quiescent, and the followers that have agreed."""

    __slots__ = ("_agreed", "_quiet_beats", "_round")

    def __init__(self) -> None:
        """Start without an offer."""
        self._quiet_beats = 0
        """How many heartbeats in a row have found the group idle."""
        self._round = 0
        """The number of the heartbeat round in which the offer was first made; 0 without an offer."""
        self._agreed: set[NodeId] = set()

    def renew(self, reads: PendingReads, *, idle: bool) -> bool:
        """Count a heartbeat, and return whether it should offer quiescence: after `_QUIET_BEATS` idle ones in a row."""
        if not idle:
            self.withdraw()
            return False
        self._quiet_beats += 1
        if self._quiet_beats <= _QUIET_BEATS:
            return False
        # A new offer takes a new heartbeat round number, so that replies to earlier heartbeats do not count for it.
        if not self._round:
            self._round = reads.start_round()
            self._agreed = set()
        return True

    def withdraw(self) -> None:
        """Cancel the offer, because there is work, and start counting idle heartbeats again.

        The work may end before the next heartbeat, but the followers agreed to an older state of
        the log.
        """
        self._quiet_beats = 0
        self._round = 0

    def take_answer(self, message: HeartbeatReply) -> None:
        """Record whether a follower agrees. It may decline later, for example after a restart."""
        # Ignore the reply if there is no offer, or if it answers a heartbeat from before the offer.
        if not self._round or message.round < self._round:
            return
        if message.quiesce:
            self._agreed.add(message.sender)
        else:
            self._agreed.discard(message.sender)

    def is_accepted_by(self, peers: set[NodeId]) -> bool:
        """Tell whether there is an offer and all `peers` have agreed to it."""
        return bool(self._round) and peers <= self._agreed
