"""`bench sim`: how many simulated clusters one core runs per minute.

Seeds of the profiles lite and swarm run in one process, by turns. The rate is seeds per minute of CPU time.
The report also has the rate by the wall clock, which depends on other programs.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.harness import Bench, Results, Row, Say, by_turns, medians_of
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, judge, limit, required
from cluster.emulator.supervisor.hosts.connection import RayPool, pool_on
from cluster.testing.sim.campaigns.campaign import run_campaign, run_seed
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.world.plan import Profile

LITE_GOAL: Final = 300.0
PROFILES: Final[tuple[Profile, ...]] = ("lite", "swarm")
_WARM_SEEDS: Final = 10
_COLUMNS: Final[Columns] = {
    "PROFILE": "profile",
    "SEEDS/MIN": "seeds_per_cpu_minute",
    "± %": spread_of("every_round"),
    "WALL": "seeds_per_wall_minute",
    "EVENTS/SEED": "events_per_seed",
    "EVENTS/S": "events_per_s",
    "OPS/SEED": "operations_per_seed",
    "FAULTS/SEED": "faults_per_seed",
    "VIRTUAL S": "virtual_s_per_seed",
    "VIRTUAL/REAL": "virtual_to_real",
    "FAILED": "failed",
}


@dataclass(frozen=True, slots=True)
class SimBench(Bench):
    """The number of seeds in a round, and the number of rounds."""

    name = "sim"
    directory = Path()
    has_nodes = False
    seeds: int = 200
    rounds: int = 5
    on: str = ""
    """With Ray, each of its CPUs gets `seeds` in a round. Without, one core of this machine runs them."""

    @override
    def measure(self, say: Say) -> Results:
        """A failing seed is counted in its row, and makes the bench fail."""
        with pool_on(self.on) as pool:
            if pool is not None:
                say(f"Ray has {pool.cpus} CPUs; starting its workers")
            seeds = self.seeds * (pool.cpus if pool else 1)
            for profile in PROFILES:
                _round(profile, count(1), _WARM_SEEDS, pool)
            sides = {x: partial(_round, x, count(1, seeds), seeds, pool) for x in PROFILES}
            samples = by_turns(sides, self.rounds, say, "{0[seeds_per_cpu_minute]:,.0f}/min".format)
        lite, swarm = (_row(profile, taken) for profile, taken in samples.items())
        ratios = [
            judge("lite_seeds_per_minute_per_core", lite["seeds_per_cpu_minute"], LITE_GOAL),
            judge("swarm_seeds_per_minute_per_core", swarm["seeds_per_cpu_minute"], None),
            judge("lite_virtual_to_real", lite["virtual_to_real"], None),
            required(limit("failed_seeds", lite["failed"] + swarm["failed"], 0)),
        ]
        return Results([lite, swarm], ratios)


def _round(profile: Profile, firsts: Iterator[int], seeds: int, pool: RayPool | None) -> Row:
    first, began_s = next(firsts), time.monotonic()
    if pool is not None:
        run = run_task(Task(first, seeds, profile), pool, lambda *_: None)
    else:
        run = run_campaign(range(first, first + seeds), run=partial(run_seed, profile=profile))
    wall_s = time.monotonic() - began_s
    return {
        "seeds_per_cpu_minute": 60 * run.seeds / run.cpu_s,
        "seeds_per_wall_minute": 60 * run.seeds / wall_s,
        "events_per_seed": run.events / run.seeds,
        "events_per_s": run.events / run.cpu_s,
        "turns_per_seed": run.turns / run.seeds,
        "operations_per_seed": run.operations / run.seeds,
        "faults_per_seed": run.faults / run.seeds,
        "virtual_s_per_seed": run.virtual_ns / 1e9 / run.seeds,
        "virtual_to_real": run.virtual_ns / 1e9 / run.cpu_s,
        "failed": len(run.failures),
    }


def _row(profile: Profile, taken: Sequence[dict[str, float]]) -> dict[str, Any]:
    row: dict[str, Any] = {"profile": profile, "rounds": len(taken)}
    row |= {name: round(value, 2) for name, value in medians_of(taken).items() if name in taken[0]}
    row["failed"] = sum(int(each["failed"]) for each in taken)
    row["every_round"] = [round(each["seeds_per_cpu_minute"], 1) for each in taken]
    return row


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    return table("Simulated clusters per core", report.rows, _COLUMNS)
