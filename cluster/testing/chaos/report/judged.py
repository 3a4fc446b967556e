"""What the reports read of a run."""

from pathlib import Path
from typing import Any, Protocol

from cluster.testing.chaos.evidence.coverage import Coverage
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.by_kind import Cause
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.check.history import History


class JudgedResult(Protocol):
    """A `RunResult` without its forms of output, which the reports provide. That class describes each member."""

    directory: Path
    evidence: Evidence
    history: History
    judgement: Judgement
    gaps: list[tuple[float, float]]
    cause: Cause | None
    coverage: Coverage | None

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of all checks."""

    @property
    def problems(self) -> list[Finding]:
        """The checks that did not pass; failures first."""

    @property
    def longest_gap_s(self) -> float:
        """The longest time without availability."""

    @property
    def availability(self) -> float | None:
        """The share of the time outside of gaps; None without a workload."""

    @property
    def measures(self) -> dict[str, Any]:
        """The fields that the kind of node adds to results.json."""

    @property
    def rate_reached(self) -> float | None:
        """Operations per second that the clients began; None without an open loop."""
