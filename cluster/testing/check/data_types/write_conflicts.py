"""Snapshot isolation for writers whose order no read reveals.

Theory of operation. Of two transactions that write one key, one must commit before the other takes its
snapshot. If no read shows their values, no dependency says which one. So a
graph without a forbidden cycle is not enough: some order of these *rivals* must add none.

A ww or wr edge leads from a commit to a snapshot, and an rw edge from a snapshot to a commit. If a path
leads from the snapshot of A to the commit of B, then B cannot precede its rival A. The search takes all
orders that are forced in this way, and tries both orders of a pair that is left.

Strongly connected components can run one after another. So only rivals within one component matter,
and a history without write skew needs no search.
"""

from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Final

from cluster.testing.check.data_types.cycles import Graph, Kind
from cluster.testing.check.data_types.serial_order import TooHardError

_STEPS_MAX: Final = 5_000_000
"""For one component: some seconds."""
_Pair = tuple[int, int]
_Commits = dict[int, int]
"""For each rival, the rivals that commit after its snapshot, as bits."""


class RivalSearch:
    """One search in one component. Each of the `groups` has the rivals for one key."""

    def __init__(self, graph: Graph, part: Iterable[int], groups: Sequence[Sequence[int]]) -> None:
        self._graph = graph
        self._part = set(part)
        self._groups = groups
        rivals = sorted({rival for group in groups for rival in group})
        self._bit = {rival: 1 << place for place, rival in enumerate(rivals)}
        self._steps = 0

    def run(self) -> list[_Pair]:
        """Return pairs of rivals of which at least one overlaps; none if all have an order.

        The graph must have no cycle that snapshot isolation forbids. Raises TooHardError.
        """
        self._spend(sum(len(group) ** 2 for group in self._groups))
        pairs = sorted({pair for group in self._groups for pair in combinations(group, 2)})
        commits = {rival: self._commits_after(rival) for rival in self._bit}
        for a, b in pairs:
            if commits[a] & self._bit[b] and commits[b] & self._bit[a]:
                return [(a, b)]
        stack = [(commits, pairs)]
        while stack:
            commits, left = stack.pop()
            free = self._force(commits, left)
            if free is None:
                continue
            if not free:
                return []
            for first, second in (free[0][::-1], free[0]):
                guess = dict(commits)
                self._order(guess, first, second)
                stack.append((guess, free[1:]))
        return pairs

    def _commits_after(self, rival: int) -> int:
        snapshots, commits, work = {rival}, set[int](), [rival]
        while work:
            node = work.pop()
            reached = self._part.intersection([node, *self._graph.following(node, Kind.RW)])
            self._spend(len(reached))
            for commit in reached - commits:
                later = self._part.intersection(self._graph.following(commit, Kind.WW | Kind.WR))
                work += later - snapshots
                snapshots |= later
            commits |= reached
        return sum(self._bit.get(node, 0) for node in commits)

    def _force(self, commits: _Commits, pairs: list[_Pair]) -> list[_Pair] | None:
        """Order each pair that has only one order. Return the others, or None if a pair has no order."""
        while True:
            self._spend(len(pairs))
            free = []
            for a, b in pairs:
                a_first, b_first = commits[a] & self._bit[b], commits[b] & self._bit[a]
                if a_first and b_first:
                    return None
                if a_first:
                    self._order(commits, a, b)
                elif b_first:
                    self._order(commits, b, a)
                else:
                    free.append((a, b))
            if len(free) == len(pairs):
                return free
            pairs = free

    def _order(self, commits: _Commits, first: int, second: int) -> None:
        self._spend(len(commits))
        for rival, after in commits.items():
            if after & self._bit[first]:
                commits[rival] |= commits[second]

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > _STEPS_MAX:
            raise TooHardError
