"""Tracks which nodes can store records. The evidence grows from `up` over `storing` to `probe`."""

from typing import Final

from node.dlog.loop import Loop, only
from node.dlog.messages import Done, Probe
from node.dlog.partition_groups import PartitionGroups
from node.raft.types import LONG_AGO
from node.runtime.failure_detector import FailureDetector
from wal.common.quantities import SECOND

PROBE_TIMEOUT_NS_MIN: Final = SECOND // 2
_GRAYLIST_TIMEOUTS: Final = 10
"""The graylist lasts for this many timeouts of its probe, which is enough to open the next epoch."""


class Liveness:
    """One node's view of the other nodes."""

    def __init__(self, loop: Loop, detector: FailureDetector, groups: PartitionGroups) -> None:
        self._loop = loop
        self._detector = detector
        self._groups = groups
        self._up: set[int] = set()
        """The cached result of `up`. Empty: it must be computed again."""
        self._disconnected: set[int] = set()
        self._gray: set[int] = set()
        """The graylist: the connected nodes that failed the last probe. New epochs avoid them until `_gray_until`."""
        self._gray_until = LONG_AGO

    def begin_turn(self) -> None:
        """Drop the cached result of `up`, because time has passed."""
        self._up = set()

    def peer_lost(self, peer: int) -> None:
        """Record that the connection to a peer has broken."""
        self._disconnected.add(peer)
        self._up = set()

    def up(self) -> set[int]:
        """Return this node and the nodes that it has heard recently. Only a leader hears all nodes.

        The result is cached for the turn. Computing it also clears the "disconnected" mark of the nodes that are
        up.
        """
        if not self._up:
            self._up = {self._detector.node, *self._detector.alive(self._loop.now)}
            self._disconnected -= self._up
        return self._up

    def disconnected(self) -> set[int]:
        """Return the nodes whose connection has broken, and that have not been `up` since."""
        return self._disconnected - self.up()

    def storing(self, partition: int) -> set[int]:
        """Return the nodes that are `up`, have space, and keep storing the entries of the partition's Raft group.

        A follower must have stored an entry of the current term, which proves that its disk and both directions of
        the link work. Only the group's leader knows this, so on any other node the result is simply `up`.
        """
        group = self._groups.of(partition)
        core = group.core
        nodes = self.up()
        if core.leadership:
            for node, peer in group.policy.tenure.peers.items():
                has_current_entry = core.log.term_at(peer.progress.match) == core.term
                if peer.is_stuck or peer.is_full or not has_current_entry:
                    nodes = nodes - {node}
        return nodes

    def graylist(self) -> set[int]:
        """Return the nodes that have failed a recent probe."""
        return self._gray if self._loop.now < self._gray_until else set()

    @property
    def probe_timeout_ns(self) -> int:
        """The shortest time that a probe waits. It covers an election timeout."""
        return max(PROBE_TIMEOUT_NS_MIN, self._detector.timeouts.high)

    async def probe(self, timeout_ns: int = 0, size: int = 0) -> set[int]:
        """Ask all nodes for a small durable write, and return those that succeed.

        A node fails if it lacks room for a batch of `size` bytes. The nodes that fail although they are still
        connected become the graylist, which new epochs avoid for a while.
        """
        timeout_ns = max(timeout_ns, self.probe_timeout_ns)
        nodes = {*self._detector.peers, *self.up()}
        replies = await self._loop.ask_all(nodes, Probe(0, size), timeout_ns)
        stored = set(only(Done, replies))
        self._gray = nodes - stored - self.disconnected()
        self._gray_until = self._loop.now + _GRAYLIST_TIMEOUTS * (timeout_ns + self._loop.slack_ns)
        return stored

    def pause_ns(self, usual_ns: int) -> int:
        """Return how long a periodic task pauses: up to a second while the node is idle."""
        return self._detector.pause_ns(usual_ns, self._loop.now)
