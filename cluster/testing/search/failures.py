"""Groups failed runs by their symptom, and decides which ingredient a search goes on without. Pure."""

from collections.abc import Iterator, Sequence
from typing import Final

from cluster.testing.chaos.evidence.record import Evidence, PlayedStep
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.workloads.last_reads import LAST_READS
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.replicas import NAME as REPLICAS
from cluster.testing.search.crash_signature import stable_words
from cluster.testing.search.ingredients import EXPENSIVE, LOSES_POWER, SETTING, WORKLOAD, Episode
from cluster.testing.search.state import Failure, Setup
from cluster.testing.shrink.search import anomalies_of

_CRASH_CHARACTERS: Final = 120
_POWER: Final = "power cut"
_POINT_RUNS_MAX: Final = 4
"""If one failure needs more of its points or aims left out, any fault of that kind probably causes it."""


def failure_in(result: RunResult) -> Finding | None:
    """Return the most certain failed check.

    Diverged replicas come first, because each workload shows them with another symptom. The steps only wait for a
    majority to serve, and only raftdeck's own nodes promise how soon it does.
    """
    failed = [x for x in result.problems if x.verdict is Verdict.FAIL]
    checks = [x for x in failed if x.topic is not Topic.STEP]
    candidates = checks or (failed if result.evidence.scenario.kind.runs_raft else [])
    return min(
        candidates, key=lambda x: (may_be_slowness(result, x), x.judge != REPLICAS), default=None
    )


def symptom_of(finding: Finding, last_words: str = "") -> str:
    """Return the check, with its first kind of anomaly, or with the words of a crash."""
    details = anomalies_of(finding)[:1]
    if finding.topic is Topic.CRASH:
        words = stable_words(last_words or finding.reason.splitlines()[0])
        details = [" ".join(words)[:_CRASH_CHARACTERS]]
    return ": ".join([finding.judge, *details])


def may_be_slowness(result: RunResult, finding: Finding) -> bool:
    """Tell whether a busy machine alone could cause a failure. Lag explains only what some replicas lack."""
    if finding.topic is not Topic.CONVERGENCE:
        return _is_outage(finding)
    is_everywhere = finding.facts.get("diverged") is False or finding.facts.get("lost_everywhere")
    may_lag = result.evidence.scenario.cluster.nodes > 1 and not is_everywhere
    return may_lag and {*anomalies_of(finding)} <= {"lost", "wrong-sum"}


def may_be_overload(result: RunResult) -> bool:
    """Tell whether a run has not passed, and other runs beside it could be the only cause."""
    failed = [x for x in result.problems if x.verdict is Verdict.FAIL]
    is_excused = all(x.topic is Topic.ELECTIONS or may_be_slowness(result, x) for x in failed)
    return bool(result.problems) and is_excused


def _is_outage(finding: Finding) -> bool:
    is_late = finding.topic in (Topic.SERVICE, Topic.RECOVERY, Topic.STEP)
    return is_late or finding.judge == LAST_READS


def played_episodes(evidence: Evidence, drawn: Sequence[Episode]) -> Iterator[tuple[Episode, bool]]:
    """Yield each episode that began, and whether it took effect."""
    for episode, steps in _steps_by_episode(evidence, drawn):
        struck = (x for one in steps if (x := evidence.faults.get(one.fault)) and x.strikes)
        yield episode, any(x.action == "disk-at" or not episode.point for x in struck)


def reached_episodes(evidence: Evidence, drawn: Sequence[Episode]) -> Iterator[Episode]:
    """Yield each episode in which every moment came and every fault struck."""
    commands: list[int] = []
    for step in evidence.scenario.step:
        commands += [0] if step.title else []
        commands[-1:] = [x + bool(step.do) for x in commands[-1:]]
    for (episode, steps), planned in zip(
        _steps_by_episode(evidence, drawn), commands, strict=False
    ):
        faults = [evidence.faults.get(x.fault) for x in steps if x.fault]
        is_whole = sum(bool(x.command) for x in steps) == planned
        if is_whole and faults and all(x and x.strikes for x in faults):
            yield episode


def _steps_by_episode(
    evidence: Evidence, drawn: Sequence[Episode]
) -> list[tuple[Episode, list[PlayedStep]]]:
    by_title, found = {x.title: x for x in drawn}, list[tuple[Episode, list[PlayedStep]]]()
    for played in evidence.played:
        if played.step.title:
            found.append((by_title[played.step.title], []))
        if found:
            found[-1][1].append(played)
    return found


def suspects_in(evidence: Evidence, finding: Finding, drawn: Sequence[Episode]) -> list[Episode]:
    """Return the episodes that took effect, or else all, the latest last.

    Each episode ends with checks. If the failure has ended the steps, the earlier episodes have passed theirs.
    """
    played = [*played_episodes(evidence, drawn)]
    is_whole = any(x.topic is Topic.STEP and x.verdict is Verdict.PASS for x in evidence.found)
    is_dated = finding.topic is Topic.CRASH or (finding.judge == REPLICAS and finding.at_s)
    if not is_whole and (is_dated or _is_outage(finding)):
        return [episode for episode, _ in played[-1:]]
    return [x for x, is_hit in played if is_hit] or [x for x, _ in played]


def traits_of(suspects: Sequence[Episode]) -> list[str]:
    """See `Failure.traits`. Data that a kill loses is another bug than data that a power cut loses."""
    power = [_POWER] if any(x.kind in LOSES_POWER for x in suspects) else []
    return sorted({*power, *(x.action for x in suspects if x.action)})


def known_failure(
    failures: Sequence[Failure], symptom: str, suspects: Sequence[Episode]
) -> Failure | None:
    """Return the failure that a run repeats."""
    traits = traits_of(suspects)
    same = (x for x in failures if x.symptom == symptom)
    return next((x for x in same if x.traits == traits or {*x.traits} & {*traits}), None)


def load_of(setup: Setup, workloads: int) -> list[str]:
    """Return the ingredients of a run that are no faults, in the order in which a search can spare them."""
    expensive = [EXPENSIVE] if setup.is_expensive else []
    workload, settings = WORKLOAD + setup.workload, [SETTING + x for x in setup.settings]
    return [*expensive, workload, *settings] if workloads > 1 else [*expensive, *settings, workload]


def shared_workload(failure: Failure, known: Sequence[Failure]) -> list[str]:
    """Return the workload in which a failure's symptom has also followed other faults. It may need none of them."""
    alike = [x for x in known if x is not failure and x.symptom == failure.symptom]
    return [x for x in failure.load if x.startswith(WORKLOAD) and any(x in y.load for y in alike)]


def blamed(failure: Failure, suspects: Sequence[Episode]) -> list[str]:
    """Return the ingredients to leave out after a run of a failure; none while several kinds may be its cause.

    It begins with what is cheapest to do without, and gives up more each time that the failure returns.
    """
    has_workload = any(x.startswith(WORKLOAD) for x in failure.load)
    if not suspects or (not failure.kinds and (has_workload or not failure.traits)):
        return failure.load[:1]
    if EXPENSIVE in failure.load:
        return [EXPENSIVE] if failure.runs > 1 else []  # many runs have them by chance
    kinds = [*dict.fromkeys(x.kind for x in suspects)]
    if failure.runs > 1:
        if actions := [x.action for x in suspects if x.action in failure.traits]:
            return actions[:1]
        if _POWER in failure.traits and failure.kinds != kinds:
            return [*LOSES_POWER]
        kinds = ([x for x in kinds if x in failure.kinds] or kinds)[-1:]
    if len(kinds) != 1:
        return []
    if failure.runs - failure.overlaps < _POINT_RUNS_MAX:
        return [*dict.fromkeys(x.ingredient for x in suspects if x.kind in kinds)]
    return kinds
