"""How a test runs, judges and reports raftdeck's own nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cluster.chaos.episodes import around_elections, around_failure
from cluster.chaos.evidence import Evidence
from cluster.chaos.profiles import Profile
from cluster.check.verdict import Finding
from cluster.kinds.built_in.inspector import BuiltInInspector
from cluster.kinds.built_in.lost_records import ACKS


def _lost_records(_: Evidence, findings: Sequence[Finding]) -> list[str]:
    return [f"{ACKS}: {x.reason}" for x in findings if x.judge == ACKS and any(x.facts.values())]


PROFILE: Final = Profile(
    inspector=BuiltInInspector,
    notes=_lost_records,
    draw_elections=lambda evidence, _data, near_s: around_elections(evidence, near_s),
    draw_failure=lambda evidence, _data, _failed, at_s, reason: list(
        filter(None, [around_failure(evidence, at_s, reason)])
    ),
)
