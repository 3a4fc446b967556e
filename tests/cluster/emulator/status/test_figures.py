"""The figures of real nodes, compared with what a client sent and what the kernel counted."""

import sys

import pytest

from cluster.client.api import Client
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.figures import figure_lines, figures_of
from node.system.counters import written_bytes
from tests.support.commands import call_raftdeck

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

WAIT_S = 60


@pytest.mark.parametrize("engine", ["memory", "lmdb", "rocksdb", "ledger"])
def test_a_node_counts_the_writes_of_a_client_and_all_bytes(tmp_path, engine):
    with LocalCluster.launch(
        ClusterSpec("one", tmp_path / "data", nodes=1, engine=engine)
    ) as cluster:
        cluster.wait_ready(WAIT_S)
        with Client(cluster.endpoints(), WAIT_S) as client:
            client.put_many((b"%04d" % key, bytes(9_996)) for key in range(100))
        own = cluster.frame().node(1).snapshot
        assert (own.writes.acked, own.writes.user_bytes) == (100, 1_000_000)
        assert 0 < own.writes.p50_ns <= own.writes.p99_ns < own.uptime_ns
        if sys.platform == "linux":
            parts = own.wal.bytes_written + own.map.written_bytes
            assert 0.99 * parts <= own.writes.file_bytes <= written_bytes(own.pid)
        cluster.act("kill", "n1")
        dead = cluster.wait_for(lambda frame: not figures_of(frame).writes_per_s, WAIT_S)
        assert dead.node(1).reported.map.keys == 100
        assert figure_lines(dead, 0)[0].startswith(
            "n1 last reported on disk: term 1, entries up to 10"
        )


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_writes_of_a_lost_leader_count_for_the_rest_of_their_second(tmp_path, fault):
    with LocalCluster.launch(ClusterSpec("one", tmp_path / "data", nodes=1)) as cluster:
        cluster.wait_ready(WAIT_S)
        for _ in range(5):  # on a busy machine, the second may be over before the next frame
            with Client(cluster.endpoints(), WAIT_S) as client:
                client.put_many((b"%04d" % key, bytes(996)) for key in range(100))
            cluster.frame()
            cluster.act(fault, "n1")
            if (lost := figures_of(cluster.frame())).writes_per_s:
                break
            cluster.act("start" if fault == "kill" else "resume", "n1")
        assert lost.user_bytes_per_s == pytest.approx(1_000 * (lost.writes_per_s or 0), rel=0.05)
        cluster.wait_for(lambda frame: figures_of(frame).writes_per_s is None, WAIT_S)


def test_the_records_of_a_distributed_log_count_as_writes(tmp_path):
    with LocalCluster.launch(ClusterSpec("one", tmp_path / "data", nodes=1)) as cluster:
        cluster.wait_ready(WAIT_S)
        acked = []
        for records in ("a", "bcdefgh"):  # the first call also creates the log
            call_raftdeck("dlog", "produce", "orders", *records, "-c", "one")
            acked.append(cluster.frame().node(1).snapshot.writes.acked)
        assert acked[1] - acked[0] == 7
