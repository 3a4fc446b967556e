"""Tells the processes of one node apart, and decides which frames of a peer are current.

Theory of operation
-------------------
Each process of a node is one *incarnation*. Its number is the wall-clock time of its start, in nanoseconds. No file
holds that number, so a lost file, an older copy of a directory or a restore cannot repeat it. Every frame
carries the number, and the process counts its read rounds and its calls from it. A process needs far more
than a nanosecond for each of these, so the next incarnation begins above all numbers of the last one.

A wall clock can be set back, so a later incarnation may have a lower number. Nothing depends on the order for
long: frames of a lower incarnation are dropped only while the higher one is still heard. Raft is safe with old
and repeated frames. Dropping them only keeps a dead process from looking alive.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from node.raft.types import NodeId
from node.wire.codec import Sender

FIRST_INCARNATION: Final = 1
"""No process has a lower number."""
SUPERSEDED_NS: Final = 1_000_000_000
"""After this silence of an incarnation, a lower one takes its place. The frames that a dead process left in a
queue are read within a few turns."""


def new_incarnation(wall_ns: int) -> int:
    """Return the number of a process that starts at the wall-clock time `wall_ns`."""
    return max(FIRST_INCARNATION, wall_ns)


class Freshness(Enum):
    """Whether a frame is passed on, and if not, why."""

    FRESH = "fresh"
    STALE = "stale"
    """It is from another incarnation than the current one."""
    REPLAYED = "replayed"
    """It was received before."""


@dataclass(slots=True)
class _Incarnation:
    number: int
    heard_at: int
    newest: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    """The number of the newest frame on each channel."""


class PeerIncarnations:
    """The current incarnation of each peer. It does no I/O, so the simulator can use it too."""

    def __init__(self) -> None:
        """Start without any peer."""
        self.current: dict[NodeId, _Incarnation] = {}

    def admit(self, sender: Sender, channel: str, now: int) -> Freshness:
        """Classify a frame that arrives on `channel` at `now` (ns, monotonic), and remember it if it is fresh.

        A channel keeps the order of its frames, so a frame that is not newer than the last one came twice.
        """
        if sender.incarnation < FIRST_INCARNATION:
            return Freshness.STALE
        known = self.current.get(sender.node)
        if known is None or sender.incarnation != known.number:
            if known and sender.incarnation < known.number and now - known.heard_at < SUPERSEDED_NS:
                return Freshness.STALE  # a newer incarnation is still heard
            known = _Incarnation(sender.incarnation, now)
            self.current[sender.node] = known
        # This is the number of the frame. A frame with the number 0 is exempt from the check for duplicates.
        if sender.number:
            if sender.number <= known.newest[channel]:
                return Freshness.REPLAYED
            known.newest[channel] = sender.number
        known.heard_at = now
        return Freshness.FRESH
