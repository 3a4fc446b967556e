"""Finds the leader of one group, and decides how long to wait between attempts. Without I/O.

Theory of operation. A route has a known leader or guesses one. A node that refuses a request
(NOT_LEADER) may name the leader in its answer: that is a *hint*. A hint may also name a node that
joined the cluster later. All routes remember it. Without a hint, the route tries the nodes in turn.
A guess is *confirmed* by the first answer that only a leader gives. Until then the pipeline has only one
request in flight, so that it does not send a full window to every node during the search.

Consecutive failures double the wait, up to a maximum. In the search, several attempts count as one
failure, so that the wait stays short compared with the election. A hint is followed at once, but only
three times in a row, since two nodes could name each other. There are no random numbers: the same
events lead to the same choices.
"""

from __future__ import annotations

from typing import Any, Final

from cluster.client.shared import Shared
from cluster.client.types import ClientConfig
from node.raft.types import FOREVER, NO_NODE, NO_TERM, NodeId
from node.wire.client import ReplyOrigin

_HINTS_IN_A_ROW: Final = 3
_AVOIDED_TIMEOUTS: Final = 2
"""For so many request timeouts a silent node is not asked again. By then, the others have replaced a frozen
leader.
"""
_STRIKES_MAX: Final = 5
"""A near node that stays late is tried again after 2^5 request timeouts, so it delays reads for 3 % of the time."""
_CONNECT_ATTEMPTS: Final = 4
"""With the default backoff, they take 2 + 4 + 8 + 16 ms."""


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

    def choose_nearest(self, now: int) -> None:
        """In a cluster with regions, turn to the nearest ready node, if any node may answer."""

    def note_latency(self, node: NodeId, latency_ns: int, now: int) -> None:
        """In a cluster with regions, take the time of an answer."""

    def not_connected(self, node: NodeId, now: int) -> None:
        """A request could not be sent to `node`."""
        self.failed(node, now, "not connected")

    def timed_out(self, node: NodeId, now: int, timeout_ns: int = 0) -> None:
        """`node` did not answer in time. `timeout_ns` is the request timeout on the cluster's hardware."""
        self._silent[node] = now + _AVOIDED_TIMEOUTS * (
            timeout_ns or self._config.request_timeout_ns
        )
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

    def _order(self) -> list[NodeId]:
        """Return the nodes in the order of a search."""
        return self._nodes

    def _try_next(self, node: NodeId, now: int) -> None:
        nodes = self._order()
        place = nodes.index(node) + 1 if node in nodes else 0
        order = nodes[place:] + nodes[:place]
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


class NearestRoute(FollowerRoute):
    """A `FollowerRoute` that also heeds distances.

    With regions, it uses the nearest ready node, and of equally near ones not the leader. A node that lags holds a
    read until it has applied enough, so a late answer counts like none. Each return to such a node may delay reads
    by a timeout. Therefore the route stays away twice as long each time.
    """

    __slots__ = ("_known_leader", "_shared", "_strikes", "_unready")

    def __init__(self, shared: Shared[Any]) -> None:
        super().__init__(shared.nodes, shared.config, shared.first)
        self._shared = shared
        self._known_leader = NO_NODE
        self._unready: dict[NodeId, int] = {}
        """Until when `choose_nearest` skips a node."""
        self._strikes: dict[NodeId, int] = {}
        """How often in a row a node was late."""

    def choose_nearest(self, now: int) -> None:
        """See `Route`. A search first runs to its end, so that it also reaches the distant nodes."""
        if not self._misses:
            ready = (node for node in self._order() if self._unready.get(node, 0) <= now)
            self._guess = next(ready, self._guess)

    def _order(self) -> list[NodeId]:
        if not (trips := self._shared.round_trips):
            return self._nodes
        order: list[NodeId] = []
        for trip in sorted({trips.get(node, FOREVER) for node in self._nodes}):
            equal = [node for node in self._nodes if trips.get(node, FOREVER) == trip]
            first = self._shared.first % len(equal)
            order += sorted(equal[first:] + equal[:first], key=lambda x: x == self._known_leader)
        return order

    def note_latency(self, node: NodeId, latency_ns: int, now: int) -> None:
        """See `Route`."""
        if latency_ns > (limit_ns := self._shared.answer_ns_max()):
            self._leave(node, now, limit_ns)
        elif self._unready.get(node, 0) <= now:
            self._strikes.pop(node, None)

    def _leave(self, node: NodeId, now: int, timeout_ns: int) -> None:
        if self._unready.get(node, 0) <= now:
            strikes = self._strikes[node] = min(self._strikes.get(node, 0) + 1, _STRIKES_MAX)
            self._unready[node] = now + (timeout_ns << strikes)

    def succeeded(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """With regions, `_order` decides whether to turn away from the leader."""
        if self._shared.round_trips:
            self._known_leader, self._left_in = origin.leader, origin.term
        super().succeeded(node, origin, now)

    def timed_out(self, node: NodeId, now: int, timeout_ns: int = 0) -> None:
        """See `Route`."""
        self._leave(node, now, timeout_ns)
        super().timed_out(node, now, timeout_ns)

    def not_connected(self, node: NodeId, now: int) -> None:
        """A new client waits briefly for its connection to the nearest node."""
        if self._shared.round_trips and self.heard_at < 0 and self._failures < _CONNECT_ATTEMPTS:
            self._back_off(now, f"node {node}: not connected")
        else:
            super().not_connected(node, now)

    def failed(self, node: NodeId, now: int, reason: str) -> None:
        """See `Route`. A refusal costs little, so the route soon returns to such a node."""
        until = now + self._shared.answer_ns_max()
        self._unready[node] = max(self._unready.get(node, 0), until)
        super().failed(node, now, reason)
