"""`bench failover --planned`: what a transfer, a clean stop and a rolling restart cost a client on emulated hardware.

Writes arrive at a fixed rate, half of what 64 writers reach on that system. The *usual* time is the median before or
after the work, whichever is longer, because the next leader may be farther from the client. The goal for the longest
write is the usual time plus three of the longest round trips, each with a sync at both ends.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple, override

from cluster.bench.clusters import READY_TIMEOUT_S
from cluster.bench.harness import Bench, Needs, Results, Say
from cluster.bench.page import Section, table
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.replication.emulated import emulated, run_load
from cluster.bench.replication.senders import LEADER, SENDERS, move_etcd_leader
from cluster.bench.replication.traffic import Load, Traffic, operations_per_s
from cluster.bench.report import BenchReport, Ratio, limit, rounded
from cluster.common.exits import MissingExtraError, UnavailableError
from cluster.emulator.knobs.presets import PRESETS
from cluster.emulator.knobs.timers import vote_ns
from cluster.emulator.local import LocalCluster
from node.hardware.notation import read_hardware
from node.limits import KIB
from wal.common.extras import install_hint, require
from wal.common.quantities import MS

MACHINES: Final = ("classroom", "global")
CASES: Final = ("transfer", "clean stop", "rolling restart")
_ROUND_TRIPS: Final = 3
_CALM_S: Final = 1.5
"""The usual time is measured for so long. After the work, the queue first gets as long to drain."""


class _Round(NamedTuple):
    usual_ms: float
    longest_ms: float
    failed: int


@dataclass(frozen=True, slots=True)
class PlannedBench(Bench):
    """How often each case is measured, and where the files are (removed at the end)."""

    name = "failover"
    directory: Path
    rounds: int = 3
    peers: bool = False

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        if self.peers:
            require("etcd", "aetcd")
        return Needs(has_servers=self.peers)

    @override
    def measure(self, say: Say) -> Results:
        """Measure every case on each preset and side."""
        sides: dict[str, Path | None] = {"ours": None}
        if self.peers:
            if (program := newest_etcd()) is None:
                raise MissingExtraError(f"etcd is missing; {install_hint('peers')}")
            sides["etcd"] = program
        rows = []
        for machines in MACHINES:
            for who, etcd in sides.items():
                with emulated(self.directory, 3, etcd, **PRESETS[machines]) as cluster:
                    side = _Side(cluster)
                    for case in CASES:
                        try:
                            taken = [side.measure(case) for _ in range(self.rounds)]
                        except UnavailableError as error:
                            if etcd is None:
                                raise
                            rows.append(
                                {"case": case, "who": who, "machines": machines, "note": str(error)}
                            )
                            continue
                        rows.append({"case": case, "who": who, **_row(machines, side.load, taken)})
                        say(f"{case} on {machines}, {who}: {rows[-1]['longest_ms']:.0f} ms")
        return Results(rows, [x for row in rows if row["who"] == "ours" for x in _ratios(row)])


class _Side:
    """raftdeck or etcd. Each round begins with `LEADER` as the leader."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster, self._api = cluster, "etcd-any" if cluster.spec.server else "native"
        full = run_load(cluster, self._api, Load(KIB, callers=64), seconds=2, warm_s=1)
        self.load = Load(KIB, per_s=operations_per_s(full.samples) / 2)

    def measure(self, case: str) -> _Round:
        cluster = self._cluster
        self._lead(LEADER)
        with (
            SENDERS[self._api](cluster, self.load) as send,
            ThreadPoolExecutor(1) as pool,
            contextlib.ExitStack() as stack,
        ):
            traffic = Traffic(send, self.load)
            stack.callback(traffic.stop)
            running = pool.submit(traffic.run)
            time.sleep(_CALM_S)
            began_s = time.monotonic()
            if case == "transfer":
                self._lead(LEADER + 1)
            elif case == "clean stop":
                cluster.node.stop(LEADER)
            else:
                cluster.node.restart("all", rolling=True)
            calm_s = time.monotonic() + _CALM_S
            time.sleep(2 * _CALM_S)
        running.result()
        samples, failed = traffic.samples, len(traffic.errors)
        if case == "clean stop":
            cluster.node.start(LEADER)
        before = [x.ms for x in samples if x.ended_s < began_s]
        after = [x.ms for x in samples if x.began_s > calm_s]
        longest_ms = max(x.ms for x in samples if x.ended_s >= began_s)
        return _Round(max(median(x) for x in (before, after) if x), longest_ms, failed)

    def _lead(self, node: int) -> None:
        leader = self._cluster.wait_for("leader=1,healthy=all", READY_TIMEOUT_S).leader()
        if not self._cluster.spec.server:
            self._cluster.node.lead(node)
        elif leader and leader != node:
            move_etcd_leader(self._cluster, leader, node)


def _row(machines: str, load: Load, taken: Sequence[_Round]) -> dict[str, Any]:
    """Return the round that exceeds its usual time most."""
    worst = max(taken, key=lambda x: x.longest_ms - x.usual_ms)
    allowed_ms = _ROUND_TRIPS * vote_ns(read_hardware(**PRESETS[machines])) / MS
    return {
        "machines": machines,
        "rounds": len(taken),
        "writes_per_s": round(load.per_s),
        "usual_ms": rounded(worst.usual_ms, 1),
        "longest_ms": rounded(worst.longest_ms, 1),
        "goal_ms": rounded(worst.usual_ms + allowed_ms, 1),
        "failed": sum(x.failed for x in taken),
    }


def _ratios(row: dict[str, Any]) -> Iterator[Ratio]:
    name = f"{row['machines']}_{row['case'].replace(' ', '_')}"
    yield limit(f"{name}_ms", row["longest_ms"], row["goal_ms"])
    yield limit(f"{name}_failed", row["failed"], 0)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = {
        "CASE": "case",
        "MACHINES": "machines",
        "WHO": "who",
        "WRITES/S": "writes_per_s",
        "USUAL": "usual_ms",
        "LONGEST": "longest_ms",
        "GOAL": "goal_ms",
        "FAILED": "failed",
        "NOTE": "note",
    }
    return table(
        "The time of a write during planned work, in ms; the worst round", report.rows, columns
    )
