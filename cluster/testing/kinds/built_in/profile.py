"""How a test runs, judges and reports raftdeck's own nodes."""

from pathlib import Path
from typing import Final, override

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.profiles import Profile
from cluster.testing.chaos.report.by_kind import Reporter
from cluster.testing.chaos.report.episodes import Episode, around_elections, around_failure
from cluster.testing.kinds.built_in.inspector import BuiltInInspector


class _Reporter(Reporter):
    @override
    def draw_elections(self, run: Evidence, _: Path, at_s: float, /) -> tuple[list[Episode], int]:
        return around_elections(run, at_s)

    @override
    def draw_failure(
        self, run: Evidence, _: Path, _failed: object, at_s: float | None, why: str, /
    ) -> list[Episode]:
        return list(filter(None, [around_failure(run, at_s, why)]))


PROFILE: Final = Profile(inspector=BuiltInInspector, reporter=_Reporter())
