"""The recording says why a cluster has ended."""

import signal

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.main import main
from node.system.processes import Process

pytestmark = [pytest.mark.process, pytest.mark.long(1, core=True)]

ENDS = {
    "raftdeck down": lambda cluster: main(["down", "-c", cluster.spec.name]),
    "its program called down()": LocalCluster.down,
    "it got SIGTERM": lambda cluster: Process(cluster.supervisor_pid).signal(signal.SIGTERM),
    "the program that started it has ended": LocalCluster.close,
}


@pytest.mark.parametrize("reason", ENDS)
def test_each_way_to_end_a_cluster_is_recorded_by_its_name(reason, tmp_path):
    with LocalCluster.launch(ClusterSpec("ending", tmp_path / "data", 1)) as cluster:
        cluster.wait_ready(30)
        supervisor = Process(cluster.supervisor_pid)
        ENDS[reason](cluster)
        assert supervisor.wait(30)
    with Recording.open(tmp_path / "data") as recording:
        texts = [event.text for event in recording.events() if event.kind == "down"]
    assert texts == [f"cluster is shutting down: {reason}"]
    assert not cluster.run_dir.exists()
