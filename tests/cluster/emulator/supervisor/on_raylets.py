"""Nodes and seeds on a Ray cluster of three raylets. `test_hosts.py` runs these tests in namespaces."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import zmq

from cluster.client.types import FOLLOWER
from cluster.common.exits import CommandError, Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.hosts.homes import SILENT_S
from dashboard.course import own_raft
from node.exits import NodeExit
from node.raft.types import NodeId
from node.transport.admin import encode_request
from node.transport.tcp import Addresses
from tests.cluster.emulator.supervisor.namespaces import HEAD
from tests.cluster.emulator.supervisor.raylets import Raylets
from tests.repo.pages import steps_of
from tests.support.paths import ROOT
from tests.support.reader import pattern_of
from tests.support.waiting import has_ended, wait_until
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(100)]

HOSTS = (HEAD, "10.77.0.3", "10.77.0.4")
COMMAND = [sys.executable, "-P", "-m", "dashboard.cli.main"]
SMALL = SyncPolicy(segment_bytes=256 << 10, fill_step_bytes=64 << 10)


@pytest.fixture(scope="module")
def shared_raylets(module_home: Path) -> Iterator[Raylets]:
    with (
        tempfile.TemporaryDirectory(prefix="ray-", ignore_cleanup_errors=True) as directory,
        Raylets(Path(directory)) as raylets,
        pytest.MonkeyPatch.context() as patch,
    ):
        for name, value in raylets.environment.items():
            patch.setenv(name, value)
        yield raylets


@pytest.fixture
def raylets(shared_raylets: Raylets) -> Raylets:
    """Three living hosts, also after a test that has killed one."""
    for host in HOSTS:
        if host not in shared_raylets.hosts or shared_raylets.hosts[host].poll() is not None:
            shared_raylets.start(host)
    return shared_raylets


def run(*words: object, code: int = 0) -> str:
    done = subprocess.run(
        [*COMMAND, *map(str, words)], capture_output=True, text=True, timeout=1800, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout if code == 0 else done.stderr


def on_ray(tmp_path: Path, nodes: int) -> ClusterSpec:
    return ClusterSpec("far", tmp_path / "far", nodes, on="ray", wal=SMALL)


def test_a_host_dies_and_its_nodes_come_back_elsewhere_by_a_snapshot(raylets, tmp_path) -> None:
    values = {b"key %d" % n: os.urandom(4096) for n in range(100)}
    with LocalCluster.launch(on_ray(tmp_path, 5)) as cluster, cluster.client() as client:
        frame = cluster.wait_ready(90)
        assert [part.process.host for part in frame.nodes] == [*HOSTS, *HOSTS[:2]]
        for key, value in values.items():
            client.put(key, value, 60)
        while not all((state := x.group()) and state.start > 100 for x in cluster.frame().nodes):
            client.put(b"filler", bytes(128 << 10), 60)  # until every log has released these keys
        cluster.node.lead("n2")
        raylets.kill_raylet(HOSTS[1])
        frame = cluster.wait_for("down=2", 90)
        raylets.kill(HOSTS[1])
        assert HOSTS[1] in frame.node(2).process.last_log[-1]
        client.put(b"after", b"the loss", 60)
        with pytest.raises(CommandError, match="host lost"):
            cluster.node.start("n2")
        for node in ("n2", "n5"):
            cluster.node.replace(node)
        frame = cluster.wait_for("caughtup=all", 90)
        assert {x.node: x.process.host for x in frame.nodes} == {
            1: HEAD, 3: HOSTS[2], 4: HEAD, 6: HOSTS[2], 7: HEAD,
        }  # fmt: skip
        for key, value in values.items():
            item = client.get(key, 60, mode=FOLLOWER, node=NodeId(6)).item
            assert item is not None
            assert item.value == value
    assert list(raylets.disk(HOSTS[2]).glob("raftdeck/hosted/*/n6/wal/*.wal"))
    assert not list((tmp_path / "far").glob("n*/wal"))


def test_the_first_task_of_the_guide_prints_what_the_page_shows(raylets) -> None:
    page = (ROOT / "docs/how-to/hosts.md").read_text("utf-8")
    task = [x for x in steps_of(page.split("\n## ")[1]) if x.line.startswith("raftdeck ")]
    assert task
    for command in task:
        printed = run(*command.bare.split()[1:]).rstrip() + "\n"  # a piped value has no newline
        if command.output:
            assert re.fullmatch(pattern_of(list(command.output)), printed), printed


def test_two_cuts_of_12_s_end_no_node(raylets, tmp_path) -> None:
    with LocalCluster.launch(on_ray(tmp_path, 3)) as cluster, cluster.client() as client:
        pids = [part.process.pid for part in cluster.wait_ready(90).nodes]
        for host in HOSTS[1:]:
            raylets.network.cut(host)
            healed_s = time.monotonic() + 12
            cluster.wait_for("healthy=2", 60)
            client.put(host.encode(), b"during its cut", 60)
            wait_until(lambda at=healed_s: time.monotonic() > at)
            raylets.network.heal(host)
            cluster.wait_for("healthy=3,caughtup=all", 90)
        cluster.node.pause("all")  # needs an answer from every keeper
        cluster.node.resume("all")
        assert [part.process.pid for part in cluster.wait_for("healthy=3", 90).nodes] == pids
        assert all(client.get(host.encode(), 60).item for host in HOSTS[1:])


def test_after_a_long_cut_a_node_returns_with_ray_and_runs_once(raylets, tmp_path) -> None:
    with LocalCluster.launch(on_ray(tmp_path, 3)) as cluster, cluster.client() as client:
        old = psutil.Process(cluster.wait_ready(90).node(3).process.pid)
        raylets.network.cut(HOSTS[2])
        cluster.wait_for("down=1", 120)
        client.put(b"key", b"value", 60)
        raylets.network.heal(HOSTS[2])

        def has_returned() -> bool:
            if raylets.hosts[HOSTS[2]].poll() is not None:  # as a service manager does
                raylets.start(HOSTS[2])
            return cluster.frame().node(3).process.starts == 2

        assert wait_until(has_returned, 240)
        assert has_ended(old)
        cluster.wait_for("healthy=3,caughtup=all", 90)


def test_the_data_outlives_the_supervisor_and_a_node_without_it_is_refused(
    raylets, tmp_path
) -> None:
    spec = on_ray(tmp_path, 3)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        pids = [part.process.pid for part in cluster.wait_ready(90).nodes]
        client.put(b"key", b"value", 60)
        os.kill(cluster.supervisor_pid, 9)
    assert wait_until(lambda: not any(Path(f"/proc/{pid}/exe").exists() for pid in pids), 120)
    assert "add --on" in run("up", "--data", spec.data_dir, code=Exit.USAGE)
    shutil.rmtree(raylets.disk(HOSTS[2]) / "raftdeck" / "hosted" / spec.cluster_id)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        frame = cluster.wait_for("down=1,healthy=2", 90)
        assert frame.node(3).process.state is ProcessState.CRASHED
        assert "could vote twice" in frame.node(3).process.last_log[-1]
        assert client.get(b"key", 60).item is not None
        cluster.node.kill("n2")
        for name in ("n2", "log-ends"):  # the node's own guard goes with it
            shutil.rmtree(raylets.disk(HOSTS[1]) / "raftdeck" / "hosted" / spec.cluster_id / name)
        with pytest.raises(CommandError, match="could vote twice"):
            cluster.node.start("n2")
        for words in (("file", "wipe", "n1"), ("snapshot", "save", tmp_path / "backup")):
            assert "on the hosts of Ray" in run(*words, code=Exit.USAGE)
    run("rm", shutil.copytree(spec.data_dir, tmp_path / "copy"), "--yes")
    assert list(raylets.disk(HEAD).glob(f"*/*/{spec.cluster_id}/n1/wal")), "a copy owns nothing"
    run("rm", spec.data_dir, "--yes")
    assert not spec.data_dir.exists()
    assert not [x for host in HOSTS for x in raylets.disk(host).glob(f"*/*/{spec.cluster_id}")]


def test_a_node_whose_keeper_hangs_is_stopped_so_that_the_status_is_true(raylets, tmp_path) -> None:
    with LocalCluster.launch(on_ray(tmp_path, 1)) as cluster:
        node = psutil.Process(cluster.wait_ready(90).node(1).process.pid)
        keeper = node.parent()
        assert keeper is not None
        hanging = [keeper, *(each for each in keeper.parents() if each.name() == "raylet")]
        for each in hanging:
            each.suspend()
        try:
            cluster.wait_for("down=1", SILENT_S + 60)
            assert wait_until(lambda: node.status() == psutil.STATUS_ZOMBIE)
        finally:
            raylets.close()


def test_a_stranger_gets_no_answer_from_the_admin_lane(raylets, tmp_path) -> None:
    with LocalCluster.launch(on_ray(tmp_path, 1)) as cluster, zmq.Context() as context:
        cluster.wait_ready(90)
        addresses = Addresses.read(cluster.run_dir)
        assert addresses is not None
        public, secret = zmq.curve_keypair()
        with context.socket(zmq.DEALER) as socket:
            socket.linger = 0
            socket.curve_serverkey = zmq.curve_public(addresses.secret.encode())
            socket.curve_publickey, socket.curve_secretkey = public, secret
            with socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH) as refusals:
                socket.connect(addresses.endpoint("admin", 1))
                socket.send(encode_request(1, "stop", None))
                assert refusals.poll(60_000)
                socket.disable_monitor()
        assert cluster.frame().healthy() == (1,)


@pytest.mark.parametrize(
    "name", ["one-way-leader", "pause-leader-read", "power-cut-partition", "restart-all-skewed"]
)
def test_a_scenario_passes_and_leaves_nothing_on_the_hosts(raylets, tmp_path, name: str) -> None:
    before = [set(raylets.disk(host).glob("raftdeck/hosted/*")) for host in HOSTS]
    assert "faults took effect" in run("test", name, "--on", "ray", "--out", tmp_path)
    assert [set(raylets.disk(host).glob("raftdeck/hosted/*")) for host in HOSTS] == before


@pytest.mark.parametrize(
    "words", ["replication --quick", "dlog --quick", "exactly-once --rounds 1"]
)
def test_a_bench_measures_nodes_on_the_hosts_and_judges_no_goal(raylets, words: str) -> None:
    homes = [raylets.disk(host) / "raftdeck/hosted" for host in HOSTS]
    before, used = [set(home.glob("*")) for home in homes], set[Path]()
    command = [*COMMAND, "bench", *words.split(), "--on", "ray", "--json"]

    def has_ended() -> bool:
        used.update(
            home for home, old in zip(homes, before, strict=True) if set(home.glob("*")) - old
        )
        return child.poll() is not None

    with tempfile.TemporaryFile() as output, subprocess.Popen(command, stdout=output) as child:
        try:
            assert wait_until(has_ended, 900)
        finally:
            child.kill()
        assert child.returncode == 0
        output.seek(0)
        report = json.load(output)
    assert used == set(homes)
    assert [set(home.glob("*")) for home in homes] == before
    assert report["machine"]["nodes_on"] == "ray"
    assert report["ratios"]
    assert all(x["value"] is not None and x["goal"] is None for x in report["ratios"])


def test_a_bench_refuses_a_part_that_needs_one_machine() -> None:
    words = ["bench", "dlog", "--only", "failover", "--on", "ray"]
    assert "one clock" in run(*words, code=Exit.USAGE)


def campaign(output: str) -> dict:
    document: dict = json.loads(output)
    del document["cpu_s"]
    return document


def test_a_campaign_that_loses_a_host_gives_the_report_of_a_local_one(raylets, tmp_path) -> None:
    words = ["sim", "run", "--seeds", "150", "--json", "--corpus"]
    here = campaign(run(*words, tmp_path / "corpus.json"))
    corpus = (tmp_path / "corpus.json").read_text()
    (tmp_path / "corpus.json").unlink()
    command = [*COMMAND, *words, str(tmp_path / "corpus.json"), "--on", "ray"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        try:
            assert wait_until(lambda: raylets.is_working(HOSTS[2]), 120)
            raylets.kill(HOSTS[2])
            output, _ = child.communicate(timeout=600)
        finally:
            child.kill()
    assert campaign(output) == here
    assert (tmp_path / "corpus.json").read_text() == corpus


SLEEPERS = """
import subprocess, sys
from cluster.emulator.supervisor.hosts.connection import pool_on
with pool_on("ray") as pool:
    tasks = [pool.submit(subprocess.call, ["sh", "-c", sys.argv[1]]) for _ in range(3)]
    assert [task.result() for task in tasks] == [0, 0, 0]
"""


def test_the_task_of_a_host_that_dies_silently_runs_elsewhere(raylets, tmp_path) -> None:
    task = f"until [ -e {tmp_path}/go ]; do sleep 1; done"
    with subprocess.Popen([sys.executable, "-c", SLEEPERS, task]) as child:
        try:
            assert wait_until(lambda: raylets.is_working(HOSTS[2]), 120)
            raylets.network.cut(HOSTS[2])
            raylets.kill(HOSTS[2])
            (tmp_path / "go").touch()
            assert child.wait(180) == 0  # gRPC alone notices it after six minutes
        finally:
            child.kill()


def test_a_users_program_gives_the_local_report_unless_the_hosts_have_another_copy(
    raylets, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    older = raylets.disk(HEAD) / "older"
    (older / "cluster").mkdir(parents=True)
    (older / "cluster/__init__.py").write_text("raise ImportError('an older checkout')")
    own_raft.copy("reference", older)
    for host in HOSTS:
        raylets.cover(host, tmp_path, older)
    program = own_raft.copy("reference", tmp_path)
    words = ["sim", "run", "--bin", program, "--seeds", 8, "--json"]
    assert campaign(run(*words, "--on", "ray")) == campaign(run(*words))
    program.write_text(program.read_text() + "# newer\n")
    assert f"a different copy of {program}" in run(*words, "--on", "ray", code=Exit.USAGE)


def test_the_client_server_of_ray_works_too(raylets) -> None:
    on = f"ray://{HEAD}:{raylets.client_port}"
    assert "seeds 1 to 3: 0 failed" in run("sim", "run", "--seeds", 3, "--on", on)


def test_without_ray_running_the_error_says_how_to_start_it(raylets) -> None:
    assert "ray start --head" in run("sim", "run", "--on", "ray://127.0.0.1:1", code=Exit.UNFIT)


def test_without_the_head_the_nodes_are_lost_and_the_cluster_can_end(raylets, tmp_path) -> None:
    spec = replace(on_ray(tmp_path, 1), on=f"ray://{HEAD}:{raylets.client_port}")
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(90)
        raylets.close()
        assert (
            cluster.wait_for("down=1", SILENT_S + 60).node(1).process.exit_code
            == NodeExit.HOST_LOST
        )
        cluster.down()
    assert "--only-here" in run("rm", spec.data_dir, "--yes", code=Exit.UNFIT)
    run("rm", spec.data_dir, "--yes", "--only-here")
    run("up", "--on", spec.on, "--data", spec.data_dir, code=Exit.UNFIT)
    assert not spec.data_dir.exists(), "a cluster that never began blocks no later one"
