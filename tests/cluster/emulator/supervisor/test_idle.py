"""What a cluster costs that nobody uses: five nodes, ten seconds after their first leader."""

import time
from pathlib import Path

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support import meters

pytestmark = [pytest.mark.process, pytest.mark.linux]

NODES = 5
SETTLE_S = 10.0
MEASURE_S = 30.0
WAKEUPS_MAX = 250.0
"""A second, all nodes together: 230 on an idle machine. What each costs is printed, not judged: 5 to 7 % of
one core for all nodes on a machine with slow system calls."""
SUPERVISOR_WAKEUPS_MAX = 20.0
NODE_RSS_MAX = 60_000_000


@pytest.mark.long(30)
@pytest.mark.alone
def test_an_idle_cluster_costs_next_to_nothing(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Nobody subscribes to frames, nothing is written."""
    spec = ClusterSpec(name="idle", data_dir=home / "data", nodes=NODES)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(60)
        processes = meters.pids(cluster)
        meters.let_pass(SETTLE_S)
        before, began = meters.read_all(processes), time.monotonic()
        meters.let_pass(MEASURE_S)
        after, seconds = meters.read_all(processes), time.monotonic() - began
        frame = cluster.frame()
        leader = frame.leader()
        terms = {group.term for part in frame.nodes if (group := part.group(0))}
    cpu = {name: (after[name].cpu_s - before[name].cpu_s) / seconds for name in processes}
    wakeups = {name: (after[name].wakeups - before[name].wakeups) / seconds for name in processes}
    nodes = sum(share for name, share in cpu.items() if name != "supervisor")
    rows = [
        (
            f"{name} (leader)" if name == f"n{leader}" else name,
            f"{100 * cpu[name]:.2f}",
            f"{wakeups[name]:.1f}",
            f"{after[name].rss_bytes / 1e6:.1f}",
        )
        for name in processes
    ]
    rows.append(("all nodes", f"{100 * nodes:.2f}", "", ""))
    document = {
        "schema": "raftdeck.idle/1",
        "nodes": NODES,
        "seconds": round(seconds, 2),
        "terms": sorted(terms),
        "nodes_cpu_percent": round(100 * nodes, 2),
        "supervisor_cpu_percent": round(100 * cpu["supervisor"], 2),
        "wakeups_per_s": {name: round(rate, 1) for name, rate in wakeups.items()},
        "rss_bytes": {name: reading.rss_bytes for name, reading in after.items()},
    }
    columns = ("process", "CPU %", "wake-ups/s", "RSS MB")
    meters.publish(capsys, meters.table(columns, rows), document)
    fattest = max(reading.rss_bytes for name, reading in after.items() if name != "supervisor")
    assert fattest < NODE_RSS_MAX, f"{fattest} bytes"
    supervisor = wakeups.pop("supervisor")
    assert supervisor < SUPERVISOR_WAKEUPS_MAX, f"{supervisor:.1f} wake-ups a second"
    assert sum(wakeups.values()) < WAKEUPS_MAX, f"{wakeups} wake-ups a second"
