"""Measures three systems by turns, for each number of nodes.

    logs        N independent logs, added up: what the paper calls WAL
    per_entry   a cluster that replicates and syncs one entry after the other: what it calls SMR
    grouped     a cluster as it usually runs, with group commit

The paper has three sets of tables, and does not say how they differ. Here each set has its own entry size.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.children import running
from cluster.bench.paper import programs
from cluster.bench.paper.logs import Logs
from cluster.bench.paper.tables import FEWEST, GROUPED, LOGS, NODES, PER_ENTRY, ratios
from cluster.bench.replication.contestants import Case, OurSide, Sample, Say, Turn, take_turns
from cluster.bench.replication.run import NODE_BYTES, Row, head_of
from cluster.bench.report import BenchReport, commit
from node.limits import KIB, MIB
from wal import SyncPolicy

CASES: Final = (Case(programs.ENTRY_BYTES, 1_000, 16), Case(16 * KIB, 240, 16), Case(MIB, 16, 16))
"""With few keys, because the paper is about logs, and not about snapshots."""


@dataclass(frozen=True, slots=True)
class Settings:
    """`nodes` is ascending; without any, only the paper's programs run. `seconds`: of one turn."""

    directory: Path
    nodes: tuple[int, ...] = NODES
    rounds: int = 5
    seconds: float = 0.4


@dataclass(frozen=True, slots=True)
class Point:
    """The result of one turn."""

    system: str
    nodes: int
    value_bytes: int
    mb_per_s: float


Watch = Callable[[Point], None]


def smr_vs_wal(settings: Settings, say: Say, watch: Watch = lambda _: None) -> BenchReport:
    """Run the bench. `watch` gets each turn. Raises `CommandError`; processes and files are gone at the end."""
    directory, most = settings.directory, max(settings.nodes, default=0)
    with (
        running(directory, 2 * most * NODE_BYTES, say) as facts,
        Logs(most, directory / "logs") as logs,
    ):
        measured = [row for n in settings.nodes for row in _measure(settings, n, logs, say, watch)]
        printed = [*programs.smr(directory), *programs.wal(directory)]
    rows = [*measured, *({"section": "programs"} | asdict(x) for x in printed)]
    return BenchReport("smr-vs-wal", rows, ratios(measured), facts, commit())


def _measure(settings: Settings, nodes: int, logs: Logs, say: Say, watch: Watch) -> Iterator[Row]:
    def watched(system: str, case: Case, turn: Turn) -> Sample:
        sample = turn()
        watch(Point(system, nodes, case.value_bytes, sample.mb_per_s))
        return sample

    say(f"{nodes} nodes: starting and warming up")
    directory, seconds = settings.directory, settings.seconds
    with (
        OurSide(nodes, directory / "per-entry", SyncPolicy(commit="record")) as per_entry,
        OurSide(nodes, directory / "grouped") as grouped,
    ):
        per_entry.warm()
        grouped.warm()
        for case in CASES:
            turns: dict[str, Turn] = {
                LOGS: partial(logs.measure, nodes, case, seconds),
                PER_ENTRY: partial(per_entry.measure, replace(case, outstanding=1), seconds),
                GROUPED: partial(grouped.measure, case, seconds),
            }
            turns = {name: partial(watched, name, case, turn) for name, turn in turns.items()}
            if settings.nodes[0] < nodes == settings.nodes[-1]:
                turns[FEWEST] = partial(logs.measure, settings.nodes[0], case, seconds)
            yield take_turns(head_of("measured", nodes, case), turns, settings.rounds, say)
