"""Rules of elections: timeouts, and which candidate may get a vote."""

from collections.abc import Collection

import msgspec

from node.raft.log_view import LogView
from node.raft.types import NO_NODE, CoreConfig, HardState, Index, NodeId, Term

_MASK = (1 << 64) - 1
_LAG_FACTOR = 10
"""A timeout is at least this many times the lag of the main loop. With many nodes on few cores, the
scheduler delays heartbeats, not the network.
"""
_STRETCHED_NS_MAX = 2_000_000_000


class Timeouts(msgspec.Struct, frozen=True):
    """The range from which election timeouts are drawn (ns)."""

    low: int
    high: int


class Deadline:
    """A time to act (ns). It can be extended once after each `arm`."""

    __slots__ = ("_extended", "at")

    def __init__(self) -> None:
        """Start with a deadline that is already due."""
        self.at = 0
        self._extended = False

    def arm(self, at: int) -> None:
        """Set a new time."""
        self.at = at
        self._extended = False

    def extend(self, at: int) -> None:
        """Do not act before `at`. Ignored if the deadline was already extended."""
        if not self._extended:
            self._extended = True
            self.at = max(self.at, at)


def timeouts_in_force(config: CoreConfig, lag_ns: int) -> Timeouts:
    """Return the range of election timeouts: the configured one, stretched if the main loop is slow.

    `lag_ns` is the 99th percentile of the main loop's lag. If `config.stretches` allows it, both ends are scaled up by
    one factor until the low end is 10 × `lag_ns` or the high end is 2 s. The range never shrinks.
    """
    low, high = config.election_ns_min, config.election_ns_max
    # `wanted` is the new low end. The second value is the low end at which the high end would reach 2 s.
    wanted = min(_LAG_FACTOR * lag_ns, _STRETCHED_NS_MAX * low // high)
    if wanted <= low or not config.stretches:
        return Timeouts(low, high)
    return Timeouts(wanted, high * wanted // low)


def timeouts_behind_queue(timeouts: Timeouts, queue_ns: int) -> Timeouts:
    """Return timeouts for an election in which each vote waits `queue_ns` for the writes before it.

    An election waits twice: first the candidate stores its vote, and then the voters store theirs. So the low end grows
    by 2 × `queue_ns`. The high end grows by twice that, which spreads the campaigns of different nodes further apart.
    """
    return Timeouts(timeouts.low + 2 * queue_ns, timeouts.high + 4 * queue_ns)


def draw_below(bound: int, seed: int, stream: int, number: int) -> int:
    """Return random number `number` of `stream`, from 0 to `bound` - 1.

    It is a hash of the arguments (the finaliser of SplitMix64) and depends on nothing else. So
    removing one event from a schedule does not change any other draw.
    """
    value = (seed + 0x9E3779B97F4A7C15 * (stream + 1) + 0xD1B54A32D192ED03 * (number + 1)) & _MASK
    value = ((value ^ (value >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    value = ((value ^ (value >> 27)) * 0x94D049BB133111EB) & _MASK
    return (value ^ (value >> 31)) % bound


def election_timeout_ns(config: CoreConfig, timeouts: Timeouts, number: int) -> int:
    """Return this node's random election timeout (Raft §5.2). `number` counts the node's draws.

    The range is cut into `config.ranks` equal parts, and the node draws from part `config.rank`. So the group's
    preferred leader, which has rank 0, usually times out first.
    """
    spread = timeouts.high - timeouts.low
    start = spread * config.rank // config.ranks
    end = spread * (config.rank + 1) // config.ranks
    return timeouts.low + start + draw_below(end - start + 1, config.seed, config.node, number)


def forget_delay_ns(
    members: Collection[NodeId], node: NodeId, leader: NodeId, spread_ns: int
) -> int:
    """Return the delay before a campaign against a dead leader, from 0 to less than `spread_ns`.

    The node after the leader campaigns at once, and each further node a little later, if it is still
    needed then. So there is rarely a split vote, and nobody waits for a random time. All groups of a
    dead node go to the same successor in the same turn, and share one frame per peer and one fsync.
    """
    # With 3 members and a spread of 30 ms, the places 0, 1 and 2 wait 0, 10 and 20 ms.
    return spread_ns * place_after(members, node, leader) // len({*members, node})


def place_after(members: Collection[NodeId], node: NodeId, leader: NodeId) -> int:
    """Return the position of `node` when the members are counted in order of id, beginning after `leader`.

    The count wraps around, and 0 is the node right after the leader. Nodes campaign in this order when it dies.
    """
    order = sorted({*members, node})
    first = order.index(leader) + 1 if leader in order else 0
    return (order.index(node) - first) % len(order)


def is_up_to_date(log: LogView, last_index: Index, last_term: Term) -> bool:
    """Tell whether a candidate's log is at least as up to date as ours (Raft §5.4.1).

    This compares the pair (last term, last index), never the index alone.
    """
    return (last_term, last_index) >= (log.last_term, log.last_index)


def may_grant_vote(hard_state: HardState, candidate: NodeId, *, leader_known: bool) -> bool:
    """Tell whether `candidate` may get our vote of this term.

    It may if we have voted for it already, or if we have not voted and know of no leader.
    """
    if hard_state.vote == candidate:
        return True
    return hard_state.vote == NO_NODE and not leader_known
