"""`bench dashboard --lab`: the load that the key W starts, compared with `raftdeck load` on the same cluster.

The laboratory stays open on a pseudo-terminal for both loads. Both have 64 writers and values of 1 KiB.
"""

import contextlib
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.children import ChildError, wait_until
from cluster.bench.dashboard.run import CPU_MAX, ECHO_MS_MAX, SETTLE_S, press, shown
from cluster.bench.dashboard.screens import Screen, pump
from cluster.bench.harness import Bench, Needs, Results, Say, by_turns
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, judge, limit, median, quotient, rounded
from cluster.bench.stage import Stage
from cluster.emulator.supervisor.children.environment import module_environment
from node.system.counters import cpu_seconds
from wal.common.installation import PREFIX
from wal.common.quantiles import quantile

NODES: Final = 3
LOAD_SHARE_MIN: Final = 0.9


@dataclass(frozen=True, slots=True)
class LabBench(Bench):
    """How long and how often. The files are in `directory`, and removed at the end."""

    name = "dashboard"
    directory: Path
    keys: int = 100
    rounds: int = 5
    round_s: float = 6.0

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(2_000_000_000, linux=True)

    @override
    def measure(self, say: Say) -> Results:
        """Compare the two loads by turns. Then watch the screen under its own load."""
        with Stage(NODES, self.directory / "ours") as stage, shown(stage, 1) as (screen,):
            sides = {
                "W": partial(_own_rate, stage, screen, self.round_s),
                "load": partial(_command_rate, stage, screen, self.round_s),
            }
            stage.cluster.tune(client_batching=True)  # as in `raftdeck load`
            rates = by_turns(sides, self.rounds, say, lambda rate: f"{rate:,.0f}/s")
            stage.cluster.tune(client_batching=False)
            with _loaded(stage, screen):
                before = cpu_seconds(screen.pid)
                pump([screen], self.round_s)
                cpu = (cpu_seconds(screen.pid) - before) / self.round_s
                echoes = press(screen, self.keys, random.Random(1))
        own, command, echo_ms = median(rates["W"]), median(rates["load"]), quantile(echoes, 0.99)
        row = {
            "case": "laboratory",
            "ops_per_s": rounded(own, 1),
            "command_ops_per_s": rounded(command, 1),
            "cpu_of_one_core": rounded(cpu),
            "key_echo_p50_ms": rounded(quantile(echoes, 0.5), 2),
            "key_echo_p99_ms": rounded(echo_ms, 2),
        }
        ratios = [
            judge("own_load_to_command", quotient(own, command), LOAD_SHARE_MIN),
            limit("cpu_of_one_core", cpu, CPU_MAX),
            limit("key_echo_p99_ms", echo_ms, ECHO_MS_MAX),
        ]
        return Results([row], ratios)


def _acked(stage: Stage, screen: Screen) -> tuple[int, float]:
    """Wait for the load's next report. Return its count, and the time."""

    def count() -> int:
        pump([screen], 0.01)
        load = stage.cluster.frame().load
        return load.acked if load else 0

    last = count()
    wait_until(lambda: count() > last or None, "the dashboard's load writes nothing")
    return count(), time.monotonic()


@contextlib.contextmanager
def _loaded(stage: Stage, screen: Screen) -> Iterator[None]:
    os.write(screen.master, b"W")
    _acked(stage, screen)
    pump([screen], SETTLE_S)
    yield
    os.write(screen.master, b"W")
    pump([screen], SETTLE_S)
    stage.wait_applied()


def _own_rate(stage: Stage, screen: Screen, seconds: float) -> float:
    with _loaded(stage, screen):
        first, began = _acked(stage, screen)
        pump([screen], seconds)
        last, ended = _acked(stage, screen)
    return (last - first) / (ended - began)


def _command_rate(stage: Stage, screen: Screen, seconds: float) -> float:
    words = ["load", stage.name, "--seconds", str(seconds), "--json"]
    with subprocess.Popen(
        [sys.executable, "-P", "-m", f"{PREFIX}dashboard.cli.main", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=module_environment(),
    ) as child:
        while child.poll() is None:
            pump([screen], 0.1)
        output, errors = child.communicate()
    if child.returncode:
        raise ChildError(f"raftdeck load failed: {errors.strip()}")
    return float(json.loads(output)["ops_per_s"])


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = ("CASE", "W, OPS/S", "LOAD, OPS/S", "CPU OF A CORE", "ECHO P50 MS", "P99 MS")
    return [Section("The laboratory", (), columns, [[*row.values()] for row in report.rows])]
