"""How a test runs, judges and reports each kind of node. `node.kinds` says what the nodes can do."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.chaos.episodes import (
    Episode,
    around_elections,
    around_failure,
    around_operations,
    around_statuses,
)
from cluster.chaos.evidence import Evidence
from cluster.chaos.inspector import Inspector
from cluster.chaos.scenario import Scenario
from cluster.check.budget import Budget
from cluster.check.history import History
from cluster.check.judge import Judgement
from cluster.check.verdict import Finding
from cluster.kinds.built_in import judges as built_in
from cluster.kinds.built_in.inspector import BuiltInInspector
from cluster.kinds.program import judges as guests
from cluster.kinds.program.inspector import GuestInspector
from cluster.kinds.server import inspector as servers
from node.kinds import BUILT_IN, GUEST, SERVER


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The parts of a test that depend on the kind of node."""

    inspector: type[Inspector]
    judge_history: Callable[[Evidence, History, Budget], Judgement]
    judge_nodes: Callable[[Evidence, History, list[Finding]], list[Finding]]
    draw_elections: Callable[[Evidence, Path, float], tuple[list[Episode], int]]
    """Gets the data directory and a time. Returns the elections near it, and the number of all."""
    draw_failure: Callable[[Evidence, Path, Sequence[Finding], float | None, str], list[Episode]]
    """Gets the data directory, the failures, and the time and the reason of the first."""
    counts_requests: bool
    """Availability is the share of requests that were served, and not the share of the time with writes."""
    lists_culprits: bool
    """A failure lists its operations. Otherwise the report looks up the lines that it names."""
    idle_links_note: str = ""
    """Why a fault of the network may have had no effect."""
    diagram_notes: tuple[str, ...] = ()


_PROFILES: Final = {
    BUILT_IN: Profile(
        inspector=BuiltInInspector,
        judge_history=built_in.judge_history,
        judge_nodes=built_in.judge_nodes,
        draw_elections=lambda evidence, _data, near_s: around_elections(evidence, near_s),
        draw_failure=lambda evidence, _data, _failed, at_s, reason: list(
            filter(None, [around_failure(evidence, at_s, reason)])
        ),
        counts_requests=False,
        lists_culprits=False,
    ),
    GUEST: Profile(
        inspector=GuestInspector,
        judge_history=guests.judge_history,
        judge_nodes=guests.judge_nodes,
        draw_elections=around_statuses,
        draw_failure=lambda evidence, data, failed, at_s, _reason: around_operations(
            evidence, data, failed, at_s
        ),
        counts_requests=True,
        lists_culprits=True,
        idle_links_note=" (no node sent a message over the affected links in that time)",
        diagram_notes=("The messages of clients are left out.",),
    ),
    SERVER: Profile(
        inspector=servers.ServerInspector,
        judge_history=built_in.judge_history,
        judge_nodes=lambda _evidence, _history, findings: findings,
        draw_elections=lambda *_: ([], 0),
        draw_failure=lambda *_: [],
        counts_requests=False,
        lists_culprits=False,
    ),
}


def profile_of(scenario: Scenario) -> Profile:
    """Return the profile for the nodes of a scenario."""
    return _PROFILES[scenario.kind]
