"""`bench wal --batching`: the entries per fsync of a single node, beside queueing theory and a real etcd.

Writes arrive at random at the rate r, and a sync takes s. A log that syncs whenever something waits gives the next
sync what has arrived during the last one, which is rs on average. With the probability e^(-rs) nothing has, and the
next write gets a sync of its own. So a sync has rs + e^(-rs) entries.
"""

import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.charts import Chart
from cluster.bench.clusters import READY_TIMEOUT_S
from cluster.bench.harness import Bench, Needs, Results, Say
from cluster.bench.page import Section, table
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.replication.emulated import emulated
from cluster.bench.report import BenchReport, limit, rounded
from cluster.common.exits import MissingExtraError, UnavailableError
from cluster.emulator.local import LocalCluster
from node.status.metrics import WalSnapshot
from wal.common.extras import install_hint

SYNC_MS: Final = 40
"""Long enough that the host's own sync and Python's work hardly add to it."""
ARRIVALS_PER_SYNC: Final = (0.2, 0.7, 2, 7, 20)
DEVIATION_MAX: Final = 0.1
_SETTLE_S: Final = 1.0


def expected_entries(arrivals_per_sync: float) -> float:
    """Return the mean entries per fsync by the formula."""
    return arrivals_per_sync + math.exp(-arrivals_per_sync)


@dataclass(frozen=True, slots=True)
class BatchingBench(Bench):
    """How long each rate is measured, and where the files are (removed at the end)."""

    name = "wal"
    directory: Path
    with_peers: bool = False
    seconds: float = 15

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(has_servers=self.with_peers)

    @override
    def measure(self, say: Say) -> Results:
        """Measure each rate with the cluster's own load."""
        sides: dict[str, Path | None] = {"ours": None}
        if self.with_peers:
            if (program := newest_etcd()) is None:
                raise MissingExtraError(f"etcd is missing; {install_hint('peers')}")
            sides["etcd"] = program
        rows: list[dict[str, Any]] = [
            {"rs": x, "writes_per_s": 1000 * x / SYNC_MS, "formula": rounded(expected_entries(x))}
            for x in ARRIVALS_PER_SYNC
        ]
        for who, etcd in sides.items():
            with emulated(self.directory, 1, etcd, disk=f"{SYNC_MS}ms") as cluster:
                for row in rows:
                    row[who] = rounded(
                        entries_per_fsync(cluster, row["writes_per_s"], self.seconds)
                    )
                    say(f"rs = {row['rs']:g}, {who}: {row[who]:.2f} entries per fsync")
        deviation = max(abs(row["ours"] / row["formula"] - 1) for row in rows)
        return Results(rows, [limit("deviation_from_formula", deviation, DEVIATION_MAX)])


def entries_per_fsync(cluster: LocalCluster, rate: float, seconds: float) -> float:
    """Run a Poisson load, and read the counters from which the dashboard computes its metric."""
    cluster.tune(load=True, rate=rate, arrivals="poisson", value_bytes=128)
    cluster.wait_for(lambda x: bool(x.load and x.load.acked), READY_TIMEOUT_S)
    time.sleep(_SETTLE_S)
    first = _log_of(cluster)
    time.sleep(seconds)
    last = _log_of(cluster)
    if last.fsyncs <= first.fsyncs:
        raise UnavailableError(f"the node has not synced for {seconds:g} s; see its log")
    return (last.entries - first.entries) / (last.fsyncs - first.fsyncs)


def _log_of(cluster: LocalCluster) -> WalSnapshot:
    snapshot = cluster.wait_for(lambda x: x.node(1).fresh, READY_TIMEOUT_S).node(1).snapshot
    assert snapshot is not None
    return snapshot.wal


def chart(rows: Sequence[Mapping[str, Any]]) -> Chart:
    """Return the formula and the measurements."""
    points = dict(enumerate(row for row in rows if "rs" in row))
    names = {"ours": "raftdeck", "etcd": "etcd", "formula": "rs + exp(-rs)"}
    return Chart(
        f"Entries per fsync, with emulated syncs of {SYNC_MS} ms",
        {
            name: {at: row[key] for at, row in points.items()}
            for key, name in names.items()
            if key in points[0]
        },
        "rs",
        linear=True,
        labels={at: f"{row['rs']:g}" for at, row in points.items()},
        dashed=(names["formula"],),
    )


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = {
        "RS": "rs",
        "WRITES/S": "writes_per_s",
        "FORMULA": "formula",
        "RAFTDECK": "ours",
        "ETCD": "etcd",
    }
    drawn = chart(report.rows)
    return [*table(drawn.title, report.rows, columns), Section("Chart", charts=[drawn])]
