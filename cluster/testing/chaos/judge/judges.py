"""Judges a run by the files in its directory. `raftdeck test`, `run`, `demo` and `check RUN` use this."""

import math
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from cluster.emulator.faults.fault import BYPASSED
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import NO_RACE, NO_SERVICE, FaultTruth, without_duration
from cluster.testing.chaos.evidence.attempts import attempts_of
from cluster.testing.chaos.evidence.coverage import Coverage, coverage_of, with_coverage
from cluster.testing.chaos.evidence.exploration import EXPLORE
from cluster.testing.chaos.evidence.own_files import may_end_program, without_accusations
from cluster.testing.chaos.evidence.record import HISTORY, Evidence
from cluster.testing.chaos.judge.blame import blame
from cluster.testing.chaos.judge.by_kind import Cause, judge_of
from cluster.testing.chaos.judge.failed_start import with_lost_files
from cluster.testing.chaos.judge.findings import finding_of
from cluster.testing.chaos.judge.limits import judge_limits, least_gap_s
from cluster.testing.chaos.scenario.stored_commands import printed_fault
from cluster.testing.chaos.workloads.last_reads import is_change
from cluster.testing.chaos.workloads.own.file import WorkloadFileError
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Topic, Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.history import History, HistoryError, Status

STRUCK: Final = "faults struck"
_SHOWN_MAX: Final = 10
_ANY_EXIT: Final = range(-128, 256)
_EXITS: Final[Mapping[str, tuple[Container[int | None], float]]] = {
    "file-": ((65, 73, 76, 78), 0),
    "disk-fail": ((74,), 3_000),
    "disk-at": ((74, -9), 3_000),
    "disk-flip": ((65,), math.inf),
    "disk-lie": ((65,), math.inf),
    "descriptors": (_ANY_EXIT, 0),
    "memory": (_ANY_EXIT, 0),
}
"""The faults that may end a node: with which exit code (-9: SIGKILL), and how many ms after their end."""


class JudgedRun(NamedTuple):
    """What the judges make of the evidence. `RunResult` explains the fields."""

    history: History
    judgement: Judgement
    gaps: Sequence[tuple[float, float]] = ()
    coverage: Coverage | None = None
    cause: Cause | None = None
    notes: Sequence[str] = ()


def judge_run(evidence: Evidence, directory: Path, budget: Budget) -> JudgedRun:
    """Check a run, and explain the findings. The directory has its history and its recording."""
    if evidence.crash:
        return JudgedRun(History(), Judgement([*evidence.found]))
    run = _check_cluster(evidence, _check_history(evidence, directory, budget))
    return _explain(evidence, run, directory / "data")


def certain_failure(running: Evidence) -> Finding | None:
    """Return a failure of an unfinished run that no further evidence can excuse.

    A fault may report its strike later than the crash that it has caused, so every fault counts as struck.
    """
    # After a failed step, the final checks can still tell a stall from a hang or a loss.
    failed = [x for x in running.found if x.verdict is Verdict.FAIL and x.topic is not Topic.STEP]
    if not failed and all(event.kind != "crashed" for event in running.events):
        return None
    faults = {x.number: replace(x, strikes=1) for x in [*running.faults.values()]}
    evidence = replace(running, faults=faults)
    found = without_accusations(evidence, [_no_crash(evidence), *failed], _unexplained(evidence))
    return next((one for one in found if one.verdict is Verdict.FAIL), None)


def _check_history(evidence: Evidence, directory: Path, budget: Budget) -> JudgedRun:
    history = History()
    if not evidence.model:
        return JudgedRun(history, Judgement())
    try:
        with (directory / HISTORY).open("rb") as stream:
            history = read_history(stream, budget=budget)
        found = judge_of(evidence).judge_history(evidence, history, budget)
    except (OSError, HistoryError) as error:
        unread = Finding("history", Verdict.UNKNOWN, f"{HISTORY}: {error}", topic=Topic.HISTORY)
        return JudgedRun(history, Judgement([unread]))
    except WorkloadFileError as error:
        found = Judgement([Finding("workload", Verdict.UNKNOWN, str(error))])
    changes = [op for op in history.operations if is_change(op)]
    acked = sorted((op.ret_ns or 0) / 1e9 for op in changes if op.status is Status.OK)
    blamed = [blame(evidence, history, one) for one in found.findings]
    return JudgedRun(history, Judgement(blamed, found.counterexample), _gaps(acked, evidence))


def _check_cluster(evidence: Evidence, run: JudgedRun) -> JudgedRun:
    """Add the findings on faults, nodes and limits. A problem that a person may have caused becomes a note."""
    struck = [_faults_struck(evidence)] if evidence.faults or evidence.left_out else []
    ends = [_no_crash(evidence), *_damage_refused(evidence)]
    waived = [x for x in struck + ends if evidence.is_attended and x.verdict is not Verdict.PASS]
    found = [*run.judgement.findings, *(x for x in struck if x not in waived)]
    found = judge_of(evidence).judge_nodes(evidence, run.history, found)
    found += [
        *(x for x in ends if x not in waived),
        *evidence.found,
        *judge_limits(evidence, run.gaps),
    ]
    notes = [f"not checked, because you may have caused it: {x.reason}" for x in waived]
    judgement = replace(run.judgement, findings=found)
    return run._replace(judgement=judgement, notes=notes)


def _explain(evidence: Evidence, run: JudgedRun, data_dir: Path) -> JudgedRun:
    """Doubt the failures for which the nodes need not be to blame, and a pass without evidence. Then find the cause."""
    judge, coverage = judge_of(evidence), coverage_of(evidence, attempts_of(run.history))
    found = [judge.excuse(evidence, one) for one in run.judgement.findings]
    crashes = _unexplained(evidence)
    found = [*without_accusations(evidence, found, crashes)]
    found = [*map(_with_hint_fact, with_lost_files(evidence, found, crashes))]
    found = with_coverage(evidence, coverage, [_with_time(evidence, one) for one in found])
    judgement = replace(run.judgement, findings=found)
    cause = None if judgement.verdict is Verdict.PASS else judge.explain(evidence, found, data_dir)
    return run._replace(judgement=judgement, coverage=coverage, cause=cause)


def _with_time(evidence: Evidence, one: Finding) -> Finding:
    """Date the failure of a command by its end."""
    is_failed = one.topic is Topic.COMMAND and one.verdict is Verdict.FAIL and one.judge != EXPLORE
    if is_failed and one.at_s is None and evidence.client is not None:
        return one.with_facts(at_s=evidence.client.ended_s)
    return one


def _with_hint_fact(one: Finding) -> Finding:
    """Offer `Finding.hint` also as `facts["hint"]`. A kind of node from another package may set either one."""
    if one.hint and not one.topic.has_general_advice:
        return one.changed(facts={**one.facts, "hint": one.hint})
    if "hint" in one.facts and not one.hint:
        advice = str(one.facts["hint"])
        return one.changed(advice=advice, lines=[x for x in one.lines if x != f"hint: {advice}"])
    return one


def _gaps(acked: Sequence[float], evidence: Evidence) -> list[tuple[float, float]]:
    """Return the long times between two acknowledged writes, from the first write or fault on."""
    faults = [max(0.0, evidence.at(fault.began_unix_ms)) for fault in evidence.faults.values()]
    first = min([*acked[:1], *faults], default=0.0)
    times = [first, *(at for at in acked if at < evidence.seconds), evidence.seconds]
    least_s = least_gap_s(evidence)
    return [(begin, end) for begin, end in pairwise(times) if end - begin > least_s]


def _faults_struck(evidence: Evidence) -> Finding:
    """Every fault must have struck. Optional ones may hide each other, so half of them are enough.

    A fault on links that a user's nodes never use cannot strike, and need not. The faults of a nemesis are
    judged by their kinds (`coverage`). An operator's action may fail.
    """
    counted = {n: x for n, x in evidence.faults.items() if x.strikes or not _is_action(evidence, x)}
    evidence = replace(evidence, faults=counted)
    bypasses = [event.text for event in evidence.events if event.kind == "bypass"]
    links = [one for one in evidence.faults.values() if one.action.startswith("net-")]
    bypasses += [
        one.proof.removeprefix(BYPASSED) for one in links if one.proof.startswith(BYPASSED)
    ]
    if bypasses and links:
        reason = f"the link faults prove nothing, because {bypasses[0]}"
        return Finding(STRUCK, Verdict.UNKNOWN, reason)
    spared, why_spared = judge_of(evidence).spared_faults(evidence)
    idle = [one for one in evidence.faults.values() if not one.strikes and one not in spared]
    needed = [fault for fault in idle if fault.number not in evidence.optional]
    total = len(evidence.faults) + len(evidence.left_out) - _counted_twice(evidence, needed)
    reason = f"{len(evidence.faults) - len(idle) - len(spared)} of {total} faults took effect"
    reason += f"; {why_spared}" if spared else ""
    lines = [
        f"no effect: {without_duration(fault.text)}{_why_idle(fault)}"
        for fault in (needed or idle)[:_SHOWN_MAX]
    ]
    lines += [f"left out: {line}" for line in evidence.left_out[:_SHOWN_MAX]]
    optional = set(evidence.optional) - {fault.number for fault in spared}
    scenario = evidence.scenario
    has_own = scenario.mix or any(step.optional for step in scenario.step)
    is_by_kind = evidence.scope is not None and scenario.nemesis.faults and not has_own
    is_by_kind = is_by_kind and any(one.strikes for one in evidence.faults.values())
    are_few = len(idle) + len(evidence.left_out) > len(optional) - len(idle)
    if needed or (are_few and not is_by_kind):
        if any(one.action.startswith("net-") for one in idle):
            lines[0] += judge_of(evidence).idle_links_note
        longer = "--nemesis-interval" if scenario.nemesis.faults else "its duration"
        advice = f"A fault affects only what the nodes use meanwhile. Raise {longer} or --rate, or choose other nodes."
        if needed and needed[0].action.startswith("client-"):
            advice = _advice_for_client(needed[0])
        if (needed or idle) and (needed or idle)[0].action == DECLARED:
            advice = _advice_for_declared(evidence, (needed or idle)[0])
        reason = f"{reason}; {lines[0]}"
        return Finding(STRUCK, Verdict.UNKNOWN, reason, lines[1:], advice=advice)
    return Finding(STRUCK, Verdict.PASS, reason, lines)


def _advice_for_client(fault: FaultTruth) -> str:
    if NO_SERVICE in fault.proof:
        return "This fault hits only a service, and no service has run. Start one with cluster.service()."
    if reason := fault.proof.partition(NO_RACE)[2]:
        return f"There was no race: {reason}."
    return "No client had a matching request, lease, watch or group while the fault was set. Check the names in the fault."


def _is_action(evidence: Evidence, fault: FaultTruth) -> bool:
    return fault.action == DECLARED and evidence.is_action(printed_fault(fault.text))


def _counted_twice(evidence: Evidence, idle: Sequence[FaultTruth]) -> int:
    """A declared fault that fails is among the faults, and its step is left out as well."""
    left_out = (x.step for x in evidence.played if x.step.optional and x.command is None)
    steps = sum(bool(step.fault and step.fault.declared) for step in left_out)
    return min(steps, sum(one.action == DECLARED for one in idle))


def _advice_for_declared(evidence: Evidence, failed: FaultTruth) -> str:
    """A step that fails because of another fault succeeds when the user tries it alone."""
    for other in evidence.faults.values():
        began_before = other.began_unix_ms <= (failed.ended_unix_ms or math.inf)
        ended_after = (other.ended_unix_ms or math.inf) >= failed.began_unix_ms
        if other.strikes and began_before and ended_after:
            return (
                f"`{without_duration(other.text)}` was active at the same time. If that made the step"
                " fail, give the step retry = true and a longer timeout_s, or order the faults in a"
                " scenario."
            )
    return (
        "Try the fault by hand, with raftdeck up and raftdeck node fault, and correct the recipe."
    )


def _why_idle(fault: FaultTruth) -> str:
    """Only a declared fault knows why it has not struck."""
    return f" ({fault.proof.removeprefix('no effect; ')})" if fault.action == DECLARED else ""


def _unexplained(evidence: Evidence) -> list[Event]:
    return [
        event
        for event in evidence.events
        if event.kind == "crashed"
        and not any(_explains(f, event) for f in evidence.faults.values())
    ]


def _no_crash(evidence: Evidence) -> Finding:
    crashes = [(evidence.at(x.unix_ms), _crash_text(evidence, x)) for x in _unexplained(evidence)]
    wrong = [f"at {at_s:.1f} s: {text}" for at_s, text in crashes]
    otherwise = "no node ended unexpectedly"
    at_s = crashes[0][0] if crashes else None
    return finding_of("no crash", wrong, otherwise, at_s, topic=Topic.CRASH)


def _crash_text(evidence: Evidence, crash: Event) -> str:
    """For a user's program, return the message that has its last lines of stderr."""
    mistakes = evidence.reported.mistakes
    own = [one for one in mistakes if (one.kind, one.node) == ("crash", crash.node)]
    return str(min(own, key=lambda one: abs(one.unix_ms - crash.unix_ms), default=crash.text))


def _explains(fault: FaultTruth, crash: Event) -> bool:
    if crash.node not in fault.nodes or not fault.strikes or crash.unix_ms < fault.began_unix_ms:
        return False
    after_ms = crash.unix_ms - (fault.ended_unix_ms or crash.unix_ms)
    return may_end_program(fault, crash) or any(
        after_ms <= grace_ms and crash.exit_number in codes
        for action, (codes, grace_ms) in _EXITS.items()
        if fault.action.startswith(action)
    )


def _damage_refused(evidence: Evidence) -> Iterator[Finding]:
    faults = [fault for fault in evidence.faults.values() if fault.action.startswith("file-")]
    if faults := [fault for fault in faults if not fault.is_repairable]:
        wrong = [f"{without_duration(f.text)}: {f.proof}" for f in faults if f.unnoticed]
        yield finding_of("damage is refused", wrong, "no node started from damaged files")
