"""How a test runs, judges and reports raftdeck's own nodes."""

from __future__ import annotations

from typing import Final

from cluster.chaos.profiles import Profile
from cluster.chaos.report.episodes import around_elections, around_failure
from cluster.kinds.built_in.inspector import BuiltInInspector

PROFILE: Final = Profile(
    inspector=BuiltInInspector,
    draw_elections=lambda evidence, _data, near_s: around_elections(evidence, near_s),
    draw_failure=lambda evidence, _data, _failed, at_s, reason: list(
        filter(None, [around_failure(evidence, at_s, reason)])
    ),
)
