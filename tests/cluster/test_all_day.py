"""A cluster with its dashboard runs under load and faults, and costs no more when it is old.

The run has ten parts. Most costs rise and fall with the snapshots, so the test compares the peaks of three parts in the
middle, when all histories are full, with those of the last three.
"""

import contextlib
import itertools
import threading
import time

import psutil
import pytest
from raftdeck import ClientError, ClusterSpec, LocalCluster

from cluster.bench.dashboard.screens import Screen, pump, shut
from tests.support import meters
from tests.support.suites import sized

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(2 * 3600)]

RUN_S = sized(20, 3600)
FAULT_EVERY_S = sized(1, 20)
WRITES_PER_S = 50
WAIT_S = 90
OLD = 3
"""This node is never killed, so that its process ages."""
RESTART = "nodes", "restart s"
"""Other work on the machine can double the CPU time of a single restart, so a part has their median."""
SLACK = {
    "MB": sized(12, 3),  # in the short run, the histories still fill
    "descriptors": 4,
    "threads": 2,
    "disk MB": 8,
    "restart s": 0.3,
}


@contextlib.contextmanager
def writing(cluster):
    """Yield the number of the last acknowledged write of each key."""
    acknowledged, stop = {}, threading.Event()

    def write():
        with cluster_client as client:
            for number in itertools.count():
                if stop.wait(1 / WRITES_PER_S):
                    return
                with contextlib.suppress(ClientError):
                    client.put(key := b"key%d" % (number % 500), b"%0200d" % number, WAIT_S)
                    acknowledged[key] = number

    cluster_client, thread = cluster.client(), threading.Thread(target=write)
    thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        thread.join()


def disturb(cluster, screen, turn):
    """Inject one fault and end it. Return the CPU seconds of a restart, or 0."""
    node = f"n{1 + turn % 2}"
    begin, end = [
        (cluster.node.kill, cluster.node.start),
        (cluster.node.pause, cluster.node.resume),
        (cluster.net.isolate, cluster.node.heal),
    ][turn % 3]
    begin(node)
    pump([screen], FAULT_EVERY_S / 10)
    end(node)
    frame = cluster.wait_for("leader=all,caughtup=all", WAIT_S)
    return 0 if turn % 3 else meters.read_process(frame.node(1 + turn % 2).process.pid).cpu_s


def costs(cluster, screen):
    pids = meters.pids(cluster)
    found = {("nodes", "disk MB"): meters.disk_bytes(cluster.spec.node_dir(OLD)) / 1e6}
    for name, pid in [
        ("node", pids[f"n{OLD}"]),
        ("supervisor", pids["supervisor"]),
        ("dashboard", screen.pid),
    ]:
        process = psutil.Process(pid)
        found[name, "MB"] = process.memory_info().rss / 1e6
        found[name, "descriptors"], found[name, "threads"] = (
            process.num_fds(),
            process.num_threads(),
        )
    return found


@pytest.mark.parametrize("groups", [1, 100])
def test_an_old_cluster_costs_no_more_than_a_young_one(home, groups, capsys):
    spec = ClusterSpec(name="deck", data_dir=home / "data", nodes=3, groups=groups)
    peaks, turns = [], itertools.count()
    with LocalCluster.launch(spec) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_ready(WAIT_S)
        stack.callback(shut, [screen := Screen(spec.name)])
        screen.wait_shown()
        with writing(cluster) as acknowledged:
            began = time.monotonic()
            for part in range(1, 11):
                seen = []
                while not seen or time.monotonic() < began + part * RUN_S / 10:
                    restart = {RESTART: disturb(cluster, screen, next(turns))}
                    pump([screen], FAULT_EVERY_S * 0.9)
                    seen.append(costs(cluster, screen) | restart)
                peaks.append({name: max(x[name] for x in seen) for name in seen[0]})
                peaks[-1][RESTART] = meters.median([x[RESTART] for x in seen if x[RESTART]] or [0])
                with capsys.disabled():
                    print(part, {" ".join(name): round(x, 2) for name, x in peaks[-1].items()})
        with cluster.client() as client:
            for key, number in acknowledged.items():
                assert int(client.get(key, WAIT_S).item.value) >= number
        assert not screen.ended
    ages = {
        name: [max(x[name] for x in parts) for parts in (peaks[3:6], peaks[7:])]
        for name in peaks[0]
    }
    rows = [(" ".join(name), f"{young:.2f}", f"{old:.2f}") for name, (young, old) in ages.items()]
    document = {"schema": "raftdeck.all_day/1", "seconds": RUN_S, "groups": groups, "rows": rows}
    meters.publish(capsys, meters.table(("cost", "middle", "end"), rows), document)
    assert not {name: pair for name, pair in ages.items() if pair[1] > pair[0] + SLACK[name[1]]}
