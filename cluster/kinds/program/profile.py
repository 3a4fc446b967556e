"""How a test runs, judges and reports a user's program."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.profiles import Profile
from cluster.chaos.report.episodes import around_operations, around_statuses
from cluster.check.verdict import Finding, Verdict
from cluster.kinds.program import judges
from cluster.kinds.program.causes import explain
from cluster.kinds.program.inspector import GuestInspector
from cluster.kinds.program.overload import excused, overload_at
from cluster.kinds.program.scenarios import ProgramPlanner


def _overload(evidence: Evidence, findings: Sequence[Finding]) -> list[str]:
    """Warn of an overload that no problem names."""
    overload = overload_at(evidence, None)
    is_named = any(overload in x.reason for x in findings if x.verdict is not Verdict.PASS)
    return [f"warning: {overload}"] if overload and not is_named else []


def _measures(evidence: Evidence, findings: Sequence[Finding]) -> dict[str, Any]:
    return {} if evidence.guests is None else judges.measures(evidence.guests, findings)


PROFILE: Final = Profile(
    inspector=GuestInspector,
    planner=ProgramPlanner(),
    settings={"guests": True},
    needs_new_nodes=True,
    judge_history=judges.judge_history,
    judge_nodes=judges.judge_nodes,
    excuse=excused,
    spared_faults=lambda evidence: (
        judges.without_traffic(evidence),
        judges.traffic_note(evidence),
    ),
    notes=_overload,
    explain=explain,
    warnings=judges.warnings,
    measures=_measures,
    figures=judges.figures,
    draw_elections=around_statuses,
    draw_failure=lambda evidence, data, failed, at_s, _reason: around_operations(
        evidence, data, failed, at_s
    ),
    names_error_codes=True,
    counts_requests=True,
    idle_links_note=" (no node sent a message over the affected links in that time)",
    diagram_notes=("The messages of clients are left out.",),
)
