"""The cluster's own load on real nodes: where batches form, an overload, and several regions."""

import math

import pytest

from cluster.bench.replication import writers
from cluster.bench.replication.batching import BatchingBench
from cluster.bench.replication.run import ratios_of
from cluster.emulator.load.arrivals import QUEUE_MAX
from cluster.emulator.load.live import KEYS
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.batching import batching_of
from cluster.emulator.status.figures import entries_per_fsync
from cluster.emulator.status.tables import knob_lines

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster.launch(ClusterSpec("writers", tmp_path / "data", nodes=1)) as running:
        running.wait_ready(60)
        yield running


def factors_when(cluster, holds):
    frame = cluster.wait_for(lambda x: (found := batching_of(x, 1)) and holds(found), 60)
    found = batching_of(frame, 1)
    assert math.prod(found) == pytest.approx(entries_per_fsync(frame))
    return found


@pytest.mark.long(3, core=True)
def test_a_batch_forms_in_the_log_unless_the_client_batches(cluster):
    cluster.tune(load=True, rate=200, arrivals="poisson", sync_ms=50)
    assert factors_when(cluster, lambda x: x.batches_per_fsync > 2).writes_per_request == 1
    cluster.tune(rate=0, writers=300)
    assert factors_when(cluster, lambda x: math.prod(x) > 64).writes_per_request == 1
    cluster.tune(client_batching=True)
    factors_when(cluster, lambda x: x.writes_per_request > 10)


def test_arrivals_queue_up_during_an_outage_and_count_as_late(cluster):
    cluster.tune(load=True, rate=20_000, arrivals="poisson", value_bytes=16)
    cluster.wait_for(lambda x: x.load and x.load.acked, 60)
    cluster.node.kill(1)
    frame = cluster.wait_for(lambda x: x.load.unsent and not x.load.writes_per_s, 60)
    assert QUEUE_MAX <= frame.load.queued <= QUEUE_MAX + KEYS
    line = knob_lines(frame.knobs, frame.load, frame.kind)[-1]
    assert f"overload: {frame.load.queued:,} requests wait" in line
    cluster.node.start(1)
    acked = frame.load.acked + 3_000
    late = cluster.wait_for(lambda x: x.load.acked > acked and not x.load.is_auditing, 60).load
    assert (late.lost, late.p50_ms > 1_500, late.unsent >= frame.load.unsent) == (0, True, True)
    cluster.tune(rate=10)
    cluster.wait_for(lambda x: not (x.load.is_overloaded or x.load.unsent), 60)


def test_each_region_has_its_own_latency(cluster):
    cluster.tune(regions="us:1,asia:0", load_regions="all", load=True, rate=50, read_percent=50)

    def differ(frame):
        near, far = frame.load.regions if frame.load and frame.load.regions else (None, None)
        return far and far.p50_ms and far.read_p50_ms and 0 < (near.p50_ms or 0) < 100

    far = cluster.wait_for(differ, 60).load.regions[1]
    assert (far.region, min(far.p50_ms, far.read_p50_ms) >= 160) == ("asia", True)


def test_the_bench_measures_each_rate_beside_the_formula(tmp_path):
    rows = BatchingBench(tmp_path, seconds=2).measure(lambda _: None).rows
    assert [x["formula"] for x in rows] == pytest.approx([1.02, 1.2, 2.14, 7, 20], abs=0.01)
    assert rows[-1]["ours"] > 3 * rows[0]["ours"]


@pytest.mark.long(30)
def test_a_turn_of_a_sweep_does_not_measure_the_overload_before_it(cluster):
    cluster.tune(nic="300kB/s", value_bytes="8KiB", arrivals="poisson", rate=5)
    high, low = cluster.sweep("rate", [1_000, 5], rounds=1).turns
    assert (high.is_overloaded, low.is_overloaded, low.writes_per_s < 15) == (True, False, True)


def test_poisson_arrivals_do_not_wait_for_answers_that_take_over_a_second(cluster):
    cluster.tune(disk="900ms", load=True, arrivals="poisson", rate=100)
    cluster.wait_for(lambda x: x.load and x.load.acked > 600 and not x.load.queued, 60)


def test_the_bench_compares_independent_writers_with_the_bare_pipe(tmp_path):
    (row,) = writers.rows(tmp_path, 3, [64], (1, 1.0), lambda _: None, with_etcd=False)
    for side in (row["ours"], row["bare_pipe"]):
        assert side["ops_per_s"] > 0 < side["cpu_client"]
        assert 1 < side["entries_per_fsync"] <= 64
    assert [ratio.name for ratio in ratios_of(row)] == ["writers_64_vs_bare_pipe_3"]
