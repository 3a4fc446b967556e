"""Replica equality: all replicas have the same state at the same position of the log.

State machines are deterministic, so they are equal after the same log up to the same position (Raft
figure 3, state machine safety). Replicas at different positions cannot be compared: unknown.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.testing.check.finding import Finding, Verdict

NAME: Final = "replica equality"
_SHOWN_MAX: Final = 10
_SKIPPED: Final = "not checked"


@dataclass(frozen=True, slots=True)
class Replica:
    """One replica: its name, how much of the log it has applied, and its items with their versions."""

    name: str
    position: int
    items: Mapping[Hashable, Hashable]


def check_replicas(replicas: Sequence[Replica]) -> Finding:
    """Compare each replica with the first one at the same position. O(items)."""
    by_position: dict[int, list[Replica]] = {}
    for replica in replicas:
        by_position.setdefault(replica.position, []).append(replica)
    lines: list[str] = []
    differing = set()
    for same in by_position.values():
        first = same[0]
        for other in same[1:]:
            found = _differences(first, other)
            if found:
                differing.add(other.name)
                lines += found
    positions = {replica.name: replica.position for replica in replicas}
    facts = {"positions": positions, "differing": sorted(differing)}
    if lines:
        return Finding(NAME, Verdict.FAIL, lines[0], lines[:_SHOWN_MAX], facts)
    if len(by_position) != 1 or len(positions) < 2:
        reason = f"the replicas are at different positions: {positions}"
        if len(positions) < 2:
            reason = "there is nothing to compare with"
        return Finding(NAME, Verdict.UNKNOWN, reason, [], facts)
    reason = f"{len(replicas)} replicas are equal at position {replicas[0].position}"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def diverged(how: str, lines: Sequence[str]) -> Finding:
    """Return the failure of replicas that differ. `lines` name the elements."""
    return Finding(NAME, Verdict.FAIL, f"the replicas have diverged: {how}", [*lines[:_SHOWN_MAX]])


def not_compared(why: str) -> Finding:
    """Return the finding of a run that cannot make this check, and can pass without it."""
    return Finding(NAME, Verdict.PASS, _SKIPPED, notes=[f"{_SKIPPED}: {NAME}, because {why}"])


def is_skipped(finding: Finding) -> bool:
    """Tell whether `not_compared` has made a finding."""
    return finding.reason == _SKIPPED


def _differences(one: Replica, two: Replica) -> list[str]:
    """Return the first few keys on which two replicas differ."""
    if one.items == two.items:
        return []
    found = []
    for key in sorted({*one.items, *two.items}, key=repr):
        left, right = one.items.get(key, "absent"), two.items.get(key, "absent")
        if left != right or (key in one.items) != (key in two.items):
            found.append(f"{key!r} at {one.position}: {one.name} {left!r}, {two.name} {right!r}")
        if len(found) == _SHOWN_MAX:
            break
    return found
