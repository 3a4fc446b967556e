"""With the inline driver, a stalled disk blocks the thread that would read the request to heal it."""

from dataclasses import replace

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support.waiting import until
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


@pytest.mark.parametrize("verb", ["disk-heal", "heal"])
def test_healing_ends_a_stall_in_which_the_main_thread_waits(home, verb):
    spec = ClusterSpec("inline", home / "data", 1, wal=replace(SyncPolicy(), driver="inline"))
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        cluster.wait_ready(60)
        client.put(b"before", b"", 60)
        cluster.disk.stall("n1", seconds=600)
        pending = client.put_nowait(b"key", b"value", timeout=40)
        until(lambda: "it took effect" in (spec.node_dir(1) / "node.log").read_text())
        cluster.act(verb, "n1")
        assert pending.result()
