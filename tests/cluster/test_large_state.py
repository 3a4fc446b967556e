"""A large state, and a follower that is far behind: 1.5 GB and 1 GiB at the full size.

That size needs 16 GB of disk and 8 GB of memory. Speeds are printed and not judged.
"""

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Load, LoadReport
from cluster.emulator.load.workload import synthetic
from cluster.emulator.status.frames import ClusterFrame
from tests.support import meters
from tests.support.suites import sized

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.alone]
VALUE_BYTES = 10_240
WAIT_S = 180.0


def plan(keys: int, seconds: float) -> LoadPlan:
    return LoadPlan(synthetic(keys, VALUE_BYTES), 1_000, seconds=seconds, bulk=100, timeout_s=30)


def loaded(cluster: LocalCluster, keys: int, seconds: float) -> LoadReport:
    with cluster.client() as client:
        return Load(client, plan(keys, seconds)).run(lambda _: None)


def highest(frame: ClusterFrame, name: str) -> int:
    return int(max(getattr(state, name) for part in frame.nodes if (state := part.group())))


@pytest.fixture
def cluster(home: Path) -> Iterator[LocalCluster]:
    with LocalCluster.launch(ClusterSpec(name="large", data_dir=home / "data")) as launched:
        launched.wait_ready(WAIT_S)
        yield launched


def test_a_large_state_causes_no_election_and_is_written_at_most_twice(cluster, capsys) -> None:
    small = loaded(cluster, 500, sized(2, 30))
    nodes = [psutil.Process(part.process.pid) for part in cluster.frame().nodes]
    term = highest(cluster.frame(), "term")
    before = sum(node.io_counters().write_bytes for node in nodes)
    large = loaded(cluster, *sized((15_000, 15), (150_000, 300)))
    written = sum(node.io_counters().write_bytes for node in nodes) - before
    per_byte = written / len(nodes) / (large.acked * VALUE_BYTES)
    elections = highest(cluster.frame(), "term") - term
    print(*cluster.events(), sep="\n")  # they explain an election
    cluster.act("kill", "all")
    began = time.monotonic()
    cluster.act("start", "all")
    with cluster.client() as client:
        client.put(b"first", b"write", WAIT_S)
    figures = {
        "ops_per_s": [small.ops_per_s, large.ops_per_s],
        "p99_ms": [small.p99_ms, large.p99_ms],
        "bytes_per_user_byte": round(per_byte, 2),
        "restart_s": round(time.monotonic() - began, 1),
    }
    meters.publish(capsys, "a small state, then a large one", figures)
    assert large.definite == large.indefinite == elections == 0
    assert per_byte <= 2


@contextlib.contextmanager
def writing(cluster: LocalCluster) -> Iterator[Load]:
    with cluster.client() as client, ThreadPoolExecutor() as pool:
        load = Load(client, plan(10_000, 3 * WAIT_S))
        running = pool.submit(load.run, lambda _: None)
        try:
            yield load
        finally:
            load.stop()
        report = running.result()
        assert report.definite == report.indefinite == 0, report.last_error


@pytest.mark.parametrize("fault", ["pause", "stop", "net-isolate"])
def test_a_follower_far_behind_returns_while_writes_go_on(cluster, capsys, fault):
    def is_back(frame: ClusterFrame) -> bool:
        state = frame.node(node).group()
        near = state is not None and state.applied > highest(frame, "commit") - 2_000
        return near and node in frame.healthy()

    with writing(cluster) as load:
        meters.let_pass(sized(2, 8))
        first, seconds = load.acked, sized(1, 6)
        meters.let_pass(seconds)
        usual = (load.acked - first) / seconds
        node = 2 if cluster.frame().leader() == 1 else 1
        cluster.act(fault, f"n{node}", for_ms=600_000)
        goal = load.acked + sized(512 << 20, 1 << 30) // VALUE_BYTES
        cluster.wait_for(lambda _: load.acked > goal, WAIT_S)
        first, began = load.acked, time.monotonic()
        cluster.node.heal(node)
        cluster.wait_for(is_back, WAIT_S)
        seconds = time.monotonic() - began
        share = (load.acked - first) / seconds / usual
    meters.publish(capsys, fault, {"back_s": round(seconds, 1), "share_of_rate": round(share, 2)})
