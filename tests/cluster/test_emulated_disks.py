"""Real nodes on an emulated disk. Only counts and lower bounds of time are checked."""

import os
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.obstacles import STALLED_NS
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

SIZE, RATE = 500_000, 200_000


def status(cluster):
    return cluster.wait_for("healthy=all", 60).nodes[0].snapshot


def test_a_slow_write_is_no_stall_and_a_start_reads_it_again(tmp_path):
    with LocalCluster.launch(ClusterSpec("disks", tmp_path, nodes=1, disk=f"{RATE}B/s")) as cluster:
        assert status(cluster).hardware.disk.bytes < 100_000, "no zeros were written"
        with cluster.client() as client, ThreadPoolExecutor() as pool:
            began, put = (
                time.monotonic(),
                pool.submit(client.put, b"key", os.urandom(SIZE), timeout=60),
            )
            while not wait([put], 0.1).done:
                assert cluster.frame().nodes[0].snapshot.wal.stalled_ns < STALLED_NS
            put.result()
            assert time.monotonic() - began >= SIZE / RATE
        cluster.node.restart("n1")
        assert SIZE < status(cluster).hardware.disk.bytes < 1.3 * SIZE
        cluster.tune(disk="none")
        assert status(cluster).hardware is None


def test_the_writes_of_an_engine_count_and_its_reads_are_named(tmp_path):
    pytest.importorskip("lmdb")
    spec = ClusterSpec("disks", tmp_path, nodes=1, engine="lmdb", disk="10MB/s")
    with LocalCluster.launch(spec) as cluster:
        doubts = [x.text for x in cluster.wait_ready().events if x.kind == "doubt"]
        assert doubts == ["the emulated disk does not slow down the reads of the engine lmdb"]
        with cluster.client() as client:
            client.put(b"key", os.urandom(SIZE))
        until(lambda: status(cluster).hardware.disk.bytes > 2 * SIZE)
