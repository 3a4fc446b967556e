"""The part of a plan that describes its liveness phase.

The seed's writes, reads, appends and transactions must then complete in the promised time, either at once or after an idle
period. So must a membership change whose new nodes work. One seed in twelve then runs for another 40 s, in which a
group may begin at most six terms. From this phase on, a leader may repeat an entry that has arrived, or a needless offer of a
snapshot, at most eight times. A link that reorders Appends allows one more for each Append of a window.

The phase is skipped if no node can be spared, as with two voters or W = N on all nodes. It has no verdict if a change
of the members or of the log makes the core insufficient. A schedule describes the phase under `lasting`, and runs without it
if that key is missing.

Outside the core, one node in five has a fault of both its disk and its links. In some seeds, a node of the core has a
slow disk too. If the only fault of a node is a full disk, the core may write until that node needs a snapshot. In the
next 20 s, the node may get each snapshot twice, and the first piece eight times.
"""

from dataclasses import dataclass
from typing import Final, Literal, get_args

from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

NodeFault = Literal["dead", "frozen", "deaf", "mute"]
DiskFault = Literal["slow", "stalled", "full"]
LinkFault = Literal["cut", "cut-in", "cut-out"]
"""These cut the links to one or two peers: in both directions, towards the node, or away from it."""
LastingFault = Literal[NodeFault, DiskFault, LinkFault]

_OUTSIDERS_MAX: Final = 4
"""A minority of nine voters."""
_WATCH_NS: Final = 40 * SECOND
"""Eight times `PolicyConfig.transfer_ns`, the slowest cycle in which a leadership can flap."""


@dataclass(frozen=True, slots=True)
class Lasting:
    """Which faults last, and what happens meanwhile."""

    outsiders: tuple[tuple[LastingFault, ...], ...]
    """The faults of each node outside the core. The core is as small as the promise and this list allow."""
    hits_leader: bool = False
    """Whether the leader is the first candidate for a place outside the core."""
    after_ns: int = 0
    """From the end of the random faults to the beginning of these."""
    idle_ns: int = 0
    """From then to the first request."""
    slow_ns: int = 0
    """Added to each sync of one node of the core."""
    change: Literal["", "add", "remove", "replace", "log"] = ""
    """What the operator changes: the members, or the settings of the log."""
    watch_ns: int = 0
    """For how long the terms are watched after the last answer."""
    outruns_full_disk: bool = False
    """Whether the core writes until a node with a full disk needs a snapshot."""


def draw_lasting(seed: int, election_ms: int, *, has_log: bool) -> Lasting:
    """Draw the liveness phase of a seed. `election_ms` is the longest election timeout."""
    stream, timeout_ns = Stream(seed, "lasting"), election_ms * MS

    def faults() -> tuple[LastingFault, ...]:
        if stream.chance(200):
            return stream.pick(get_args(DiskFault)), stream.pick(get_args(LinkFault))
        return (stream.pick(get_args(LastingFault)),)

    return Lasting(
        outsiders=tuple(faults() for _ in range(_OUTSIDERS_MAX)),
        hits_leader=stream.chance(600),
        after_ns=stream.pick((0, 0, 2, 4)) * timeout_ns,
        idle_ns=stream.pick((0, 0, 3)) * timeout_ns,
        slow_ns=3 * timeout_ns if not has_log and stream.chance(200) else 0,
        change=stream.pick(("", "", "add", "log"))
        if has_log
        else stream.pick(("", "", "", "", "", "add", "remove", "replace")),
        watch_ns=_WATCH_NS if stream.chance(80) else 0,
        outruns_full_disk=not has_log and stream.chance(700),
    )
