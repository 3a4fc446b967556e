"""The result of a search as text, as JSON and as JUnit XML. Pure."""

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from cluster.common.text.plain import printable
from cluster.testing.chaos.report.files import junit
from cluster.testing.check.finding import Verdict
from cluster.testing.search.goals import FAULTS, PAIRS, STATES
from cluster.testing.search.state import Doubt, State

SEARCH_SCHEMA: Final = "raftdeck.search/1"
NOT_YET: Final = "its turn has not come"
_STEPS_SHOWN: Final = 6
_MISSING_SHOWN: Final = 2


def clock_text(seconds: float) -> str:
    """Return minutes and seconds, as in 12:05."""
    return "{}:{:02}".format(*divmod(max(0, round(seconds)), 60))


def verdict_of(state: State) -> Verdict:
    """A search passes if it has reached its end, and most of its runs have passed."""
    if state.failures:
        return Verdict.FAIL
    is_shown = state.is_over and 2 * state.outcomes.get(Verdict.PASS, 0) > state.runs
    return Verdict.PASS if is_shown and not _unconfirmed(state) else Verdict.UNKNOWN


def _groups(state: State) -> dict[str, dict[str, bool]]:
    """Return whether each goal was reached, by its group."""
    groups: dict[str, dict[str, bool]] = {FAULTS: {}, STATES: {}, PAIRS: {}}
    for name, x in state.goals.items():
        groups.setdefault(x.group, {})[name] = bool(x.hits)
    groups["crash points"] = {name: any(x.hits.values()) for name, x in state.points.items()}
    return {name: goals for name, goals in groups.items() if goals}


def _awaited(state: State, goals: Mapping[str, bool]) -> list[str]:
    """Return those that further runs can still reach."""
    left_out = {name for name, x in state.goals.items() if x.is_left_out}
    left_out |= {name for name, x in state.points.items() if x.is_left_out}
    return [name for name, is_hit in goals.items() if not is_hit and name not in left_out]


def _lists(state: State, goals: Mapping[str, bool]) -> dict[str, list[str]]:
    """What is left out is also not reached."""
    missing, awaited = [x for x in goals if not goals[x]], {*_awaited(state, goals)}
    return {
        "reached": [x for x in goals if goals[x]],
        "not_reached": missing,
        "left_out": [x for x in missing if x not in awaited],
    }


def _seconds_to_cover(state: State) -> float | None:
    """Return how long the slowest group needs at its pace so far; None if one has no pace."""
    counts = [(sum(x.values()), len(_awaited(state, x))) for x in _groups(state).values()]
    if not state.goals or any(awaited and not hit for hit, awaited in counts):
        return None
    share = max(awaited / max(1, hit) for hit, awaited in counts)
    return round((state.spent_s - state.shrunk_s) * share)


def _table(state: State) -> Iterator[str]:
    if groups := _groups(state):
        yield f"{'coverage':<14}{'reached':<12}not reached"
    for group, goals in groups.items():
        hits, awaited = sum(goals.values()), _awaited(state, goals)
        left_out = len(goals) - hits - len(awaited)
        names = [f"{left_out} left out"] if left_out else []
        names += awaited[:_MISSING_SHOWN] + (["…"] if len(awaited) > _MISSING_SHOWN else [])
        yield f"{group:<14}{f'{hits} of {len(goals)}':<12}{'; '.join(names)}".rstrip()
    if seconds := _seconds_to_cover(state):
        yield f"at this pace, full coverage would take at least {math.ceil(seconds / 60)} min more"


def _coverage(state: State, left_out: Mapping[str, str]) -> Iterator[str]:
    yield from _table(state)
    if reached := [f"{number:,} {name}" for name, number in state.reached.items()]:
        yield f"reached: {', '.join(reached)}"
        yield f"runs by fault: {', '.join(f'{kind} ({runs})' for kind, runs in state.kinds.items())}"
    by_reason: dict[str, list[str]] = {}
    for name, why in left_out.items():
        by_reason.setdefault(why, []).append(name)
    if waiting := by_reason.pop(NOT_YET, None):
        yield f"not tried yet: {'; '.join(waiting)}"
    yield from (f"left out: {'; '.join(names)} ({why})" for why, names in by_reason.items())
    yield from (f"in {runs} of the passed runs, {note}" for note, runs in state.unchecked.items())
    if state.running and state.is_over:
        yield f"without a verdict, because the time ended: {state.running}"
    for check, x in state.doubts.items():
        yield f"unknown ({x.runs}): {check}: {x.reason}{x.report and f'; report: {x.report}'}"
    for x in _unconfirmed(state):
        yield f"failed, but no repeat has confirmed it ({x.runs}): {x.reason}; report: {x.report}"


def _unconfirmed(state: State) -> list[Doubt]:
    return [x for doubts in state.unconfirmed.values() for x in doubts]


def as_text(state: State, left_out: Mapping[str, str]) -> str:
    """Return the verdict, each distinct failure, and what the search has reached."""
    outcomes = ", ".join(f"{state.outcomes.get(x, 0)} {x}" for x in Verdict)
    head = f"{verdict_of(state):<7} search, seed {state.seed}: {state.system or 'no run has ended'}"
    lines = [f"{head}, {clock_text(state.spent_s)} min; runs: {outcomes}"]
    for number, one in enumerate(state.failures, 1):
        when = f"first after {clock_text(one.found_s)} min, in {one.runs} of {state.runs} runs"
        steps = one.steps if len(one.steps) <= _STEPS_SHOWN else [f"{len(one.steps)} steps"]
        details = [
            one.reason,
            *one.evidence,
            *steps,
            one.frequency,
            f"report and logs: {one.reports[0]}",
        ]
        details += [one.folder and f"folder for a bug report: {one.folder}", *one.notes]
        lines += [f"failure {number}: {one.symptom} ({when})", *(f"  {x}" for x in details if x)]
    lines += _coverage(state, left_out)
    return printable("\n        ".join(lines), keep="\n")


def as_document(state: State, left_out: Mapping[str, str]) -> dict[str, Any]:
    """Return the JSON document."""
    return {
        "schema": SEARCH_SCHEMA,
        "verdict": verdict_of(state).value,
        "system": state.system,
        "seed": state.seed,
        "seconds": state.spent_s,
        "complete": state.is_over,
        "runs": {x.value: state.outcomes.get(x, 0) for x in Verdict},
        "kinds": state.kinds,
        "reached": state.reached,
        "coverage": {group: _lists(state, goals) for group, goals in _groups(state).items()},
        "seconds_to_cover": _seconds_to_cover(state),
        "shrinking_seconds": round(state.shrunk_s, 1),
        "crash_points": [
            {
                "point": x.point,
                "files": x.files,
                "activity": x.activity,
                "tries": x.tries,
                "hits": x.hits,
            }
            for x in state.points.values()
        ],
        "left_out": dict(left_out),
        "not_checked": state.unchecked,
        "unfinished_run": state.running,
        "unknown": msgspec.to_builtins(state.doubts),
        "unconfirmed": msgspec.to_builtins(_unconfirmed(state)),
        "failures": msgspec.to_builtins(state.failures),
    }


def as_junit(state: State, left_out: Mapping[str, str]) -> bytes:
    """Return a test case for each failure, or one for the whole search."""
    shared = {"seed": state.seed, "statement": [*_coverage(state, left_out)]}

    def case(
        name: str, verdict: Verdict, reason: str, seconds: float, report: str
    ) -> dict[str, Any]:
        check = {"name": name, "verdict": verdict.value, "reason": reason}
        own = {"scenario": name, "seconds": seconds, "report": report}
        return {**shared, **own, "verdict": verdict.value, "checks": [check]}

    cases = [
        case(f"failure {number}: {x.symptom}", Verdict.FAIL, x.reason, x.found_s, x.reports[0])
        for number, x in enumerate(state.failures, 1)
    ]
    why = "too many runs were inconclusive" if state.is_over and state.runs else "it has not ended"
    why = next((f"{x.reason}, but no repeat has confirmed it" for x in _unconfirmed(state)), why)
    return junit(
        cases or [case("search", verdict_of(state), why, state.spent_s, "none")], missing=0
    )
