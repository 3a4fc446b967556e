"""The row `disk-snapshot`: the latency at half of a disk's rate, while the nodes write snapshots and begin segments."""

import os
import threading
import time
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from cluster.bench.clusters import READY_TIMEOUT_S
from cluster.bench.harness import Row, Say
from cluster.bench.page import Columns, Section, table
from cluster.bench.replication.emulated import emulated, run_load
from cluster.bench.replication.hardware import DISK, Setting
from cluster.bench.replication.traffic import Load, Sample
from cluster.bench.report import Ratio, limit, quotient, rounded
from node.limits import KIB
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal.common.quantiles import quantile

SETTING: Final = Setting(DISK, Load(64 * KIB, per_s=76, keys=250), seconds=18)
"""The state has 16 MB. A segment begins every 13 s, and a snapshot with every third."""
_FILLS: Final = 9
"""The state is first written so often, on a faster disk. Then the first snapshot is 11 s away."""
TAIL_MAX: Final = 3.0
_LOOK_S: Final = 0.05


def measure_snapshot(directory: Path, seconds: float, say: Say) -> Row:
    """Return the row. With 0 `seconds`, it sees one snapshot of each node."""
    seconds, ending = seconds or SETTING.seconds, threading.Event()
    with (
        emulated(directory, SETTING.nodes, disk="100MB/s") as cluster,
        ThreadPoolExecutor(1) as pool,
    ):
        with cluster.client() as client:
            load, value = SETTING.load, os.urandom(SETTING.load.value_bytes)
            for _ in range(_FILLS):
                client.put_many([(load.key(n), value) for n in range(load.keys)], READY_TIMEOUT_S)
        cluster.wait_for("caughtup=all", READY_TIMEOUT_S)
        cluster.tune(disk=DISK["disk"])
        folders = [cluster.spec.node_dir(x) / SNAPSHOT_DIRECTORY for x in cluster.spec.node_ids]
        watching = pool.submit(_moments_of_writing, folders, ending)
        try:
            run = run_load(cluster, "native", SETTING.load, seconds)
        finally:
            ending.set()
    moments = watching.result()
    during = [x.ms for x in run.samples if _is_near(x, moments)]
    others = [x.ms for x in run.samples if not _is_near(x, moments)]
    say(f"disk-snapshot: {len(during):,} puts beside a snapshot, and {len(others):,} others")
    p50, p99 = quantile(others, 0.5), quantile(others, 0.99)
    notes = {
        "no node wrote a snapshot; give a longer --duration": not during,
        f"the computer did not keep up: {run.host_problem}": run.host_problem,
        "p99 is also high without a snapshot": (quotient(p99, p50) or 0) > TAIL_MAX,
        f"elections: {run.elections}": run.elections,
    }
    return {
        "section": "snapshot",
        "case": "disk-snapshot",
        "nodes": SETTING.nodes,
        **SETTING.described(),
        "seconds": seconds,
        "p50_ms": rounded(p50),
        "p99_ms": rounded(p99),
        "snapshot_puts": len(during),
        "snapshot_p50_ms": rounded(quantile(during, 0.5)),
        "snapshot_p99_ms": rounded(quantile(during, 0.99)),
        "note": "; ".join(filter(notes.get, notes)) or None,
    }


def _moments_of_writing(folders: Sequence[Path], ending: threading.Event) -> list[float]:
    moments = []
    while not ending.wait(_LOOK_S):
        if any(any(folder.glob("*.tmp")) for folder in folders):
            moments.append(time.monotonic())
    return moments


def _is_near(sample: Sample, moments: Sequence[float]) -> bool:
    first = bisect_left(moments, sample.began_s - _LOOK_S)
    return first < len(moments) and moments[first] <= sample.ended_s + _LOOK_S


def snapshot_ratios(row: Mapping[str, Any]) -> Iterator[Ratio]:
    """Yield the goal. The median is that of the puts without a snapshot, which is the lower one."""
    tail = quotient(row["snapshot_p99_ms"], row["p50_ms"])
    yield limit("snapshot_p99_per_median", tail, TAIL_MAX, disturbed=bool(row["note"]))


def snapshot_sections(rows: Sequence[Mapping[str, Any]]) -> list[Section]:
    """Return its table, if there is such a row."""
    columns: Columns = {
        "CASE": "case",
        "MACHINES": "machines",
        "LOAD": "load",
        "P50 MS": "p50_ms",
        "P99 MS": "p99_ms",
        "PUTS IN A SNAPSHOT": "snapshot_puts",
        "THEIR P50": "snapshot_p50_ms",
        "THEIR P99": "snapshot_p99_ms",
    }
    notes = (f"Disturbed: {x['note']}." for x in rows if x["note"])
    return table("Snapshots on an emulated disk, at half of its rate", rows, columns, *notes)
