"""How a test runs, judges and reports a user's program."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar, Final, override

from cluster.emulator.local import LocalCluster
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.by_kind import Judge
from cluster.testing.chaos.plan.by_kind import Setup
from cluster.testing.chaos.profiles import Profile
from cluster.testing.chaos.report.by_kind import Reporter
from cluster.testing.chaos.report.episodes import Episode, around_operations, around_statuses
from cluster.testing.chaos.scenario.files import OF_PROCESSES, without_shipped_limits
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding
from cluster.testing.kinds.program import judges
from cluster.testing.kinds.program.causes import explain
from cluster.testing.kinds.program.inspector import GuestInspector
from cluster.testing.kinds.program.overload import excused, overload_at
from cluster.testing.kinds.program.scenarios import ProgramPlanner


class _Setup(Setup):
    settings: ClassVar = {"guests": True}
    needs_new_nodes = True
    wraps_program = True

    @override
    def fit(
        self, scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None, /
    ) -> Scenario:
        """The limits of the built-in scenarios were chosen for raftdeck's own nodes."""
        fitted = super().fit(scenario, program, cluster)
        return without_shipped_limits(fitted, OF_PROCESSES, "for your own nodes")


class _Judge(Judge):
    idle_links_note = " (no node sent a message over the affected links in that time)"
    judge_history = staticmethod(judges.judge_history)
    judge_nodes = staticmethod(judges.judge_nodes)
    excuse = staticmethod(excused)
    explain = staticmethod(explain)

    @override
    def spared_faults(self, evidence: Evidence, /) -> tuple[list[FaultTruth], str]:
        return judges.without_traffic(evidence), judges.traffic_note(evidence)


class _Reporter(Reporter):
    names_error_codes = True
    counts_requests = True
    warnings = staticmethod(judges.warnings)
    figures = staticmethod(judges.figures)
    diagram_notes = ("The messages of clients are left out.",)
    draw_elections = staticmethod(around_statuses)

    @override
    def notes(self, evidence: Evidence, findings: Sequence[Finding], /) -> list[str]:
        """Warn of an overload that no problem names."""
        overload = overload_at(evidence, None)
        is_named = any(one.doubt == overload for one in findings)
        return [f"warning: {overload}"] if overload and not is_named else []

    @override
    def measures(self, evidence: Evidence, findings: Sequence[Finding], /) -> dict[str, Any]:
        return {} if evidence.guests is None else judges.measures(evidence.guests, findings)

    @override
    def draw_failure(
        self, run: Evidence, data: Path, failed: Sequence[Finding], at_s: float | None, _: str, /
    ) -> list[Episode]:
        return around_operations(run, data, failed, at_s)


PROFILE: Final = Profile(
    planner=ProgramPlanner(),
    setup=_Setup(),
    inspector=GuestInspector,
    judge=_Judge(),
    reporter=_Reporter(),
)
