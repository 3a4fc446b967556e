"""Large writes over narrow links between real processes."""

import time
from dataclasses import replace
from itertools import cycle
from random import Random

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.api import Client
from tests.support.hand import PATIENT
from tests.support.waiting import until
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(10)]
WAIT_S = 60


def test_a_large_put_is_one_entry_and_causes_no_election(home):
    value = Random(1).randbytes(600_000)
    spec = ClusterSpec("narrow", home / "data", 3, **PATIENT)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:

        def end_of_log():
            state = cluster.wait_for("caughtup=all", WAIT_S).node(1).group(0)
            return state.term, state.last

        client.put(b"key", b"small", WAIT_S)
        term, last = end_of_log()
        cluster.net.bandwidth("all", seconds=10 * WAIT_S)
        client.put(b"key", value, WAIT_S)
        assert client.get(b"key", WAIT_S).item.value == value
        assert end_of_log() == (term, last + 1)


def received(frame, node):
    lanes = frame.node(node).snapshot.traffic.lanes
    return sum(lane.bytes_in for lane in lanes if lane.lane in ("data", "snapshot"))


def test_a_relayed_put_reaches_each_node_once_and_nobody_is_stuck(home):
    value = Random(2).randbytes(600_000)
    with LocalCluster.launch(ClusterSpec("relay", home / "data", 3, **PATIENT)) as cluster:
        follower = cluster.wait_for("healthy=all,caughtup=all", WAIT_S).leader() % 3 + 1
        cluster.net.bandwidth("all", seconds=10 * WAIT_S)
        with Client(replace(cluster.endpoints(), via=follower)) as client:
            put = client.put_nowait(b"key", value, WAIT_S)
            until(lambda: put.done() or any(part.stuck for part in cluster.frame().nodes), WAIT_S)
            assert put.done()
            put.result()
        frame = cluster.wait_for("caughtup=all", WAIT_S)
        assert [round(received(frame, node) / len(value)) for node in (1, 2, 3)] == [1, 1, 1]


def test_a_new_node_gets_one_copy_of_a_snapshot(home):
    wal, draws = SyncPolicy(segment_bytes=256 << 10, fill_step_bytes=64 << 10), Random(3)
    spec = ClusterSpec("snapshot", home / "data", 3, wal=wal, **PATIENT)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        keys = cycle(range(20))

        def has_compacted():
            client.put(b"%d" % next(keys), draws.randbytes(50_000), WAIT_S)
            return all(x.group(0) and x.group(0).start > 25 for x in cluster.frame().nodes)

        until(has_compacted, WAIT_S)
        frame = cluster.wait_for("caughtup=all", WAIT_S)
        leading = frame.node(frame.leader()).group(0)
        term, needed = leading.term, (20 + leading.last - leading.start) * 50_000
        cluster.net.bandwidth("all", seconds=10 * WAIT_S, rate=250_000)
        cluster.add_nodes(1)
        frame = cluster.wait_for("healthy=all,caughtup=all", WAIT_S)
        assert (frame.node(4).snapshot.map.keys, frame.node(4).group(0).term) == (20, term)
        assert 1_000_000 < received(frame, 4) < 1.2 * needed


def test_acknowledged_bytes_never_run_ahead_of_the_link(home):
    spec, draws, times = ClusterSpec("rate", home / "data", 3, **PATIENT), Random(4), []
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"", WAIT_S)
        cluster.net.bandwidth("all", rate=2_000_000, seconds=10 * WAIT_S)
        values, began = [draws.randbytes(65_536) for _ in range(128)], time.monotonic()
        for put in [client.put_nowait(b"key", value, WAIT_S) for value in values]:
            put.result()
            times.append(time.monotonic() - began)
    assert max(65_536 * count / at for count, at in enumerate(times, 1)) <= 2_000_000
