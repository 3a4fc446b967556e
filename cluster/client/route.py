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

A *pinned* route always uses one given node. A *silent* node is one whose answer has timed out.
"""

from typing import Any, Final, override

from cluster.client.shared import Shared
from cluster.client.types import ClientConfig
from node.raft.types import FOREVER, NO_NODE, NO_TERM, NodeId
from node.wire.client import ReplyOrigin

_HINTS_IN_A_ROW: Final = 3
_AVOIDED_TIMEOUTS: Final = 2
"""The route avoids a silent node for this many request timeouts. By then, the others have replaced a frozen leader."""
_LATE_COUNT_MAX: Final = 5
"""A near node that stays late is tried again after 2^5 request timeouts, so it delays reads for 3 % of the time."""
_DOUBLINGS_MAX: Final = 32
"""Keeps the shift of a backoff small. The configured maximum applies long before."""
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
        """Begin without a known leader, unless `pinned`. All routes share the list `nodes`, and hints may extend it."""
        self._nodes = nodes
        self._config = config
        self._pinned = pinned
        """The only node that this route may use, or NO_NODE."""
        self._leader = pinned
        self._term = NO_TERM
        """The newest term in the answers so far. Hints from older terms are ignored."""
        self._guess = nodes[0]
        """The node to ask while the leader is unknown."""
        self._silent: dict[NodeId, int] = {}
        """For each node that did not answer in time: until when the route avoids it.

        The other nodes name a frozen leader until they notice its failure, and following each such hint would cost
        a whole timeout. A node that wakes up answers its old request, which removes it from here.
        """
        self._failures = 0
        """How often the backoff has doubled since the last success."""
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
        """Note that `node` has answered as a leader: make it the confirmed leader, and reset the backoff.

        A late answer from an older term does not change the leader, unless `node` is the one that the search is
        trying. Restoring the cluster from a backup lowers its term, and without this exception no leader would be
        confirmed again.
        """
        self._silent.pop(node, None)
        ends_search = node == self.target and not self.confirmed
        if origin.term >= self._term or ends_search:
            self._silent.clear()  # with a leader confirmed, a later hint to a silent node is credible
            self._term = origin.term
            self._leader = self._pinned or node
            self.confirmed = True
            self.resume_at = 0
        self._failures = 0
        self._misses = 0
        self.heard_at = now

    def busy(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """Confirm `node` as the leader, but back off because it is busy."""
        failures = self._failures
        self.succeeded(node, origin, now)
        self._failures = failures  # `succeeded` has reset the backoff, which must keep growing
        self._back_off(now, f"node {node}: busy")

    def refused(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """Note that `node` is not the leader. Follow its hint (`origin.leader`) if usable, or else search on."""
        self._silent.pop(node, None)
        hint = origin.leader
        # A hint counts only if it is not from an older term, and names another node that is not being avoided.
        is_current = origin.term >= self._term
        self._term = max(self._term, origin.term)
        is_usable = hint not in (node, NO_NODE) and not self._avoids(hint, now)
        if is_current and is_usable and not self._pinned:
            self._follow_hint(node, hint, now)
        else:
            detail = f"redirects to node {hint}" if hint else "and knows no leader"
            self.failed(node, now, f"not the leader, {detail}")

    def _follow_hint(self, node: NodeId, hint: NodeId, now: int) -> None:
        """Turn to the leader that `node` has named. Back off only after several hints in a row."""
        if hint not in self._nodes:
            self._nodes.append(hint)
        if self._leader == hint:
            return  # another request in flight already brought this hint
        self._leader = hint
        self.confirmed = False
        trouble = f"node {node}: not the leader, redirects to node {hint}"
        # Follow the first hints without a pause. Each counts as a failure, in case two nodes name each other.
        if self._failures < _HINTS_IN_A_ROW:
            self._failures += 1
            self.resume_at = now
            self.trouble = trouble
        else:
            self._back_off(now, trouble)

    def choose_nearest(self, now: int) -> None:
        """Do nothing: distances matter only to a `NearestRoute`."""

    def note_latency(self, node: NodeId, latency_ns: int, now: int) -> None:
        """Do nothing: answer times matter only to a `NearestRoute`."""

    def not_connected(self, node: NodeId, now: int) -> None:
        """Search on, because a request could not be sent to `node`."""
        self.failed(node, now, "not connected")

    def timed_out(self, node: NodeId, now: int, timeout_ns: int = 0) -> None:
        """Search on, and avoid `node` for a while, because it did not answer in time.

        `timeout_ns` is the request timeout on the cluster's hardware; 0 means the configured one.
        """
        timeout_ns = timeout_ns or self._config.request_timeout_ns
        self._silent[node] = now + _AVOIDED_TIMEOUTS * timeout_ns
        self.failed(node, now, "no answer in time")

    def _avoids(self, node: NodeId, now: int) -> bool:
        """Tell whether a node has timed out so recently that the route does not ask it."""
        return self._silent.get(node, now) > now

    def failed(self, node: NodeId, now: int, reason: str) -> None:
        """Move on to the next node and back off, because `node` is unreachable, silent, or gave no usable hint.

        A pinned route keeps its node. The backoff doubles only once in `attempts_per_backoff` attempts.
        """
        if self.target != node:
            return  # the route already uses another node
        if not self._pinned:
            self._try_next(node, now)
        self._misses += 1
        doubles_backoff = self._misses % self._config.attempts_per_backoff == 0
        self._back_off(now, f"node {node}: {reason}", failures=1 if doubles_backoff else 0)

    def _order(self) -> list[NodeId]:
        """Return the nodes in the order of a search."""
        return self._nodes

    def _try_next(self, node: NodeId, now: int) -> None:
        """Guess the next node after `node` that is not avoided. If all are avoided, guess the very next one."""
        nodes = self._order()
        # Rotate the list, so that it begins after `node` and ends with it.
        place = nodes.index(node) + 1 if node in nodes else 0
        order = nodes[place:] + nodes[:place]
        self._leader = NO_NODE
        candidates = (candidate for candidate in order if not self._avoids(candidate, now))
        self._guess = next(candidates, order[0])
        self.confirmed = False

    def _back_off(self, now: int, trouble: str, failures: int = 1) -> None:
        """Pause all sending for the current backoff time, and remember `trouble` for error messages.

        With `failures` 1, the next pause is twice as long, up to the maximum. With 0, it stays the same.
        """
        wait = self._config.backoff_ns_min << min(self._failures, _DOUBLINGS_MAX)
        self.resume_at = now + min(wait, self._config.backoff_ns_max)
        self._failures += failures
        self.trouble = trouble


class FollowerRoute(Route):
    """Finds a node for reads that any node may answer. It stays with the node that answers."""

    __slots__ = ("_left_leader_in_term",)

    def __init__(self, nodes: list[NodeId], config: ClientConfig, first: int) -> None:
        super().__init__(nodes, config)
        self._guess = nodes[first % len(nodes)]
        self._left_leader_in_term = NO_TERM
        """In this term, the route has already turned away from the leader."""

    @override
    def succeeded(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """Note that `node` has answered. If it is the leader, try the next node, to take the reads off the leader.

        The route does that only once in each term, so the leader keeps these reads if no follower answers.
        """
        self._silent.pop(node, None)
        self._failures = 0
        self._misses = 0
        self.resume_at = 0
        self.confirmed = True
        self.heard_at = now
        reads_from_leader = node == origin.leader and node == self.target
        if reads_from_leader and origin.term > self._left_leader_in_term:
            self._left_leader_in_term = origin.term
            self._try_next(node, now)

    @override
    def refused(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """Search on, because `node` has lost its leader or knows none."""
        self._silent.pop(node, None)
        self.failed(node, now, "knows no leader")


class NearestRoute(FollowerRoute):
    """A `FollowerRoute` that prefers near nodes in a cluster with regions.

    It uses the nearest *ready* node, which is one that has not recently failed or answered late. Among equally near
    nodes it prefers a follower. A lagging node holds a read until it has caught up, so a late answer counts as a
    timeout. Each return to such a node may delay reads again, so the route stays away twice as long each time.
    """

    __slots__ = ("_known_leader", "_late_counts", "_shared", "_unready")

    def __init__(self, shared: Shared[Any]) -> None:
        super().__init__(shared.nodes, shared.config, shared.first)
        self._shared = shared
        self._known_leader = NO_NODE
        self._unready: dict[NodeId, int] = {}
        """Until when `choose_nearest` skips a node."""
        self._late_counts: dict[NodeId, int] = {}
        """How often in a row a node was late."""

    @override
    def choose_nearest(self, now: int) -> None:
        """Make the nearest ready node the target.

        Do nothing during a search after failed attempts, because the search must also get to the distant nodes.
        """
        if not self._misses:
            ready = (node for node in self._order() if self._is_ready(node, now))
            self._guess = next(ready, self._guess)

    @override
    def _order(self) -> list[NodeId]:
        """Return the nodes, the nearest first. Without regions, return them in their usual order.

        Equally near nodes are rotated by a number that differs between clients, to spread the load. The leader comes
        last among them.
        """
        round_trips = self._shared.round_trips
        if not round_trips:
            return self._nodes
        by_distance: dict[int, list[NodeId]] = {}
        for node in self._nodes:
            by_distance.setdefault(round_trips.get(node, FOREVER), []).append(node)
        order: list[NodeId] = []
        for _, equally_near in sorted(by_distance.items()):
            first = self._shared.first % len(equally_near)
            rotated = equally_near[first:] + equally_near[:first]
            order += sorted(rotated, key=lambda node: node == self._known_leader)
        return order

    @override
    def note_latency(self, node: NodeId, latency_ns: int, now: int) -> None:
        """Judge a node by the latency of one answer.

        If the answer was late, avoid the node for a while. If it was in time and the node is not being avoided,
        reset the node's count of late answers.
        """
        limit_ns = self._shared.answer_ns_max()
        if latency_ns > limit_ns:
            self._skip_late_node(node, now, limit_ns)
        elif self._is_ready(node, now):
            self._late_counts.pop(node, None)

    def _is_ready(self, node: NodeId, now: int) -> bool:
        return self._unready.get(node, 0) <= now

    def _skip_late_node(self, node: NodeId, now: int, timeout_ns: int) -> None:
        """Avoid a late node for a time that doubles with each late answer in a row, up to a limit.

        Late answers that arrive while the node is already avoided do not count.
        """
        if self._is_ready(node, now):
            late_count = min(self._late_counts.get(node, 0) + 1, _LATE_COUNT_MAX)
            self._late_counts[node] = late_count
            # Stay away for 2 timeouts after the first late answer, for 4 after the second, and so on.
            self._unready[node] = now + (timeout_ns << late_count)

    @override
    def succeeded(self, node: NodeId, origin: ReplyOrigin, now: int) -> None:
        """Note that `node` has answered.

        A `FollowerRoute` would then move away from the leader. With regions, `choose_nearest` decides by distance
        instead.
        """
        if self._shared.round_trips:
            self._known_leader = origin.leader
            self._left_leader_in_term = origin.term  # keeps the base class from turning away
        super().succeeded(node, origin, now)

    @override
    def timed_out(self, node: NodeId, now: int, timeout_ns: int = 0) -> None:
        """Count a timeout as a late answer, and search on."""
        self._skip_late_node(node, now, timeout_ns)
        super().timed_out(node, now, timeout_ns)

    @override
    def not_connected(self, node: NodeId, now: int) -> None:
        """Handle a request that could not be sent to `node`, usually by moving on to the next node.

        With regions, a client that has had no answer yet first retries a few times. Its connection to the nearest
        node may still be opening.
        """
        # `heard_at` is negative until the first answer.
        is_new = self.heard_at < 0 and self._failures < _CONNECT_ATTEMPTS
        if self._shared.round_trips and is_new:
            self._back_off(now, f"node {node}: not connected")
        else:
            super().not_connected(node, now)

    @override
    def failed(self, node: NodeId, now: int, reason: str) -> None:
        """Move on to the next node, and keep `choose_nearest` from returning to `node` for one request timeout.

        Unlike after a late answer, this time does not grow, because a quick failure delays reads very little.
        """
        until = now + self._shared.answer_ns_max()
        self._unready[node] = max(self._unready.get(node, 0), until)
        super().failed(node, now, reason)
