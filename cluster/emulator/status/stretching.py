"""Tells when nodes use a longer election timeout than the one that was set (`node.raft.election.timeouts_in_force`).

A node *stretches* its timeout while its main loop is slow, so that a busy CPU does not cause needless elections.
"""

from typing import Final, NamedTuple, override

from cluster.emulator.status.frames import ClusterFrame
from node.config import ELECTION_MS

NOTICED: Final = 1.5
"""A smaller factor comes and goes under any full load."""


class Stretch(NamedTuple):
    """The shortest election timeout of a node, in force and as it was set."""

    used_ms: int
    set_ms: int
    node: int

    @property
    def overrules_user(self) -> bool:
        """Whether the stretch overrides a user's choice: the timeout was set below the default range's lower end."""
        return self.set_ms < ELECTION_MS[0]

    @override
    def __str__(self) -> str:
        """Return "election timeout 10 → 302 ms: CPU is busy"."""
        return f"election timeout {self.set_ms:,} → {self.used_ms:,} ms: CPU is busy"


def stretch_of(frame: ClusterFrame) -> Stretch | None:
    """Return the longest election timeout that a node has stretched by a factor of at least `NOTICED`, if any."""
    stretches = []
    for node_frame in frame.nodes:
        snapshot = node_frame.snapshot
        if not node_frame.fresh or snapshot is None:
            continue
        used_ns = snapshot.election_timeout_ns
        set_ns = snapshot.election_timeout_set_ns
        if set_ns > 0 and used_ns >= NOTICED * set_ns:
            stretches.append(Stretch(used_ns // 10**6, set_ns // 10**6, node_frame.node))
    return max(stretches, default=None)
