"""What is left when a cluster ends: by `down`, with its launcher, or with a killed supervisor."""

import os
import signal
import subprocess
import sys

import psutil
import pytest

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import list_runs
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.homes import processes_naming
from tests.support.paths import PLANTED
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process


STUB = NodeProgram("stub_node", (str(PLANTED),))


@pytest.fixture
def spec(home, tmp_path):
    """A cluster of the test's own, to be launched."""
    return ClusterSpec("deck", tmp_path / "data")


@pytest.mark.long(3)
def test_down_leaves_no_process_socket_or_lock_and_all_the_data(spec, home):
    cluster = LocalCluster.launch_detached(spec)
    cluster.wait_ready()
    cluster.act("pause", "n3")
    pids = [part.process.pid or 0 for part in cluster.frame().nodes]
    cluster.down()
    cluster.close()
    assert not [pid for pid in (*pids, cluster.supervisor_pid) if psutil.pid_exists(pid)]
    assert processes_naming(str(home)) == []
    assert list((home / "raftdeck").iterdir()) == []
    assert not (spec.data_dir / "LOCK").exists()
    assert load_spec(spec.data_dir) == spec
    with pytest.raises(CommandError, match="no cluster is running") as caught:
        LocalCluster.attach()
    assert caught.value.exit_code is Exit.NO_CLUSTER


@pytest.mark.long(10)
def test_a_killed_supervisor_takes_every_node_with_it_even_frozen_ones(spec, home):
    cluster = LocalCluster.launch_detached(spec, STUB)
    cluster.wait_ready()
    cluster.act("pause", "n2,n3")
    assert len(processes_naming(str(home))) == 4
    os.kill(cluster.supervisor_pid, signal.SIGKILL)
    assert wait_until(lambda: not processes_naming(str(home))), processes_naming(str(home))
    os.waitpid(cluster.supervisor_pid, 0)
    with pytest.raises(CommandError) as caught:
        cluster.frame()
    assert caught.value.exit_code is Exit.NO_CLUSTER
    cluster.close()
    [run] = list_runs()
    assert run.leftover
    with LocalCluster.launch(spec, STUB) as again:
        assert again.wait_ready().leader() == 1


LAUNCHER = """
import sys, time
from pathlib import Path
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.spec import ClusterSpec
spec = ClusterSpec.from_json(sys.argv[1], Path(sys.argv[2]))
cluster = LocalCluster.launch(spec, NodeProgram("stub_node", (sys.argv[3],)))
cluster.wait_ready()
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.long(10)
def test_a_cluster_ends_cleanly_with_its_launcher_however_that_dies(spec, home, number):
    launcher = subprocess.Popen(
        [sys.executable, "-P", "-c", LAUNCHER, spec.to_json(), str(spec.data_dir), str(PLANTED)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=module_environment(),
    )
    with launcher:
        assert launcher.stdout is not None
        assert launcher.stdout.readline() == b"ready\n"
        launcher.send_signal(number)
    assert wait_until(lambda: not processes_naming(str(home)) and not list_runs())
    for node in spec.node_ids:
        assert b"stopped (exit 0" in (spec.node_dir(node) / "node.log").read_bytes()
