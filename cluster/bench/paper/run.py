"""Measures three systems by turns, for each number of nodes.

    logs        N independent logs, added up: what the paper calls WAL
    per_entry   a cluster that replicates and syncs one entry after the other: what it calls SMR
    grouped     a cluster as it usually runs, with group commit

The paper has three sets of tables, and does not say how they differ. Here each set has its own entry size.
"""

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.harness import LEAST_ROUNDS, LEAST_S, Bench, Needs, Results, Row, Say, run_bench
from cluster.bench.paper import programs
from cluster.bench.paper.logs import Logs
from cluster.bench.paper.tables import FEWEST, GROUPED, LOGS, NODES, PER_ENTRY, ratios
from cluster.bench.replication.contestants import Case, OurSide, Sample, Turn, take_turns
from cluster.bench.replication.run import NODE_BYTES, head_of
from cluster.bench.report import BenchReport
from node.limits import KIB, MIB
from wal import SyncPolicy

CASES: Final = (Case(programs.ENTRY_BYTES, 1_000, 16), Case(16 * KIB, 240, 16), Case(MIB, 16, 16))
"""With few keys, because the paper is about logs, and not about snapshots."""


@dataclass(frozen=True, slots=True)
class Point:
    """The result of one turn."""

    system: str
    nodes: int
    value_bytes: int
    mb_per_s: float


Watch = Callable[[Point], None]


@dataclass(frozen=True, slots=True)
class PaperBench(Bench):
    """`nodes` is ascending; without any, only the paper's programs run. `seconds`: of one turn."""

    name = "smr-vs-wal"
    directory: Path
    nodes: tuple[int, ...] = NODES
    rounds: int = 5
    seconds: float = LEAST_S
    watch: Watch = lambda _: None

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(2 * max(self.nodes, default=0) * NODE_BYTES)

    @property
    @override
    def is_quick(self) -> bool:
        """See `Bench`."""
        return bool(self.nodes) and (self.rounds < LEAST_ROUNDS or self.seconds < LEAST_S)

    @override
    def measure(self, say: Say) -> Results:
        """Measure the three systems, and run the two programs."""
        with Logs(max(self.nodes, default=0), self.directory / "logs") as logs:
            measured = [row for nodes in self.nodes for row in _measure(self, nodes, logs, say)]
        printed = [*programs.smr(self.directory), *programs.wal(self.directory)]
        rows = [*measured, *({"section": "programs"} | asdict(x) for x in printed)]
        return Results(rows, ratios(measured))


def smr_vs_wal(bench: PaperBench, say: Say, watch: Watch = lambda _: None) -> BenchReport:
    """Run the bench, and give each turn to `watch`. Raises `CommandError`."""
    return run_bench(replace(bench, watch=watch), say)


def _measure(bench: PaperBench, nodes: int, logs: Logs, say: Say) -> Iterator[Row]:
    def watched(system: str, case: Case, turn: Turn) -> Sample:
        sample = turn()
        bench.watch(Point(system, nodes, case.value_bytes, sample.mb_per_s))
        return sample

    say(f"{nodes} nodes: starting and warming up")
    directory, seconds = bench.directory, bench.seconds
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
            if bench.nodes[0] < nodes == bench.nodes[-1]:
                turns[FEWEST] = partial(logs.measure, bench.nodes[0], case, seconds)
            yield take_turns(head_of("measured", nodes, case), turns, bench.rounds, say)
