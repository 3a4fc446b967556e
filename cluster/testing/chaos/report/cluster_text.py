"""The passages that the text, the JSON and the page of a cluster's report share."""

import shlex
from typing import Any

from cluster.emulator.status.catch_up import outcome_text
from cluster.emulator.status.expected_catch_up import ExpectedCatchUp
from cluster.emulator.status.hardware import described, with_changes
from cluster.testing.chaos.evidence.exploration import EXPLORE
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import OF_PROGRAM, leading_failure
from cluster.testing.chaos.report.common import shown_problems
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.check.anomalies import explanation
from cluster.testing.check.finding import Finding, Topic, Verdict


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


def statement(result: JudgedResult) -> list[str]:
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


def _first_failure(result: JudgedResult) -> Finding | None:
    failed = [finding for finding in result.problems if finding.verdict is Verdict.FAIL]
    return leading_failure(failed) if failed and result.evidence.scenario.stage else None


def summary(result: JudgedResult) -> list[str]:
    """See `RunResult.summary`."""
    if (first := _first_failure(result)) is None:
        return []
    what, *more = first.reason.splitlines()
    when, cause = "in the checks after the last step", result.cause
    if number := first.step:
        what, steps = what.removeprefix(f"step {number}: "), result.evidence.scenario.step
        title = next((step.title for step in reversed(steps[:number]) if step.title), "")
        when = f"in step {number}" + (f' ("{title}")' if title else "")
    elif first.at_s is not None:
        when = f"at {first.at_s:.1f} s"
    lines = [f"what: {what.removeprefix(f'{when}: ')}", f"when: {when}"]
    if cause and first.topic not in OF_PROGRAM:
        lines += [
            f"why:  {cause.why}",
            f"rule: {cause.rule}",
            *(f"  {line}" for line in cause.proof),
        ]
    elif more and first.topic is Topic.CRASH:
        lines.append(f"why:  its output ends with: {more[-1].strip()}")
    return lines


def story(result: JudgedResult) -> list[str]:
    """See `Cause.story`."""
    return list(result.cause.story) if result.cause else []


def scenario_hint(result: JudgedResult) -> str:
    """See `RunResult.hint`."""
    first, cause = _first_failure(result), result.cause
    is_explained = (cause and cause.is_one_rule) or (first and first.topic in OF_PROGRAM)
    return "" if is_explained or not result.problems else result.evidence.scenario.hint


def details(result: JudgedResult) -> list[str]:
    """Return every problem, apart from what the summary has said. A named rule replaces general advice."""
    lines, first, cause = list[str](), _first_failure(result), result.cause
    needs_advice = cause is None or cause.needs_hint or not cause.is_one_rule
    for finding in sorted(shown_problems(result), key=lambda finding: finding != first):
        told = f"{finding.judge}: {finding.verdict}: {finding.reason}".splitlines()
        if own := lines_of_test(finding):
            told[1:1] = [f"  {text}" for text in own]
        lines += told[1:] if finding == first else told
        hint = f"hint: {finding.hint}".splitlines() if finding.hint else []
        culprits = [f"  {text}" for text in explanation(finding)]
        if not finding.topic.has_general_advice:
            lines += culprits + hint
        elif first is None and finding.rule_advice:
            lines += [f"hint: {finding.rule_advice}", *hint, *culprits]
        elif first is None or (needs_advice and (finding == first or finding.topic is Topic.STEP)):
            lines += hint + culprits
        else:
            lines += culprits
    # The advice of a step or a rule is more exact than that of the scenario.
    leading = [first] if first else result.problems
    general = scenario_hint(result)
    if general and not all(
        problem.advice and problem.topic.has_general_advice for problem in leading
    ):
        lines += f"hint: {general}".splitlines()
    return lines
