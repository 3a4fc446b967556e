"""Each cause of latency appears in its own part on a real cluster. A slow machine can only add to a part."""

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support.commands import call_raftdeck

pytestmark = [pytest.mark.process, pytest.mark.long(10), pytest.mark.timeout(600)]


def test_a_slow_sync_a_batch_wait_a_queue_and_a_delay_appear_in_their_parts(tmp_path):
    def measured(is_expected):
        def fits(frame):
            time, p50_ms = frame.write_time, frame.load and frame.load.p50_ms
            if not (time and p50_ms and time.at_client and is_expected(time)):
                return False
            assert sum(time.parts.values()) == pytest.approx(time.latency_ms, rel=0.05)
            return sum(time.parts.values()) == pytest.approx(p50_ms, rel=0.2)

        return cluster.wait_for(fits, 120).write_time

    spec = ClusterSpec("parts", tmp_path / "data", election_ms_min=1_000, election_ms_max=2_000)
    with LocalCluster.launch(spec) as cluster:
        assert cluster.wait_ready(120).write_time is None
        cluster.tune(sync_ms=4)  # first, so that no sample is from before it
        cluster.tune(load=True, writers=1, rate=50)
        first = measured(lambda x: x.samples > 3)
        assert first.fsync_ms >= 4
        assert first.batch_wait_ms == 0
        cluster.wait_for(lambda _: "\nbottleneck: " in call_raftdeck("status", "parts").stderr, 120)
        cluster.tune(sync_ms=0, wait_ms=100)
        measured(lambda x: x.queue_ms >= x.batch_wait_ms > 99)
        cluster.tune(wait_ms=0, sync_ms=20, sync="naive", writers=32, rate=0)
        measured(lambda x: x.fsync_ms >= 20 and x.queue_ms > 10 * 20)
        cluster.tune(sync="off", unsafe=True, writers=1)
        cluster.net.delay("all", by="50ms", seconds=3_000)
        measured(lambda x: x.network_ms > 50 and x.fsync_ms == 0)
        cluster.tune(load=False)
        cluster.wait_for(lambda frame: frame.write_time is None, 120)
