"""What a kind of node adds to the report of a test."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.episodes import Episode
from cluster.testing.check.finding import Finding
from cluster.testing.profile_lookup import load_profile


class Reporter:
    """The words, figures and sequence diagrams of a result. It adds none."""

    names_system = False
    """The line of the verdict says which system ran."""
    names_error_codes = False
    """The user knows the error codes of Maelstrom, so the report may speak of them."""
    counts_requests = False
    """Availability is the share of requests that were served, and not the share of the time with writes."""
    diagram_notes: tuple[str, ...] = ()

    def notes(self, _evidence: Evidence, _findings: Sequence[Finding], /) -> list[str]:
        """Return what the verdict leaves out. These lines are also in results.json."""
        return []

    def warnings(self, _evidence: Evidence, /) -> list[str]:
        """Return further lines for the terminal."""
        return []

    def measures(self, _evidence: Evidence, _findings: Sequence[Finding], /) -> dict[str, Any]:
        """Return further fields of results.json."""
        return {}

    def figures(self, _measures: Mapping[str, Any], /) -> dict[str, str]:
        """Return those fields as texts, by their labels."""
        return {}

    def draw_elections(
        self, _: Evidence, _data: Path, _at_s: float, /
    ) -> tuple[list[Episode], int]:
        """Return the elections near a time, and the number of all."""
        return [], 0

    def draw_failure(
        self, _: Evidence, _data: Path, _failed: Sequence[Finding], _s: float | None, _why: str, /
    ) -> list[Episode]:
        """Draw the failures, given the time and the reason of the first."""
        return []


def reporter_of(evidence: Evidence) -> Reporter:
    """Return the reporter for the nodes of a run."""
    return load_profile(evidence.scenario.kind).reporter
