"""A judged run: its findings, and the figures that follow from its evidence."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from cluster.chaos.evidence.coverage import Coverage
from cluster.chaos.evidence.own_files import cut_warnings
from cluster.chaos.evidence.record import Evidence
from cluster.chaos.judge.by_kind import Cause
from cluster.chaos.report import rendering
from cluster.chaos.report.by_kind import reporter_of
from cluster.chaos.workloads.verdicts import other_outcomes
from cluster.check.history import History
from cluster.check.judge import Judgement
from cluster.check.verdict import Finding, Verdict, worst
from cluster.system.kinds.names import load_profile

RATE_SHARE_MIN: Final = 0.95
"""If the clients reach less of the rate, the result says so."""
_SHOWN_MAX: Final = 10


@dataclass(slots=True)
class RunResult:
    """A judged run."""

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
        return sorted(found, key=lambda one: one.verdict is not Verdict.FAIL)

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
                f"other outcomes: {others}" + is_free * "; that is allowed, see --availability"
            )
        if (reached := self.rate_reached) is not None and reached < RATE_SHARE_MIN * rate:
            notes.append(
                f"rate: {reached:,.{int(reached < 10)}f} of {rate:,.10g} per second; {evidence.unsent:,}"
                " operations were not sent, because all clients were waiting"
                + ("" if evidence.faults or self.problems else " (see --concurrency)")
            )
        findings = self.judgement.findings
        notes += (note for one in findings for note in one.notes)
        return [*notes, *cut_warnings(evidence), *reporter.notes(evidence, findings)]

    @property
    def summary(self) -> list[str]:
        """What went wrong in a stage, when and why, and then the rule; empty for other runs."""
        return rendering.summary(self)

    @property
    def hint(self) -> str:
        """The scenario's hint, unless it is useless: after a pass, a named rule, or the crash of a stage's node."""
        return rendering.scenario_hint(self)

    def __str__(self) -> str:
        """Return the verdict in one line. If it is no pass, the reasons and the report follow."""
        return rendering.as_text(self)

    def document(self) -> dict[str, Any]:
        """Return the content of results.json."""
        return rendering.as_document(self)
