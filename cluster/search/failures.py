"""Groups failed runs by their symptom, and decides which ingredient a search goes on without. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.report.result import RunResult
from cluster.chaos.workloads.last_reads import LAST_READS
from cluster.check.finding import Finding, Topic, Verdict
from cluster.check.replicas import NAME as REPLICAS
from cluster.search.episodes import ACTION, AT_POINTS, EXPENSIVE, LOSES_POWER, kind_of
from cluster.search.last_words import stable_words
from cluster.search.points import DURING
from cluster.search.state import Failure, State
from cluster.shrink.search import anomalies_of

_CRASH_CHARACTERS: Final = 120
_POWER: Final = "power cut"
_POINT_RUNS_MAX: Final = 4
"""If one failure needs more of its points left out, any crash of that kind probably causes it."""


def failure_in(result: RunResult) -> Finding | None:
    """Return the most certain failed check. The steps only wait for the system, and are no promise of it.

    Diverged replicas come first, because each workload shows them with another symptom.
    """
    failed = (x for x in result.problems if x.verdict is Verdict.FAIL and x.topic is not Topic.STEP)
    return min(failed, key=lambda x: (may_be_slowness(x), x.judge != REPLICAS), default=None)


def symptom_of(finding: Finding, last_words: str = "") -> str:
    """Return the check, with its first kind of anomaly, or with the words of a crash."""
    details = anomalies_of(finding)[:1]
    if finding.topic is Topic.CRASH:
        words = stable_words(last_words or finding.reason.splitlines()[0])
        details = [" ".join(words)[:_CRASH_CHARACTERS]]
    return ": ".join([finding.judge, *details])


def may_be_slowness(finding: Finding) -> bool:
    """Tell whether a busy machine alone could cause a failure. Lag does not explain what all replicas lack."""
    if finding.topic is Topic.CONVERGENCE:
        return finding.facts.get("diverged") is not False
    return _is_outage(finding)


def _is_outage(finding: Finding) -> bool:
    return finding.topic in (Topic.SERVICE, Topic.RECOVERY) or finding.judge == LAST_READS


def episodes_of(evidence: Evidence) -> Iterator[tuple[str, bool]]:
    """Yield the ingredient of each episode that began, and whether it took effect."""
    title, is_hit = "", False
    for played in evidence.played:
        if played.step.title:
            if title:
                yield title, is_hit
            title, is_hit = played.step.title, False
        fault = evidence.faults.get(played.fault)
        if fault and fault.strikes:
            is_hit |= fault.action == "disk-at" or kind_of(title) not in AT_POINTS
    if title:
        yield title, is_hit


def suspects_in(evidence: Evidence, finding: Finding) -> list[str]:
    """Return the ingredients that took effect, or else all, the latest last.

    Each episode ends with checks. If the failure has ended the steps, the earlier episodes have passed theirs.
    """
    episodes = [*episodes_of(evidence)]
    is_whole = any(x.topic is Topic.STEP and x.verdict is Verdict.PASS for x in evidence.found)
    is_dated = finding.topic is Topic.CRASH or (finding.judge == REPLICAS and finding.at_s)
    suspects = [title for title, is_hit in episodes if is_hit] or [title for title, _ in episodes]
    return suspects[-1:] if not is_whole and (is_dated or _is_outage(finding)) else suspects


def traits_of(ingredients: Iterable[str]) -> list[str]:
    """See `Failure.traits`. Data that a kill loses is another bug than data that a power cut loses."""
    found = set()
    for one in ingredients:
        if kind_of(one) in LOSES_POWER:
            found.add(_POWER)
        if one.startswith(ACTION):
            found.add(one)
        if action := one.partition(f", {DURING}")[2]:
            found.add(ACTION + action)
    return sorted(found)


def known_failure(state: State, symptom: str, suspects: Sequence[str]) -> Failure | None:
    """Return the failure that a run repeats."""
    traits = traits_of(suspects)
    same = (x for x in state.failures if x.symptom == symptom)
    return next((x for x in same if x.traits == traits or {*x.traits} & {*traits}), None)


def blamed(failure: Failure, suspects: Sequence[str]) -> list[str]:
    """Return the ingredients to leave out after a run of a failure; none while several kinds may be its cause."""
    kinds = [*dict.fromkeys(map(kind_of, suspects))]
    if failure.is_expensive and not failure.traits:  # an unusual load is the cheapest to do without
        return [EXPENSIVE]
    if failure.runs > 1:
        if actions := [x for x in traits_of(suspects) if x in failure.traits and x != _POWER]:
            return actions
        if _POWER in failure.traits and failure.kinds != kinds:
            return [*LOSES_POWER]
        kinds = ([x for x in kinds if x in failure.kinds] or kinds)[-1:]
    if len(kinds) != 1:
        return []
    if kinds[0] in AT_POINTS and failure.runs < _POINT_RUNS_MAX:
        return [*dict.fromkeys(title.rpartition(", ")[0] for title in suspects)]
    return kinds
