"""Exactly once: compares what each session was told with what its operations did.

(session, sequence number) identifies an operation, however often the client sent it. An
acknowledged operation has exactly one effect, a refused one has none, and one of unknown outcome
has at most one. An effect without an operation is a failure too. O(n).
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.history import Status

NAME: Final = "exactly-once"
_SHOWN_MAX: Final = 10
_WEIGHTS: Final = (Status.FAIL, Status.INFO, Status.OK)
"""If the attempts of one operation got different answers, the last of these counts."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """An operation that should change something, and the answer that its client got."""

    session: int
    seq: int
    status: Status


@dataclass(frozen=True, slots=True)
class Effect:
    """One change that the state machine made for an operation, at a position of its log."""

    session: int
    seq: int
    position: int


def check_exactly_once(attempts: Iterable[Attempt], effects: Iterable[Effect]) -> Finding:
    """Compare the answers with the effects on one replica, or in the committed log."""
    happened = Counter((effect.session, effect.seq) for effect in effects)
    told: dict[tuple[int, int], Status] = {}
    for attempt in attempts:
        name = attempt.session, attempt.seq
        told[name] = max(attempt.status, told.get(name, Status.FAIL), key=_WEIGHTS.index)
    kinds: Counter[str] = Counter()
    lines: list[str] = []
    for name, status in told.items():
        count = happened.get(name, 0)
        wrong = _wrong(status, count)
        if wrong:
            kinds[wrong] += 1
            lines.append(f"{wrong}: session {name[0]}, operation {name[1]}: {count} effects")
    for name in happened.keys() - told.keys():
        kinds["unasked"] += 1
        lines.append(f"never requested: session {name[0]}, operation {name[1]}")
    facts = {"operations": len(told), "effects": happened.total(), "wrong": dict(kinds)}
    if lines:
        return Finding(NAME, Verdict.FAIL, lines[0], sorted(lines)[:_SHOWN_MAX], facts)
    if not told:
        return Finding(NAME, Verdict.UNKNOWN, "there was no operation", [], facts)
    reason = f"{len(told)} operations had {happened.total()} effects"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def _wrong(status: Status, count: int) -> str:
    """Return what is wrong with an operation that had `count` effects; empty if nothing is."""
    if count > 1:
        return "duplicated"
    if status is Status.OK and not count:
        return "lost"
    if status is Status.FAIL and count:
        return "refused and applied"
    return ""
