"""The machine changes under a cluster: its clock, its run directory, and its limit of open files."""

import shutil
import subprocess
import sys
from contextlib import closing
from dataclasses import replace

import pytest
from raftdeck import ClusterSpec, Grant, LocalCluster, Put, Store

from cluster.emulator.recording.reader import Recording
from cluster.emulator.supervisor.children.environment import module_environment
from node.system.processes import Process
from tests.support import laptop
from tests.support.commands import run_raftdeck
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

WAIT_S = 60


@pytest.fixture
def cluster(home, monkeypatch):
    for name, value in laptop.with_shifted_clock(home).items():
        monkeypatch.setenv(name, value)
    with LocalCluster.launch(ClusterSpec("deck", home / "data")) as running:
        running.wait_ready(WAIT_S)
        yield running


def with_open_files(limit, *words):
    command = ["sh", "-c", f'ulimit -n {limit}; exec "$@"', "sh", sys.executable, "-P", *words]
    return subprocess.run(
        command,
        env=module_environment(),
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


@pytest.mark.parametrize("shift_s", [-3600, 3600])
def test_frames_events_and_faults_keep_their_time_when_the_clock_is_set(cluster, shift_s):
    began_ms = cluster.frame().unix_ms
    laptop.set_clock(shift_s)
    cluster.net.isolate("n1")
    stamps = (
        cluster.frame().unix_ms,
        cluster.events()[-1].unix_ms,
        cluster.faults()[-1].began_unix_ms,
    )
    assert all(0 <= stamp - began_ms < 1000 * WAIT_S for stamp in stamps)
    (origin := cluster.run_dir / "clock").unlink()
    until(lambda: origin.exists() and origin.read_text(), WAIT_S)
    later = "from raftdeck import LocalCluster; from node.system import cluster_time as t; LocalCluster.attach().close(); print(t.unix_ms())"
    assert 0 <= int(with_open_files(256, "-c", later).stdout) - began_ms < 1000 * WAIT_S


@pytest.mark.linux
def test_the_clock_of_leases_counts_the_time_in_which_the_machine_sleeps(home, monkeypatch):
    for name, value in laptop.with_shifted_clock(home).items():
        monkeypatch.setenv(name, value)
    with (
        LocalCluster.launch(ClusterSpec("deck", home / "data", nodes=1)) as alone,
        alone.client() as client,
    ):
        store = Store(client, WAIT_S)
        store.do(Put(b"k", b"v", store.do(Grant(3000)).lease))
        laptop.set_clock(0, slept_s=3600)
        until(lambda: client.get(b"k", WAIT_S).item is None, WAIT_S)
        assert alone.frame().node(1).snapshot.clock_offset_ns == 0, "it is no fault"


@pytest.mark.parametrize("name", ["", "supervisor.control", "n2.json"])
def test_a_cluster_stops_cleanly_without_its_run_files(cluster, name):
    supervisor = Process(cluster.supervisor_pid)
    if name:
        (cluster.run_dir / name).unlink()
    else:
        shutil.rmtree(cluster.run_dir)
    assert supervisor.wait(WAIT_S)
    assert all((cluster.spec.node_dir(node) / "wal" / "SEALED").exists() for node in (1, 2, 3))
    assert (
        f"{cluster.run_dir / name} was removed"
        in (cluster.spec.data_dir / "supervisor.log").read_text()
    )


def test_a_cluster_stops_cleanly_without_the_ports_of_its_gateway(home):
    with LocalCluster.launch(
        ClusterSpec("deck", home / "data", 1, kafka=True, kafka_port=0)
    ) as one:
        one.wait_ready(WAIT_S)
        with closing(one.stream()) as frames:  # the supervisor has seen the file by its next frames
            assert all(frames.newest(WAIT_S) for _ in range(3))
        supervisor = Process(one.supervisor_pid)
        (one.run_dir / "kafka.json").unlink()
        assert supervisor.wait(WAIT_S)


def test_a_node_makes_a_removed_socket_again(cluster):
    (path := cluster.run_dir / "n2.client").unlink()
    until(path.exists, WAIT_S)
    with cluster.client() as client:
        assert client.get(b"k", WAIT_S, node=2).item is None


def test_a_cluster_leaves_the_files_of_its_successor_alone(cluster, home):
    first = Process(cluster.supervisor_pid)
    shutil.rmtree(cluster.run_dir)
    with LocalCluster.launch(replace(ClusterSpec("deck", home / "second"), nodes=1)) as second:
        assert first.has_ended()
        with second.client() as client:
            client.put(b"k", b"v", WAIT_S)


def test_down_ends_a_cluster_that_ls_shows_before_it_has_noticed_the_loss(home):
    assert run_raftdeck("up", "-d", "-n", 1).returncode == 0
    with LocalCluster.attach() as running:
        supervisor, data_dir = Process(running.supervisor_pid), running.spec.data_dir
        with laptop.suspended(running):
            shutil.rmtree(running.run_dir)
            command = [sys.executable, "-P", "-m", "dashboard.cli.main", "down"]
            down = subprocess.Popen(
                command, env=module_environment(), stdout=subprocess.PIPE, text=True
            )
            with pytest.raises(subprocess.TimeoutExpired):
                down.wait(5)
    assert str(data_dir) in down.communicate(timeout=WAIT_S)[0]
    assert supervisor.has_ended()


def test_a_program_without_descriptors_gets_an_error_that_names_the_limit(cluster):
    program = """
from raftdeck import LocalCluster
cluster = LocalCluster.attach()
for make in cluster.client, cluster.stream:
    try:
        kept = [make() for _ in range(100)]
    except Exception as error:
        failure = error
        print(error)
"""
    done = with_open_files(256, "-c", program)
    assert (done.returncode, done.stdout.count("ulimit -n")) == (0, 2), done.stderr


def test_a_cluster_serves_within_its_limit_of_open_files_or_refuses_to_start(home):
    def run(*words):
        return with_open_files(256, "-m", "dashboard.cli.main", *words)

    assert "the hard limit is 256" in run("up", "-d", "-n", "11").stderr
    assert "the hard limit is 256" in run("up", "-d", "--groups=16", "--engine=lmdb").stderr
    assert run("up", "-d", "-n", "5").returncode == 0
    try:
        assert run("kv", "put", "k", "v", "--timeout", "30").returncode == 0
        assert "the hard limit is 256" in run("node", "add", "6").stderr
    finally:
        run("down")


@pytest.mark.long(10)
def test_down_does_not_wait_for_a_handover_on_emulated_hardware(home):
    with LocalCluster.launch(
        ClusterSpec("deck", home / "data", disk="100MB/s", stop_timeout_ms=500)
    ) as running:
        running.wait_ready(WAIT_S)
        running.disk.stall("n1", seconds=3000)
    with Recording.open(home / "data") as recording:
        (forced,) = [x.text for x in recording.events() if x.kind == "forced"]
    assert int(forced.split("within ")[1].split()[0]) < 10_000


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_a_range_is_printed_page_by_page_and_ends_quietly_on_a_closed_pipe(cluster, options):
    with cluster.client() as client:
        client.put_many([(b"%02d" % n, b"v" * (300 << 10)) for n in range(40)], WAIT_S)
        command = [sys.executable, "-P", "-m", "dashboard.cli.main", "kv", "range", *options]
        pipes = {"env": module_environment(), "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, **pipes) as whole, subprocess.Popen(command, **pipes) as cut:
            assert whole.stdout.read(1)
            client.put(b"99", b"written meanwhile", WAIT_S)
            assert b"written meanwhile" in whole.stdout.read()
            cut.stdout.close()
            assert cut.stderr.read() == b""


def test_a_range_of_a_past_revision_has_all_pages_up_to_its_limit(cluster):
    with cluster.client() as client:
        client.put_many([(b"%02d" % n, b"v" * (300 << 10)) for n in range(40)], WAIT_S)
        revision = client.put(b"00", b"old", WAIT_S).revision
        client.put(b"00", b"new", WAIT_S)
    lines = run_raftdeck("kv", "range", "--revision", revision, "--limit", 39).stdout.splitlines()
    assert [line[:2] for line in lines] == [f"{n:02}" for n in range(39)]
    assert lines[0] == "00\told"
