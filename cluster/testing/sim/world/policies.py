"""Changes of the sync policy in a running world: of single nodes between durable policies, and turns of the knob."""

from dataclasses import dataclass
from typing import Literal

from wal.faults.draws import Stream

_POLICIES = (
    "natural", "commit=record", "commit=record", "gather_records=2", "gather_records=3,gather_us=2000",
    "gather_us=10000", "gather_bytes=1000,gather_us=1000",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """From `at_ns` on, `node` has the plan's policy with these fields (`wal.policy.policy_of_text`)."""

    at_ns: int
    node: int
    policy: str


@dataclass(frozen=True, slots=True)
class SyncTurn:
    """At `at_ns`, the operator begins `raftdeck tune --sync` (`cluster.testing.sim.world.syncs`)."""

    at_ns: int
    sync: Literal["off", "group", "naive"]


def draw_policy_changes(seed: int, nodes: int, until_ns: int) -> tuple[PolicyChange, ...]:
    """Draw changes for each node by itself, because a real change does not reach all at once either."""
    stream = Stream(seed, "policies")
    changes = [
        PolicyChange(stream.below(until_ns) if number else 0, node, stream.pick(_POLICIES))
        for node in range(1, nodes + 1)
        for number in range(stream.between(4, 40))
    ]
    return tuple(sorted(changes, key=lambda change: change.at_ns))
