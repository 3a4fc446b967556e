"""Renders a judged run as text for a terminal, and as JSON. It decides no verdict."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any, Final, Protocol

from cluster.chaos.evidence.coverage import Coverage
from cluster.chaos.evidence.record import REPORT, Evidence
from cluster.chaos.judge.by_kind import Cause, judge_of
from cluster.chaos.report import crash as crash_text
from cluster.chaos.report.by_kind import reporter_of
from cluster.check.anomalies import explanation
from cluster.check.history import History, Status
from cluster.check.judge import Judgement
from cluster.check.verdict import Finding, Topic, Verdict
from cluster.system.text import printable
from cluster.view.expected_returns import RETURN_OF
from cluster.view.hardware import described, with_changes
from cluster.view.returns import outcome_text

TEST_SCHEMA: Final = "raftdeck.test/1"
_OF_PROGRAM: Final = (Topic.PROTOCOL, Topic.CRASH)
"""A program's own mistakes, which need not be mistakes of Raft."""


class _Run(Protocol):
    """What is read of a `RunResult`, which calls this module to render itself."""

    directory: Path
    evidence: Evidence
    history: History
    judgement: Judgement
    gaps: list[tuple[float, float]]
    cause: Cause | None
    coverage: Coverage | None

    @property
    def verdict(self) -> Verdict: ...
    @property
    def problems(self) -> list[Finding]: ...
    @property
    def longest_gap_s(self) -> float: ...
    @property
    def availability(self) -> float | None: ...
    @property
    def rate_reached(self) -> float | None: ...
    @property
    def measures(self) -> dict[str, Any]: ...
    @property
    def notes(self) -> list[str]: ...


def as_text(result: _Run) -> str:
    """Return the verdict in one line. If it is no pass, the reasons and the report follow."""
    evidence = result.evidence
    if evidence.crash:
        return crash_text.as_text(
            result.verdict, evidence, result.problems, result.directory / REPORT
        )
    reporter = reporter_of(evidence)
    struck = sum(bool(fault.strikes) for fault in evidence.faults.values())
    line = f"{result.verdict:<7} {evidence.scenario.name}, seed {evidence.seed}:"
    if reporter.names_system:
        line += f" {evidence.system},"
    has_faults = evidence.faults or not (reporter.counts_requests or evidence.client)
    line += f" {struck} of {len(evidence.faults)} faults struck" if has_faults else " no faults"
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
    lines += [*_details(result), *story(result)]
    if result.problems:
        lines.append(f"report: {result.directory / REPORT}")
    return printable("\n        ".join(lines), keep="\n\t")


def statement(result: _Run) -> list[str]:
    """Return what the run has exercised, the returns if it expects one, and with which arguments of its server."""
    lines = result.coverage.lines() if result.coverage else []
    evidence = result.evidence
    if any(step.expect.startswith(RETURN_OF) for step in evidence.scenario.step):
        newest = {way.node: way for way in evidence.returns}
        lines += [f"{evidence.names(node)} {outcome_text(way)}" for node, way in newest.items()]
    if emulated := emulation(evidence):
        lines.append(f"emulated hardware: {with_changes(emulated['hardware'])}")
        if share := emulated["host_behind"]:
            lines.append(
                f"the host could not keep up for {share:.0%} of the run, so those figures are the host's"
            )
    arguments = shlex.join(evidence.arguments)
    return [*lines, f"with: {arguments}"] if arguments else lines


def emulation(evidence: Evidence) -> dict[str, Any]:
    """Return the emulated hardware, and the share of the run in which the host fell behind it; empty without any."""
    hardware = evidence.hardware or [*filter(None, [described(evidence.scenario.cluster)])]
    if not hardware:
        return {}
    behind = sum(sample.figures.get("host_behind", 0) for sample in evidence.samples)
    return {"hardware": hardware, "host_behind": round(behind / max(1, len(evidence.samples)), 2)}


def in_brief(result: _Run) -> str:
    """Return the verdict with only its statement."""
    crash = result.evidence.crash
    lines = [
        f"{result.verdict}, seed {result.evidence.seed}",
        *([f"tested: {crash.headline()}"] if crash else statement(result)),
    ]
    return printable("\n  ".join(lines), keep="\n")


def _first_failure(result: _Run) -> Finding | None:
    """Return what a failed stage begins with: a program's own end or mistake, or else the failed step."""
    failed = [one for one in result.problems if one.verdict is Verdict.FAIL]
    failed.sort(key=lambda one: (one.topic not in _OF_PROGRAM, one.topic is not Topic.STEP))
    return failed[0] if failed and result.evidence.scenario.stage else None


def summary(result: _Run) -> list[str]:
    """See `RunResult.summary`."""
    if (first := _first_failure(result)) is None:
        return []
    what, *more = first.reason.splitlines()
    when, cause = "in the checks after the last step", result.cause
    if number := first.facts.get("step"):
        what, steps = what.removeprefix(f"step {number}: "), result.evidence.scenario.step
        title = next((x.title for x in reversed(steps[:number]) if x.title), "")
        when = f"in step {number}" + (f' ("{title}")' if title else "")
    elif "at_s" in first.facts:
        when = f"at {first.facts['at_s']:.1f} s"
    lines = [f"what: {what.removeprefix(f'{when}: ')}", f"when: {when}"]
    if cause and (cause.is_one_rule or first.topic not in _OF_PROGRAM):
        lines += [f"why:  {cause.why}", f"rule: {cause.rule}", *(f"  {x}" for x in cause.proof)]
    elif more and first.topic is Topic.CRASH:
        lines.append(f"why:  its output ends with: {more[-1].strip()}")
    return lines


def story(result: _Run) -> list[str]:
    """See `Cause.story`."""
    return list(result.cause.story) if result.cause else []


def scenario_hint(result: _Run) -> str:
    """See `RunResult.hint`."""
    first, cause = _first_failure(result), result.cause
    is_explained = (cause and cause.is_one_rule) or (first and first.topic in _OF_PROGRAM)
    return "" if is_explained or not result.problems else result.evidence.scenario.hint


def _details(result: _Run) -> list[str]:
    """Return every problem, apart from what the summary has said. A named rule replaces general advice."""
    lines, first, cause = list[str](), _first_failure(result), result.cause
    needs_advice = cause is None or cause.needs_hint or not cause.is_one_rule
    for one in sorted(result.problems, key=lambda one: one is not first):
        told = f"{one.judge}: {one.verdict}: {one.reason}".splitlines()
        lines += told[1:] if one is first else told
        hint = f"hint: {one.hint}".splitlines() if one.hint else []
        culprits = [f"  {text}" for text in explanation(one)]
        if not one.topic.has_general_advice:
            lines += culprits + hint
        elif first is None and one.rule_advice:
            lines += [f"hint: {one.rule_advice}", *hint, *culprits]
        elif first is None or (needs_advice and (one is first or one.topic is Topic.STEP)):
            lines += hint + culprits
        else:
            lines += culprits
    # The advice of a step or a rule is more exact than that of the scenario.
    leading = [first] if first else result.problems
    general = scenario_hint(result)
    if general and not all(x.advice and x.topic.has_general_advice for x in leading):
        lines += f"hint: {general}".splitlines()
    return lines


def as_document(result: _Run) -> dict[str, Any]:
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
        "checks": [finding.document() for finding in result.judgement.findings],
        "report": str(result.directory / REPORT),
        **result.measures,
        **({"emulated": emulated} if (emulated := emulation(evidence)) else {}),
        **({"returns": [way.document() for way in evidence.returns]} if evidence.returns else {}),
        **({"arguments": evidence.arguments} if evidence.arguments else {}),
        **({"coverage": result.coverage.document()} if result.coverage else {}),
        **({"statement": told} if (told := statement(result)) else {}),
        **({"summary": brief} if (brief := summary(result)) else {}),
        **({"story": events} if (events := story(result)) else {}),
        **({"notes": notes} if (notes := result.notes) else {}),
        **({"command": client.words, "exit_code": client.exit_code} if client else {}),
        **(evidence.crash.document() if evidence.crash else {}),
    }
