"""The interface of a report, and the parts that are the same for every kind of test."""

import shlex
from typing import TYPE_CHECKING, Any, Protocol

from cluster.common.files.repro import REPRO
from cluster.testing.chaos.evidence.exploration import EXPLORE
from cluster.testing.chaos.evidence.record import REPORT
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.history import Status

if TYPE_CHECKING:
    from cluster.testing.chaos.report.page import Page


class Report(Protocol):
    """One run of one kind of test, in each form of output. A form is built only when it is needed."""

    def text(self) -> str:
        """Return the verdict for a terminal. If it is no pass, the reasons and the path of the page follow."""

    def tested(self) -> list[str]:
        """Return a few lines on what the run has exercised."""

    def notes(self) -> list[str]:
        """Return what the verdict leaves out."""

    def document(self) -> dict[str, Any]:
        """Return the fields of results.json that follow its schema. JUnit XML is made from them."""

    def page(self) -> Page:
        """Return the content of report.html."""


def common_fields(result: JudgedResult, *, nodes: int, faults: int) -> dict[str, Any]:
    """Return the fields that every results.json has. A test without a workload counts no operations."""
    evidence = result.evidence
    fields = {
        "kind": "scenario",  # the demo's document has the same schema, and other fields
        "scenario": evidence.scenario.name,
        "seed": evidence.seed,
        "system": evidence.system,
        "verdict": result.verdict.value,
        "nodes": nodes,
        "seconds": round(evidence.seconds, 2),
        "operations": {
            "ok": result.history.count(Status.OK),
            "failed": result.history.count(Status.FAIL),
            "unknown": result.history.count(Status.INFO),
            "unsent": evidence.unsent,
        },
        "rate_reached": result.rate_reached,
        "faults": faults,
        "availability": result.availability and round(result.availability, 4),
        "longest_gap_s": round(result.longest_gap_s, 3),
        "gaps": [[round(begin, 3), round(end, 3)] for begin, end in result.gaps],
        "checks": [finding.document() for finding in shown_findings(result)],
        "report": str(result.directory / REPORT),
    }
    if command := repeat_command(result):
        fields["repeat"] = command
    return fields


def closing_lines(result: JudgedResult) -> list[str]:
    """Return how to repeat a run and where its page is; nothing after a pass."""
    if not result.problems:
        return []
    return [*repeat_lines(result), f"report: {result.directory / REPORT}"]


def repeat_command(result: JudgedResult) -> str:
    """Return the line of the shell that repeats a run; empty if it has passed, or if there is none."""
    if result.verdict is Verdict.PASS:
        return ""
    script = result.directory.absolute() / REPRO
    return result.evidence.repeat or (shlex.join(["sh", str(script)]) if script.is_file() else "")


def repeat_lines(result: JudgedResult) -> list[str]:
    """Return the line that tells how to repeat a run, if there is one."""
    return [f"repeat: {command}"] if (command := repeat_command(result)) else []


def shown_findings(result: JudgedResult) -> list[Finding]:
    """Return the findings that a report lists. A failed test always ends its run early, so that is no further problem."""
    found = sorted(result.judgement.findings, key=lambda finding: finding.judge != EXPLORE)
    if any(finding.topic is Topic.TEST and finding.verdict is Verdict.FAIL for finding in found):
        return [finding for finding in found if finding.topic is not Topic.EARLY_END]
    return found


def shown_problems(result: JudgedResult) -> list[Finding]:
    """Return those of `shown_findings` that did not pass; failures first."""
    shown = shown_findings(result)
    return [finding for finding in result.problems if finding in shown]
