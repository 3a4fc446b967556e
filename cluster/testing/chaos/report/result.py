"""A judged run as users get it: an object that gives its text and its JSON through a `Report`. It decides no verdict."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, override

from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.coverage import Coverage
from cluster.testing.chaos.evidence.exploration import EXPLORE
from cluster.testing.chaos.evidence.record import Evidence, read_evidence
from cluster.testing.chaos.judge.by_kind import Cause
from cluster.testing.chaos.judge.judges import judge_run
from cluster.testing.chaos.report.by_kind import reporter_of
from cluster.testing.chaos.report.cluster import ClusterReport
from cluster.testing.chaos.report.cluster_text import scenario_hint, summary
from cluster.testing.chaos.report.common import Report, repeat_lines
from cluster.testing.chaos.report.crash import CrashReport
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Verdict, worst
from cluster.testing.check.history import History

TEST_SCHEMA: Final = "raftdeck.test/1"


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
        return report_of(self).notes()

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
        return report_of(self).text()

    def document(self) -> dict[str, Any]:
        """Return the content of results.json."""
        return {"schema": TEST_SCHEMA, **report_of(self).document()}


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


def report_of(result: RunResult) -> Report:
    """Return the report for the kind of test that has run."""
    record = result.evidence.crash
    return ClusterReport(result) if record is None else CrashReport(result, record)


def in_brief(result: RunResult) -> str:
    """Return the verdict with only its statement, the fault that an exploration has found, and how to repeat it."""
    lines = [
        f"{result.verdict}, seed {result.evidence.seed}",
        *(finding.reason for finding in result.problems if finding.judge == EXPLORE),
        *report_of(result).tested(),
        *repeat_lines(result),
    ]
    return printable("\n  ".join(lines), keep="\n")
