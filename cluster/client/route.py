"""Finds the leader of one group, and decides how long to wait between attempts. Without I/O.

Theory of operation. A route has a known leader or guesses one. A node that refuses a request
(NOT_LEADER) may name the leader in its answer: that is a *hint*. A hint may also name a node that
joined the cluster later. All routes remember it. Without a hint, the route tries the nodes in turn.
A guess is *confirmed* by the first answer that only a leader gives. Until then the lane has only one
request in flight, so that it does not send a full window to every node during the search.

Consecutive failures double the wait, up to a maximum. In the search, several attempts count as one
failure, so that the wait stays short compared with the election. A hint is followed at once, but only
three times in a row, since two nodes could name each other. There are no random numbers: the same
events lead to the same choices.
"""

from __future__ import annotations

from typing import Final

from cluster.client.types import ClientConfig
from node.lanes.client_wire import ReplyOrigin
from node.raft.types import NO_NODE, NO_TERM, NodeId

_HINTS_IN_A_ROW: Final = 3
_AVOIDED_TIMEOUTS: Final = 2
"""For so many request timeouts a silent node is not asked again. By then, the others have replaced a frozen
leader.
"""


class Route:
    """The leader of one group, as far as this client knows. For local reads: one fixed node."""

    __slots__ = (
        "_config",
        "_failures",
        "_guess",
        "_leader",
        "_misses",
        "_nodes",
        "_pinned",
        "_silent",
        "_term",
        "confirmed",
        "heard_at",
        "resume_at",
        "trouble",
    )

    def __init__(self, nodes: list[NodeId], config: ClientConfig, pinned: NodeId = NO_NODE) -> None:
        """Use, and extend, the list of nodes that all routes share."""
        self._nodes = nodes
        self._config = config
        self._pinned = pinned
        self._leader = pinned
        self._term = NO_TERM
        self._guess = nodes[0]
        """The node to ask while the leader is unknown."""
        self._silent: dict[NodeId, int] = {}
        """Nodes that did not answer in time, and until when they are not asked again.

        A frozen node costs a whole timeout, and the others name it as the leader until they notice. If it
        continues, it answers the request that it has.
        """
        self._failures = 0
        self._misses = 0
        """Attempts of the search since the last success."""
        self.confirmed = pinned != NO_NODE
        """Whether the target has answered as a leader since it was chosen."""
        self.heard_at = -1
        """When a leader last answered; -1 means never."""
        self.resume_at = 0
        """Do not send anything before this time."""
        self.trouble = "no answer yet"
        """The latest failure, as text for error messages."""

    @property
    def target(self) -> NodeId:
        """The node to send to: the known leader, or the next node in turn."""
        return self._leader or self._guess

    def succeeded(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """`node` answered as a leader. A late answer from an older term does not change the leader.

        But the node that the search has reached is accepted in any term: a restore sets terms back.
        """
        self._silent.pop(node, None)
        if origin.term >= self._term or (node == self.target and not self.confirmed):
            self._silent.clear()  # the search is over: from now on, a hint to one of them is news
            self._term = origin.term
            self._leader = self._pinned or node
            self.confirmed = True
            self.resume_at = 0
        self._failures = self._misses = 0
        self.heard_at = now

    def busy(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """`node` is the leader, but it is busy."""
        failures = self._failures
        self.succeeded(node, origin, now)
        self._failures = failures
        self._back_off(now, f"node {node}: busy")

    def refused(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """`node` is not the leader. `origin.leader` is its hint."""
        self._silent.pop(node, None)
        hint = NO_NODE if self._avoids(origin.leader, now) else origin.leader
        known = origin.term >= self._term
        self._term = max(self._term, origin.term)
        if known and hint not in (node, NO_NODE) and not self._pinned:
            if hint not in self._nodes:
                self._nodes.append(hint)
            if self._leader == hint:
                return  # another request in flight already brought this hint
            self._leader = hint
            self.confirmed = False
            if self._failures < _HINTS_IN_A_ROW:
                self._failures += 1
                self.resume_at = now
                self.trouble = f"node {node}: not the leader, redirects to node {hint}"
                return
            self._back_off(now, f"node {node}: not the leader, redirects to node {hint}")
            return
        names = f"redirects to node {origin.leader}" if origin.leader else "and knows no leader"
        self.failed(node, now, f"not the leader, {names}")

    def timed_out(self, node: NodeId, now: int) -> None:
        """`node` did not answer in time."""
        self._silent[node] = now + _AVOIDED_TIMEOUTS * self._config.request_timeout_ns
        self.failed(node, now, "no answer in time")

    def _avoids(self, node: NodeId, now: int) -> bool:
        return self._silent.get(node, now) > now

    def failed(self, node: NodeId, now: int, reason: str) -> None:
        """`node` could not be reached, did not answer, or is not the leader and gave no hint."""
        if self.target != node:
            return  # the route already uses another node
        if not self._pinned:
            self._try_next(node, now)
        self._misses += 1
        failures = 0 if self._misses % self._config.attempts_per_backoff else 1
        self._back_off(now, f"node {node}: {reason}", failures)

    def _try_next(self, node: NodeId, now: int) -> None:
        place = self._nodes.index(node) + 1 if node in self._nodes else 0
        order = self._nodes[place:] + self._nodes[:place]
        self._leader = NO_NODE
        self._guess = next((each for each in order if not self._avoids(each, now)), order[0])
        self.confirmed = False

    def _back_off(self, now: int, trouble: str, failures: int = 1) -> None:
        wait = self._config.backoff_ns_min << min(self._failures, 32)
        self.resume_at = now + min(wait, self._config.backoff_ns_max)
        self._failures += failures
        self.trouble = trouble


class FollowerRoute(Route):
    """Finds a node for reads that any node may answer. It stays with the node that answers."""

    __slots__ = ("_left_in",)

    def __init__(self, nodes: list[NodeId], config: ClientConfig, first: int) -> None:
        super().__init__(nodes, config)
        self._guess = nodes[first % len(nodes)]
        self._left_in = NO_TERM
        """In this term, the route has already turned away from the leader."""

    def succeeded(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """`node` answered. If it is the leader, try the next node, but only once in each term.

        So a leader keeps these reads if no follower answers.
        """
        self._silent.pop(node, None)
        self._failures = self._misses = self.resume_at = 0
        self.confirmed = True
        self.heard_at = now
        if node == origin.leader == self.target and origin.term > self._left_in:
            self._left_in = origin.term
            self._try_next(node, now)

    def refused(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """`node` has lost its leader or knows none."""
        self._silent.pop(node, None)
        self.failed(node, now, "knows no leader")
