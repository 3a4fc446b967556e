"""Majorities: the index that a quorum has reached, and the result of a vote.

While the membership changes, each of them needs a majority of the old and of the new voters (Raft §6).
"""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from itertools import repeat

from node.raft.types import Membership, NodeId


def quorum_size(voters: int) -> int:
    """Return the smallest majority of `voters` nodes (1 → 1, 2 → 2, 3 → 2, 4 → 3, 5 → 3)."""
    assert voters > 0
    return voters // 2 + 1


def quorum_index(acknowledged: Iterable[int]) -> int:
    """Return the highest value that a majority has reached, given one value per voter."""
    descending = sorted(acknowledged, reverse=True)
    return descending[quorum_size(len(descending)) - 1]


def quorum_reached(membership: Membership, values: Mapping[NodeId, int]) -> int:
    """Return the highest value, such as a match index, that a majority of the voters has reached.

    In a joint membership, a majority of the old voters must have reached it too. A voter without a value has 0.
    """
    # This is `values.get(voter, 0)` for each voter.
    reached = quorum_index(map(values.get, membership.voters, repeat(0)))
    if membership.outgoing:
        old = quorum_index(map(values.get, membership.outgoing, repeat(0)))
        return min(reached, old)
    return reached


def is_quorum(membership: Membership, nodes: Collection[NodeId]) -> bool:
    """Tell whether `nodes` include a majority of the voters and, in a joint membership, of the old voters too."""
    present = set(nodes)
    for part in (membership.voters, membership.outgoing):
        if part and len(present.intersection(part)) < quorum_size(len(part)):
            return False
    return True


class VoteResult(Enum):
    """Result of a vote so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


class Tally:
    """Counts the votes of one campaign. Only the first answer of each voter counts."""

    __slots__ = ("_answers", "_membership")

    def __init__(self, membership: Membership) -> None:
        """Start a vote among the voters of `membership`."""
        self._membership = membership
        self._answers: dict[NodeId, bool] = {}

    def record(self, voter: NodeId, *, granted: bool) -> VoteResult:
        """Record an answer and return the result so far."""
        if self._membership.may_vote(voter):
            self._answers.setdefault(voter, granted)
        return self.result()

    def result(self) -> VoteResult:
        """Return WON if a quorum has voted yes, LOST if too many have refused for a quorum to remain, else PENDING."""
        refused = [node for node, granted in self._answers.items() if not granted]
        if is_quorum(self._membership, self.granted):
            return VoteResult.WON
        possible = [node for node in self._membership.members if node not in refused]
        if not is_quorum(self._membership, possible):
            return VoteResult.LOST
        return VoteResult.PENDING

    @property
    def granted(self) -> tuple[NodeId, ...]:
        """The nodes that voted yes, sorted."""
        return tuple(sorted(node for node, granted in self._answers.items() if granted))
