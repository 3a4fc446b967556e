"""Changes of Raft's timers in a running world.

Each node gets timers of its own, at times of its own. That covers every order in which real nodes can learn of a change.
"""

from dataclasses import dataclass

from node.config import Timers
from wal.common.quantities import MS
from wal.faults.draws import Stream

_SHORT_MS = (20, 30, 60, 150)
_LONG_MS = (600, 2_000, 2_000)


@dataclass(frozen=True, slots=True)
class TimerChange:
    """From `at_ns` on, `node` has these timers, also after a restart."""

    at_ns: int
    node: int
    timers: Timers
    stretches: bool = True
    leader_nodes: tuple[int, ...] = ()
    """Whom this node prefers as the leader (the knob `leader_region`)."""


def draw_timer_changes(
    seed: int, nodes: int, losses_ns: tuple[int, ...]
) -> tuple[TimerChange, ...]:
    """Draw a change for each node before each loss of the leader, and one during or after it.

    One node first gets long timeouts and the others short ones. If that node leads, its lease is most at risk.
    """
    stream, changes = Stream(seed, "timers"), []
    places = Stream(seed, "leaders")
    for lost_ns in losses_ns:
        leaders = tuple(node for node in range(1, nodes + 1) if places.chance(250))
        leaders = leaders if seed % 2 else ()  # a transfer ends the lease that the others test
        patient = stream.between(1, nodes)
        for node in range(1, nodes + 1):
            before = (
                -stream.between(1, 200),
                stream.pick(_LONG_MS if node == patient else _SHORT_MS),
            )
            after = stream.between(1, 1_600), stream.pick(_SHORT_MS + _LONG_MS[:1])
            for offset_ms, low in (before, after):
                timers = Timers(stream.pick((10, 10, low // 3)), low, 2 * low)
                changes.append(
                    TimerChange(lost_ns + offset_ms * MS, node, timers, stream.chance(500), leaders)
                )
    return tuple(sorted(changes, key=lambda change: change.at_ns))
