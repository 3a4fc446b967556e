"""The findings on a history as one value."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from cluster.check.finding import Finding, Verdict, worst

if TYPE_CHECKING:
    from cluster.check.linearizable.methods import Counterexample


@dataclass(frozen=True, slots=True)
class Assessment:
    """The findings of all checks on one history."""

    findings: Sequence[Finding] = ()
    counterexample: Counterexample | None = None

    @property
    def verdict(self) -> Verdict:
        """The verdict over all findings."""
        return worst(self.findings)

    def plus(self, *findings: Finding) -> Assessment:
        """Return it with further findings."""
        return replace(self, findings=(*self.findings, *findings))

    def each(self, explain: Callable[[Finding], Finding]) -> Assessment:
        """Return it with every finding passed through `explain`."""
        return replace(self, findings=tuple(map(explain, self.findings)))
