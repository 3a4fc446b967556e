"""The content of report.html, as the template run.html reads it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Self

from cluster.common.html.axis import Drawing
from cluster.testing.chaos.evidence.crash import Row
from cluster.testing.chaos.evidence.exploration import ExplorationRecord
from cluster.testing.chaos.report.episodes import Episode
from cluster.testing.chaos.report.requests import RequestTable
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.linearizable.picture import Window
from cluster.testing.check.report.explanations import Explanation

type Legend = Mapping[str, str]
"""Texts by CSS class."""


class CheckRow(NamedTuple):
    """One row in the table of invariants."""

    verdict: Verdict
    judge: str
    text: str

    @classmethod
    def of(cls, finding: Finding) -> Self:
        """Return the row with a finding's reason, hints and lines."""
        reason, lines = finding.worded()
        return cls(finding.verdict, finding.judge, "\n".join([reason, *lines]))


class CopyRow(NamedTuple):
    """One copy of the user's service."""

    number: int
    command: str
    transcript: Sequence[tuple[float, str, str]]
    """As `Page.transcript`."""


@dataclass(frozen=True, kw_only=True)
class Page:
    """The sections of the page. Every test has the first six fields, and an empty section is not shown."""

    test_name: str
    description: str
    facts: Sequence[str]
    figures: Mapping[str, str]
    """The metrics at the top, by label."""
    notes: Sequence[str]
    checks: Sequence[CheckRow]

    summary: str = ""
    statement: str = ""
    hint: str = ""
    is_cut_short: bool = False
    """The user's test has failed, so the cluster's recovery was not checked."""
    exploration: ExplorationRecord | None = None
    has_faults: bool = False
    timeline: Drawing | None = None
    legends: Mapping[str, Legend] = field(default_factory=dict)
    overview: Sequence[tuple[str, str]] = ()
    """The CSS class and the position of each fault and of the failure, for narrow screens."""
    failed_when: str = ""
    later: str = ""
    """Explains the operations that are drawn behind the time axis."""
    transcript: Sequence[tuple[float, str, str]] = ()
    """The time, CSS class and text of each line that the user's command has printed."""
    copies: Sequence[CopyRow] = ()
    requests: RequestTable | None = None
    explanations: Sequence[Explanation] = ()
    window: Window | None = None
    """The part of the history that is not linearizable."""
    failure_messages: Sequence[Episode] = ()
    timelines: Mapping[str, Sequence[Row]] = field(default_factory=dict)
    """Lists of disk operations, by title."""
    charts: Sequence[tuple[str, Legend, Drawing]] = ()
    elections: Sequence[Episode] = ()
    left_out: Sequence[str] = ()
    """What the diagrams of the elections do not show."""
    tables: Mapping[str, Sequence[Sequence[str]]] = field(default_factory=dict)
