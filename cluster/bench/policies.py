"""`bench policies`: one fsync per write beside group commit, by turns on one running cluster."""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.children import ChildError
from cluster.bench.clusters import launched
from cluster.bench.harness import Bench, Needs, Results, Say, by_turns
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, judge, limit, median, quotient
from cluster.emulator.local import LocalCluster
from node.limits import MIB
from wal.common.quantities import SECOND

NODES: Final = 3
SYNC_MS: Final = 4
WRITERS: Final = 1_000
VALUE_BYTES: Final = 1_024
GAIN_MIN: Final = 75
"""The figure of the BookKeeper workshop."""
CHANGE_S: Final = 1.0
"""A turn begins so long after its change."""
POLICIES: Final[Mapping[str, Mapping[str, Any]]] = {
    "naive": {"sync": "naive"},
    "batch 10": {"sync": "group", "batch": 10},
    "group": {"sync": "group", "batch": 0},
}


@dataclass(frozen=True, slots=True)
class PolicyBench(Bench):
    """The number of rounds, and the length of each policy's turn."""

    name = "policies"
    directory: Path
    rounds: int = 5
    seconds: float = 3.0

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(NODES * 512 * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """The load runs through all changes, so each policy meets the backlog of the one before."""
        with launched(self.directory / "cluster", NODES) as cluster:
            first_term = _counters(cluster)["term"]
            cluster.tune(
                load=True,
                writers=WRITERS,
                value_bytes=VALUE_BYTES,
                sync_ms=SYNC_MS,
                client_batching=True,
            )
            cluster.wait_for(
                lambda x: bool(x.load and x.load.acked), what="the load does not write"
            )
            sides = {name: partial(self._turn, cluster, name) for name in POLICIES}
            turns = by_turns(sides, self.rounds, say)
            elections = _counters(cluster)["term"] - first_term
        rates = {name: [rate for rate, _ in its] for name, its in turns.items()}
        rows = [
            {
                "section": "policies",
                "case": name,
                "writes_per_s": median(rates[name]),
                "writes_per_s_rounds": rates[name],
                "entries_per_fsync": median([x for _, x in its]),
            }
            for name, its in turns.items()
        ]
        gain = quotient(median(rates["group"]), median(rates["naive"]))
        ratios = [judge("group_vs_naive", gain, GAIN_MIN), limit("elections", elections, 0)]
        return Results(rows, ratios)

    def _turn(self, cluster: LocalCluster, name: str) -> tuple[float, float]:
        """Return writes per second, and entries per fsync."""
        cluster.tune(**POLICIES[name])
        time.sleep(CHANGE_S)
        before = _counters(cluster)
        time.sleep(self.seconds)
        grown = {key: value - before[key] for key, value in _counters(cluster).items()}
        rate = grown["writes"] * SECOND / max(1, grown["ns"])
        return round(rate, 1), round(grown["entries"] / max(1, grown["fsyncs"]), 2)


def _counters(cluster: LocalCluster) -> dict[str, int]:
    nodes = [node.snapshot for node in cluster.frame().nodes if node.snapshot is not None]
    if len(nodes) < NODES:
        raise ChildError("a node has ended during the bench")
    return {
        "ns": sum(x.uptime_ns for x in nodes) // NODES,
        "writes": sum(x.writes.acked for x in nodes if x.writes),
        "entries": sum(x.wal.entries for x in nodes),
        "fsyncs": sum(x.wal.fsyncs for x in nodes),
        "term": max(x.groups[0].term for x in nodes),
    }


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    text = f"{NODES} nodes, {WRITERS:,} writers, values of {VALUE_BYTES:,} bytes. Each sync takes {SYNC_MS} ms longer."
    columns: Columns = {
        "POLICY": "case",
        "WRITES/S": "writes_per_s",
        "± %": spread_of("writes_per_s_rounds"),
        "ENTRIES PER FSYNC": "entries_per_fsync",
    }
    return table("Sync policies on one cluster", report.rows, columns, text)
