"""No child outlives its supervisor, and one that cannot start tells why. With Linux's own calls, and without."""

import contextlib
import os
import shlex
import signal
import subprocess

import psutil
import pytest

from cluster.common.exits import CommandError, NoClusterError, UnfitEnvironmentError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.child import cause_in
from node.system.machine import raise_descriptor_limit
from node.system.processes import Process, is_frozen
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT
from tests.support.puppets import PUPPET, running
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.process

ETCD, KAFKA = {"etcd": True, "etcd_port": 0}, {"kafka": True, "kafka_port": 0}
BROKEN = "raise ImportError('too old:\\n  upgrade it')"


@pytest.fixture(params=[pytest.param("native", marks=pytest.mark.long(3, core=True)), "posix"])
def system(request, monkeypatch):
    if request.param == "posix":
        monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/support/posix_only"), os.pathsep)
    return request.param


def plant(monkeypatch, directory, module, code):
    """Replace a module in the processes that start from now on."""
    (directory / f"{module}.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", str(directory), os.pathsep)


def survivors_of_a_kill(cluster, frozen):
    """Pause the node, wait until so many processes are frozen, and kill the supervisor."""
    cluster.node.pause("n1")
    supervisor = psutil.Process(cluster.supervisor_pid)
    family = [Process(one.pid) for one in supervisor.children(recursive=True)]
    until(lambda: sum(is_frozen(one.pid) for one in family) == frozen)
    supervisor.kill()
    wait_until(lambda: all(one.has_ended() for one in family), 20)
    survivors = {one: one.command_line() for one in family if not one.has_ended()}
    for one in survivors:
        one.signal(signal.SIGKILL)
    return list(survivors.values())


@pytest.mark.long(3)
def test_a_frozen_program_and_its_children_end_with_a_killed_supervisor(system, tmp_path):
    daemon = "import subprocess; subprocess.Popen(['sleep', '99'], start_new_session=True)"
    code = f"{daemon}; import os; os.execv({PUPPET[0]!r}, {PUPPET!r})"
    wrapper = f"trap '' HUP TERM; sleep 99 & {shlex.join([*PUPPET[:2], '-c', code])}; true"
    with running(tmp_path, command=["sh", "-c", wrapper]) as (cluster, client):
        assert client.call(1, {"type": "echo"}, timeout_s=60)
        assert not survivors_of_a_kill(cluster, frozen=5)


@pytest.mark.long(3, core=["posix"])
def test_a_frozen_node_and_its_ports_end_with_a_killed_supervisor(system, tmp_path):
    spec = ClusterSpec("deck", tmp_path / "data", 1, metrics="0", **ETCD, **KAFKA)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(60)
        if system == "posix":
            for verb in ("memory", "descriptors"):
                with pytest.raises(CommandError, match=f"node {verb} needs Linux"):
                    cluster.act(verb, "n1")
        assert not survivors_of_a_kill(cluster, frozen=3)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("child", "library", "settings"),
    [
        ("the kafka gateway of n1", "kafka", KAFKA),
        ("the etcd gateway of n1", "grpc", ETCD),
        ("the exporter", "prometheus_client", {"metrics": "0"}),
        ("the archiver", "pyarrow", {"archive": True}),
    ],
)
def test_a_child_that_cannot_start_gives_its_cause(tmp_path, monkeypatch, child, library, settings):
    plant(monkeypatch, tmp_path, library, BROKEN)
    cause = f"{child} ended with exit 1: ImportError: too old: upgrade it"
    with LocalCluster.launch(ClusterSpec("deck", tmp_path / "data", 1, **settings)) as cluster:
        with pytest.raises(UnfitEnvironmentError, match=cause):
            cluster.wait_ready(60)
        assert any(cause in event.text for event in cluster.events())
    assert "Traceback" in (tmp_path / "data/supervisor.log").read_text()


@pytest.mark.long(3)
def test_an_archiver_that_cannot_make_its_directory_gives_its_cause(tmp_path):
    spec = ClusterSpec("deck", tmp_path / "data", 1, archive=True)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(60)
    (spec.data_dir / "archive").rename(tmp_path / "moved")
    (spec.data_dir / "archive").symlink_to(tmp_path / "unmounted")
    cause = "the archiver ended with exit 1: FileExistsError"
    with LocalCluster.launch(spec) as cluster, pytest.raises(UnfitEnvironmentError, match=cause):
        cluster.wait_ready(60)


@pytest.mark.long(1)
def test_a_workload_that_cannot_start_gives_its_cause(tmp_path, monkeypatch):
    code = "import sys; sys.modules['cluster.testing.chaos.play.clients'] = None"
    plant(monkeypatch, tmp_path, "sitecustomize", code)
    with (
        pytest.raises(UnfitEnvironmentError, match="the workload ended with exit 1: Module"),
        running(tmp_path, workload="echo"),
    ):
        pass


@pytest.mark.long(1)
def test_the_exporter_does_not_look_up_its_own_name(tmp_path, monkeypatch):
    plant(monkeypatch, tmp_path, "sitecustomize", "import socket; del socket.gethostbyaddr")
    with LocalCluster.launch(ClusterSpec("deck", tmp_path / "data", 1, metrics="0")) as cluster:
        assert cluster.metrics_url(60)


@pytest.mark.long(1, core=True)
def test_children_do_not_inherit_the_signals_that_the_launcher_blocks(system, tmp_path):
    check = "import os, signal; assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())"
    command = [*PUPPET[:2], "-c", f"{check}; os.execv({PUPPET[0]!r}, {PUPPET!r})"]
    blocked = {signal.SIGCHLD, signal.SIGTERM, signal.SIGUSR1}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, blocked)
    try:
        with running(tmp_path, command=command) as (cluster, _):
            cluster.node.stop("n1")
            assert cluster.frame().nodes[0].process.exit_code == 0
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@pytest.mark.long(3)
def test_a_command_gets_the_exit_code_of_its_child_if_the_caller_ignores_sigchld(tmp_path):
    with LocalCluster.launch(ClusterSpec("deck", tmp_path / "data", 1)) as cluster:
        cluster.wait_ready(60)
        before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        try:
            assert call_raftdeck("kv", "lock", "a", "--", "sh", "-c", "exit 7").returncode == 7
        finally:
            signal.signal(signal.SIGCHLD, before)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("module", "code", "cause"),
    [
        ("zmq", BROKEN, "ImportError: too old: upgrade it"),
        ("sitecustomize", "import zmq; zmq.Poller = lambda: 1 / 0", "ZeroDivisionError"),
    ],
    ids=["while it loads", "after it has opened its log"],
)
def test_a_supervisor_that_crashes_gives_its_cause(tmp_path, monkeypatch, module, code, cause):
    plant(monkeypatch, tmp_path, module, code)
    with pytest.raises(UnfitEnvironmentError, match=f"did not start: {cause}"):
        LocalCluster.launch(ClusterSpec("deck", tmp_path / "data", 1))


def test_the_cause_is_the_last_exception_or_else_the_last_line():
    trace = b'Traceback (most recent call last):\n  File "a.py", line 1\n    a()\n    ^^^\n'
    assert cause_in(trace + b"KeyError: 1\n\n" + trace + b"OSError: a\n b\n") == "OSError: a b"
    assert cause_in(b"first\nlast\n") == "last"


@pytest.mark.long(3)
def test_a_program_with_many_open_files_starts_and_ends_a_cluster(tmp_path):
    if raise_descriptor_limit() < 2_000:
        pytest.skip("the hard limit of descriptors is too low")
    with contextlib.ExitStack() as files:
        for _ in range(1_100):
            files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        with running(tmp_path) as (cluster, client):
            assert client.call(1, {"type": "echo"}, timeout_s=60)
        assert not psutil.pid_exists(cluster.supervisor_pid)


@pytest.mark.long(3)
def test_down_spares_a_later_process_with_the_supervisors_pid(tmp_path):
    with LocalCluster.launch(ClusterSpec("deck", tmp_path / "data", 1)) as cluster:
        cluster.down()
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as later:
            until(Process(later.pid).command_line)
            cluster.supervisor_pid = later.pid
            with pytest.raises(NoClusterError, match="already down"):
                cluster.down()
        assert later.returncode == 0
