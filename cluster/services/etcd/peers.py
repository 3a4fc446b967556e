"""Since when a member has been connected to each of the others, and the changes of members that etcd allows then."""

from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from node.config import SLOW_PACE

STEADY_ELECTIONS: Final = 5
"""A connection counts after so many election timeouts: etcd's `HealthInterval` of 5 s."""


def election_s(frame: ClusterFrame) -> float:
    """Return the cluster's current election timeout, from which etcd derives its other times."""
    knobs = frame.knobs or Knobs()
    return knobs.election_ms_min * (SLOW_PACE if knobs.slow else 1) / 1000


class Peers:
    """Times are seconds of one monotonic clock. The rules are those of etcd's `--strict-reconfig-check`."""

    def __init__(self, node: int) -> None:
        self._node, self._steady_s = node, 0.0
        self._voters: set[int] = set()
        self._since: dict[int, float] = {}

    def see(self, frame: ClusterFrame, now: float) -> None:
        """Take the newest state of the cluster."""
        self._steady_s = STEADY_ELECTIONS * election_s(frame)
        self._voters, serving = set(frame.voters()), frame.in_service()
        members = self._voters.union(frame.learners())
        serving = tuple(node for node in serving if node in members)
        reached = serving if self._node in serving else ()
        self._since = {peer: self._since.get(peer, now) for peer in reached}

    def has_reached(self, leader: int, since: float) -> bool:
        """Tell whether the member has had its leader, or as the leader a quorum, without a break."""
        steady = self._connected(since)
        return 2 * len(steady) > len(self._voters) if leader == self._node else leader in steady

    def allows_adding(self, now: float) -> bool:
        """Tell whether the connected voters are a quorum of the larger cluster. A single member may always grow."""
        voters = len(self._voters)
        return voters == 1 or 2 * len(self._connected(now - self._steady_s)) > voters + 1

    def allows_removing(self, node: int, now: float) -> bool:
        """Tell whether a member is down already, or a connected quorum remains without it."""
        if node not in self._connected(now):
            return True
        return 2 * (len(self._connected(now - self._steady_s)) - 1) > len(self._voters) - 1

    def _connected(self, since: float) -> set[int]:
        return self._voters & {self._node, *(x for x, at in self._since.items() if at <= since)}
