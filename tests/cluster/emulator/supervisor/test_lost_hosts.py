"""A real supervisor, keepers and nodes, whose hosts fall silent, die and return. Ray is `fake_ray.py`."""

import shutil
import time

import psutil
import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.hosts.homes import ANSWER_S
from dashboard.cli.main import main
from node.exits import NodeExit
from tests.cluster.emulator.supervisor import fake_ray
from tests.cluster.emulator.supervisor.fake_ray import HOSTS
from tests.support.waiting import has_ended, until

pytestmark = [pytest.mark.process, pytest.mark.linux, pytest.mark.long(10)]


@pytest.fixture
def cluster(home, tmp_path, monkeypatch):
    shutil.copy(fake_ray.__file__, tmp_path / "ray.py")
    (tmp_path / "ray-2.50.dist-info").mkdir()
    (tmp_path / "ray-2.50.dist-info/METADATA").write_text("Name: ray\nVersion: 2.50\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with LocalCluster.launch(ClusterSpec("far", tmp_path / "far", 3, on="ray")) as cluster:
        cluster.wait_ready(90)
        yield cluster


@pytest.fixture
def mark(tmp_path):
    return lambda node, state: tmp_path / f"{HOSTS[node - 1]}.{state}"


@pytest.mark.long(10, core=True)
def test_silent_keepers_end_only_the_node_that_the_user_kills(cluster, mark):
    before = [psutil.Process(part.process.pid) for part in cluster.frame().nodes]
    for node in (1, 2, 3):
        mark(node, "cut").touch()
    healed_s = time.monotonic() + 1.5 * ANSWER_S
    until(lambda: time.monotonic() > healed_s)
    cluster.node.kill("n3")
    for node in (1, 2, 3):
        mark(node, "cut").unlink()
    until(lambda: has_ended(before[2]))
    cluster.node.pause("n1,n2")  # needs an answer from their keepers
    cluster.node.resume("n1,n2")
    frame = cluster.wait_for("healthy=2", 60)
    assert [part.process.pid for part in frame.nodes] == [before[0].pid, before[1].pid, None]


def test_a_lost_node_starts_when_its_host_returns_and_its_old_process_has_ended(cluster, mark):
    old = psutil.Process(cluster.frame().node(2).process.pid)
    old.suspend()  # so that it cannot obey the request to stop
    for state in ("deaf", "cut", "dead"):
        mark(2, state).touch()
    until(lambda: cluster.frame().node(2).process.exit_code == NodeExit.HOST_LOST)
    for state in ("dead", "cut"):
        mark(2, state).unlink()
    until(mark(2, "refused").exists)
    assert cluster.frame().node(2).process.starts == 1
    mark(2, "deaf").unlink()
    assert cluster.wait_for("healthy=3", 60).node(2).process.starts == 2
    assert has_ended(old)


@pytest.mark.long(30, core=True)
def test_new_nodes_go_to_a_free_host_or_come_with_a_warning(cluster, mark, capsys):
    def warnings(*words):
        assert main(["node", *words]) == 0
        return capsys.readouterr().err.partition("WARNING: ")[2]

    for state in ("cut", "dead"):
        mark(2, state).touch()
    cluster.wait_for("down=1", 60)
    assert f"host {HOSTS[0]} has 2 of 3 voters (n1, n4)" in warnings("replace", "n2")
    for state in ("listed", "cut", "dead"):
        mark(2, state).unlink()
    until(mark(2, "listed").exists)
    assert not warnings("replace", "n4")
    assert {part.process.host for part in cluster.frame().nodes} == set(HOSTS)
    assert "2 of 4 voters" in warnings("add")


def test_a_node_on_another_host_restarts_with_the_knobs_in_force(cluster):
    cluster.tune(sync_ms=2, compression="lz4")
    cluster.node.restart("n2")
    snapshot = cluster.wait_ready(60).node(2).snapshot
    assert (snapshot.wal.sync_delay_us, snapshot.compression.codec) == (2_000, "lz4")
