"""A judged run as users get it: as an object, as text for a terminal, and as JSON. It decides no verdict."""

import shlex
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, override

from cluster.common.files.repro import REPRO
from cluster.common.text.plain import printable
from cluster.emulator.kind.names import load_profile
from cluster.emulator.status.catch_up import outcome_text
from cluster.emulator.status.expected_catch_up import ExpectedCatchUp
from cluster.emulator.status.hardware import described, with_changes
from cluster.testing.chaos.evidence.coverage import Coverage
from cluster.testing.chaos.evidence.exploration import EXPLORE
from cluster.testing.chaos.evidence.own_files import cut_warnings
from cluster.testing.chaos.evidence.record import REPORT, Evidence, read_evidence
from cluster.testing.chaos.judge.by_kind import Cause, judge_of
from cluster.testing.chaos.judge.findings import OF_PROGRAM, leading_failure
from cluster.testing.chaos.judge.judges import judge_run
from cluster.testing.chaos.report import crash as crash_text
from cluster.testing.chaos.report.by_kind import reporter_of
from cluster.testing.chaos.workloads.verdicts import other_outcomes
from cluster.testing.check.anomalies import explanation
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Topic, Verdict, worst
from cluster.testing.check.history import History, Status

TEST_SCHEMA: Final = "raftdeck.test/1"
RATE_SHARE_MIN: Final = 0.95
"""If the clients reach less of the rate, the result says so."""
_SHOWN_MAX: Final = 10


@dataclass(slots=True)
class RunResult:
    """A run with the results of its checks."""

    directory: Path
    evidence: Evidence
    history: History = field(default_factory=History)
    judgement: Judgement = field(default_factory=Judgement)
    gaps: list[tuple[float, float]] = field(default_factory=list)
    """Beginning and end of each time without availability, in seconds."""
    cause: Cause | None = field(default=None, init=False, repr=False)
    """Unless the run has passed, the result of `Judge.explain`."""
    coverage: Coverage | None = field(default=None, init=False, repr=False)
    """What the run has exercised. None for a crash test."""

    @property
    def profile(self) -> Any:
        """The `Profile` of its kind of node."""
        return load_profile(self.evidence.scenario.kind)

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of all checks."""
        return worst(self.judgement.findings)

    @property
    def problems(self) -> list[Finding]:
        """The checks that did not pass; failures first."""
        found = [one for one in self.judgement.findings if one.verdict is not Verdict.PASS]
        return sorted(found, key=lambda x: (x.verdict is not Verdict.FAIL, x.judge != EXPLORE))

    @property
    def longest_gap_s(self) -> float:
        """0 if there was no gap."""
        return max((end - begin for begin, end in self.gaps), default=0.0)

    @property
    def availability(self) -> float | None:
        """The share of the time outside of gaps, 0 to 1; None without a workload."""
        if not self.history.operations or not self.evidence.seconds:
            return None
        return 1 - sum(end - begin for begin, end in self.gaps) / self.evidence.seconds

    @property
    def measures(self) -> dict[str, Any]:
        """Messages per operation and latencies; empty unless the nodes are a user's program."""
        return reporter_of(self.evidence).measures(self.evidence, self.judgement.findings)

    @property
    def rate_reached(self) -> float | None:
        """Operations per second that the clients began; None without an open loop."""
        evidence, rate = self.evidence, self.evidence.scenario.workload.rate
        sent = len(self.history.operations) if evidence.sent is None else evidence.sent
        return round(rate * sent / (sent + evidence.unsent), 2) if rate and sent else None

    @property
    def notes(self) -> list[str]:
        """What the run, or its count of successful operations, leaves out."""
        evidence, rate, notes = self.evidence, self.evidence.scenario.workload.rate, list[str]()
        notes += filter(None, [evidence.scenario.changes, *evidence.notes])
        if steps := list(dict.fromkeys(evidence.left_out)):
            more = [f"and {len(steps) - _SHOWN_MAX} more"] if steps[_SHOWN_MAX:] else []
            notes.append(f"optional steps left out: {'; '.join(steps[:_SHOWN_MAX] + more)}")
        reporter = reporter_of(evidence)
        if reporter.counts_requests and (
            others := other_outcomes(self.history, has_codes=reporter.names_error_codes)
        ):
            is_free = evidence.scenario.invariants.availability_min is None and not self.problems
            notes.append(
                f"other outcomes: {others}"
                + ("; that is allowed, see --availability" if is_free else "")
            )
        if (reached := self.rate_reached) is not None and reached < RATE_SHARE_MIN * rate:
            notes.append(
                f"rate: {reached:,.{int(reached < 10)}f} of {rate:,.10g} per second; {evidence.unsent:,}"
                " operations were not sent, because all clients were waiting"
                + ("" if evidence.faults or self.problems else " (see --concurrency)")
            )
        found = self.judgement.findings
        notes += (note for one in found for note in one.notes)
        return [*notes, *cut_warnings(evidence), *reporter.notes(evidence, found)]

    @property
    def summary(self) -> list[str]:
        """What went wrong in a stage, when and why, and then the rule; empty for other runs."""
        return summary(self)

    @property
    def hint(self) -> str:
        """The scenario's hint, unless it is useless: after a pass, a named rule, or the crash of a stage's node."""
        return scenario_hint(self)

    @override
    def __str__(self) -> str:
        """Return the verdict in one line. If it is no pass, the reasons and the report follow."""
        return as_text(self)

    def document(self) -> dict[str, Any]:
        """Return the content of results.json."""
        return as_document(self)


def judge_directory(directory: Path, budget: Budget) -> RunResult:
    """Judge a run. Raises `CommandError` if the directory holds none."""
    return judge_evidence(read_evidence(directory), directory, budget)


def judge_evidence(evidence: Evidence, directory: Path, budget: Budget) -> RunResult:
    """Judge a run whose evidence is in memory. Only a history is read from the directory."""
    run = judge_run(evidence, directory, budget)
    evidence.notes += run.notes
    # A program may change these findings, which must not change the evidence.
    judgement = run.judgement.each(
        lambda x: x.changed(lines=[*x.lines], facts={**x.facts}, notes=[*x.notes])
    )
    result = RunResult(directory, evidence, run.history, judgement, [*run.gaps])
    result.coverage, result.cause = run.coverage, run.cause
    return result


def as_text(result: RunResult) -> str:
    """Return the verdict in one line. If it is no pass, the reasons and the report follow."""
    evidence = result.evidence
    ending = [*_repeat(result), f"report: {result.directory / REPORT}"] if result.problems else []
    if evidence.crash:
        return crash_text.as_text(result.verdict, evidence, result.problems, ending)
    reporter = reporter_of(evidence)
    struck = sum(bool(fault.strikes) for fault in evidence.faults.values())
    line = f"{result.verdict:<7} {evidence.scenario.name}, seed {evidence.seed}:"
    if reporter.names_system:
        line += f" {evidence.system},"
    has_faults = evidence.faults or not (reporter.counts_requests or evidence.client)
    if evidence.exploration and not evidence.faults:
        line += f" {len(evidence.exploration.tried):,} faults tried"
    elif has_faults:
        line += f" {struck} of {len(evidence.faults)} faults took effect"
    else:
        line += " no faults"
    if reporter.counts_requests and result.history.operations:
        line += f", {result.history.count(Status.OK):,} of {len(result.history.operations):,} operations ok"
    elif result.availability is not None:
        line += (
            f", {result.history.count(Status.OK):,} operations, {result.availability:.0%} available"
        )
    _, spared = judge_of(evidence).spared_faults(evidence)
    lines = [line, *summary(result), *statement(result), *result.notes, *filter(None, [spared])]
    lines += reporter.warnings(evidence)
    if measured := result.measures:
        lines += [f"{label}: {text}" for label, text in reporter.figures(measured).items()]
    lines += [*_details(result), *story(result), *ending]
    return printable("\n        ".join(lines), keep="\n\t")


def repeat_command(result: RunResult) -> str:
    """Return the line of the shell that repeats a run; empty if it has passed, or if there is none."""
    if result.verdict is Verdict.PASS:
        return ""
    script = result.directory.absolute() / REPRO
    return result.evidence.repeat or (shlex.join(["sh", str(script)]) if script.is_file() else "")


def _repeat(result: RunResult) -> list[str]:
    return [f"repeat: {command}"] if (command := repeat_command(result)) else []


def shown_findings(result: RunResult) -> list[Finding]:
    """Return the findings that a report lists. A failed test always ends its run early, so that is no further problem."""
    found = sorted(result.judgement.findings, key=lambda one: one.judge != EXPLORE)
    if any(one.topic is Topic.TEST and one.verdict is Verdict.FAIL for one in found):
        return [one for one in found if one.topic is not Topic.EARLY_END]
    return found


def shown_problems(result: RunResult) -> list[Finding]:
    """Return those of `shown_findings` that did not pass; failures first."""
    shown = shown_findings(result)
    return [one for one in result.problems if one in shown]


def lines_of_test(finding: Finding) -> list[str]:
    """Return all lines of an exploration, or when and where the user's test has failed. Otherwise, none.

    They follow the first line of the reason, because pytest's explanation of an assertion can be long.
    """
    if finding.judge == EXPLORE:
        return [*finding.lines]
    if finding.topic is not Topic.TEST:
        return []
    when = [] if finding.at_s is None else [f"at {finding.at_s:.3f} s"]
    place = ", ".join([*when, *(f"in {line}" for line in finding.lines[:1])])
    return [place, *(f"  {line}" for line in finding.lines[1:])] if place else []


def statement(result: RunResult) -> list[str]:
    """Return what the run has exercised, the returns if it expects one, and the options of its gateways or server."""
    lines = result.coverage.lines() if result.coverage else []
    evidence = result.evidence
    if evidence.exploration:
        lines.insert(0, f"explored: {evidence.exploration.headline()}")
    if any(isinstance(step.expect, ExpectedCatchUp) for step in evidence.scenario.step):
        newest = {way.node: way for way in evidence.returns}
        lines += [f"{evidence.names(node)} {outcome_text(way)}" for node, way in newest.items()]
    if emulated := emulation(evidence):
        lines.append(f"emulated hardware: {with_changes(emulated['hardware'])}")
        if share := emulated["host_behind"]:
            lines.append(
                f"this computer could not keep up for {share:.0%} of the run, so the results of that time measure the computer, not the emulated hardware"
            )
    if relaxed := ", ".join(evidence.relaxed):
        lines.append(f"relaxed: {relaxed}; a program that passes may still fail on the real server")
    arguments = shlex.join(evidence.arguments)
    return [*lines, f"with: {arguments}"] if arguments else lines


def emulation(evidence: Evidence) -> dict[str, Any]:
    """Return the emulated hardware, and the share of the run in which the host fell behind it; empty without any."""
    hardware = evidence.hardware or [*filter(None, [described(evidence.scenario.cluster)])]
    if not hardware:
        return {}
    behind = sum(sample.figures.get("host_behind", 0) for sample in evidence.samples)
    return {"hardware": hardware, "host_behind": round(behind / max(1, len(evidence.samples)), 2)}


def in_brief(result: RunResult) -> str:
    """Return the verdict with only its statement, the fault that an exploration has found, and how to repeat it."""
    crash = result.evidence.crash
    lines = [
        f"{result.verdict}, seed {result.evidence.seed}",
        *(one.reason for one in result.problems if one.judge == EXPLORE),
        *([f"tested: {crash.headline()}"] if crash else statement(result)),
        *_repeat(result),
    ]
    return printable("\n  ".join(lines), keep="\n")


def _first_failure(result: RunResult) -> Finding | None:
    failed = [one for one in result.problems if one.verdict is Verdict.FAIL]
    return leading_failure(failed) if failed and result.evidence.scenario.stage else None


def summary(result: RunResult) -> list[str]:
    """See `RunResult.summary`."""
    if (first := _first_failure(result)) is None:
        return []
    what, *more = first.reason.splitlines()
    when, cause = "in the checks after the last step", result.cause
    if number := first.step:
        what, steps = what.removeprefix(f"step {number}: "), result.evidence.scenario.step
        title = next((x.title for x in reversed(steps[:number]) if x.title), "")
        when = f"in step {number}" + (f' ("{title}")' if title else "")
    elif first.at_s is not None:
        when = f"at {first.at_s:.1f} s"
    lines = [f"what: {what.removeprefix(f'{when}: ')}", f"when: {when}"]
    if cause and first.topic not in OF_PROGRAM:
        lines += [f"why:  {cause.why}", f"rule: {cause.rule}", *(f"  {x}" for x in cause.proof)]
    elif more and first.topic is Topic.CRASH:
        lines.append(f"why:  its output ends with: {more[-1].strip()}")
    return lines


def story(result: RunResult) -> list[str]:
    """See `Cause.story`."""
    return list(result.cause.story) if result.cause else []


def scenario_hint(result: RunResult) -> str:
    """See `RunResult.hint`."""
    first, cause = _first_failure(result), result.cause
    is_explained = (cause and cause.is_one_rule) or (first and first.topic in OF_PROGRAM)
    return "" if is_explained or not result.problems else result.evidence.scenario.hint


def _details(result: RunResult) -> list[str]:
    """Return every problem, apart from what the summary has said. A named rule replaces general advice."""
    lines, first, cause = list[str](), _first_failure(result), result.cause
    needs_advice = cause is None or cause.needs_hint or not cause.is_one_rule
    for one in sorted(shown_problems(result), key=lambda one: one != first):
        told = f"{one.judge}: {one.verdict}: {one.reason}".splitlines()
        if own := lines_of_test(one):
            told[1:1] = [f"  {text}" for text in own]
        lines += told[1:] if one == first else told
        hint = f"hint: {one.hint}".splitlines() if one.hint else []
        culprits = [f"  {text}" for text in explanation(one)]
        if not one.topic.has_general_advice:
            lines += culprits + hint
        elif first is None and one.rule_advice:
            lines += [f"hint: {one.rule_advice}", *hint, *culprits]
        elif first is None or (needs_advice and (one == first or one.topic is Topic.STEP)):
            lines += hint + culprits
        else:
            lines += culprits
    # The advice of a step or a rule is more exact than that of the scenario.
    leading = [first] if first else result.problems
    general = scenario_hint(result)
    if general and not all(x.advice and x.topic.has_general_advice for x in leading):
        lines += f"hint: {general}".splitlines()
    return lines


def as_document(result: RunResult) -> dict[str, Any]:
    """Return the content of results.json."""
    evidence, count, client = result.evidence, result.history.count, result.evidence.client
    return {
        "schema": TEST_SCHEMA,
        "kind": "scenario",  # the demo's document has the same schema, and other fields
        "scenario": evidence.scenario.name,
        "seed": evidence.seed,
        "system": evidence.system,
        "verdict": result.verdict.value,
        "nodes": 0 if evidence.crash else evidence.scenario.cluster.nodes,
        "seconds": round(evidence.seconds, 2),
        "operations": {
            "ok": count(Status.OK),
            "failed": count(Status.FAIL),
            "unknown": count(Status.INFO),
            "unsent": evidence.unsent,
        },
        "rate_reached": result.rate_reached,
        "faults": evidence.crash.strikes if evidence.crash else len(evidence.faults),
        "availability": result.availability and round(result.availability, 4),
        "longest_gap_s": round(result.longest_gap_s, 3),
        "gaps": [[round(begin, 3), round(end, 3)] for begin, end in result.gaps],
        "checks": [finding.document() for finding in shown_findings(result)],
        "report": str(result.directory / REPORT),
        **({"repeat": command} if (command := repeat_command(result)) else {}),
        **({"explore": evidence.exploration.document()} if evidence.exploration else {}),
        **result.measures,
        **({"emulated": emulated} if (emulated := emulation(evidence)) else {}),
        **({"returns": [way.document() for way in evidence.returns]} if evidence.returns else {}),
        **({"arguments": evidence.arguments} if evidence.arguments else {}),
        **({"relaxed": evidence.relaxed} if evidence.relaxed else {}),
        **({"coverage": result.coverage.document()} if result.coverage else {}),
        **({"statement": told} if (told := statement(result)) else {}),
        **({"summary": brief} if (brief := summary(result)) else {}),
        **({"story": events} if (events := story(result)) else {}),
        **({"notes": notes} if (notes := result.notes) else {}),
        **({"command": client.words, "exit_code": client.exit_code} if client else {}),
        **(evidence.crash.document() if evidence.crash else {}),
    }
