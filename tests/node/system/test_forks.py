"""A forked child keeps no lifeline or lock of its parent, and takes nothing with it when it exits."""

import subprocess
import sys

import psutil
import pytest

from cluster.common.files.paths import FileLock
from cluster.emulator.supervisor.children.environment import module_environment
from tests.support.children import child_process
from tests.support.waiting import until

pytestmark = pytest.mark.process

PRELUDE = """
import os, signal, subprocess, sys
from pathlib import Path
from cluster.external.workdir import outputs
from cluster.common.files.paths import FileLock, Holder
from node.system.orphans import GroupGuard, Watchdog
from raftdeck import ClusterSpec, Deck, LocalCluster
home = Path(sys.argv[1])
sleeper = lambda: subprocess.Popen(["sleep", "300"], process_group=0).pid
"""
FORK_AND_DIE = """
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
print(pid, flush=True)
sys.stdin.read()
os._exit(0)
"""
OWNERS = {
    "cluster": "pid = LocalCluster.launch(ClusterSpec('deck', home / 'data', 1)).supervisor_pid",
    "group": "(guard := GroupGuard()).guard({pid := sleeper()})",
    "watchdog": "(guard := Watchdog()).guard({pid := sleeper()})",
}
LOCKS = {
    "data": "FileLock(home).acquire(Holder(pid := 0, '', '', '', ''))",
    "outputs": "(lock := outputs.locked(home)).__enter__(); pid = 0",
}
CHILD_EXITS = """
with {} as cluster:
    cluster.wait_ready(60)
    if not (child := os.fork()):
        sys.exit(0)
    os.waitpid(child, 0)
    assert (cluster.spec.data_dir / "LOCK").exists()
    assert not list(home.rglob("report.*")), "the child has ended the run"
    with cluster.client() as client:
        client.put(b"k", b"v", 60)
"""


def forked_orphan(code, home):
    command = [sys.executable, "-c", PRELUDE + code + FORK_AND_DIE, home]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    return child_process(command, env=module_environment(), **pipes)


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("kind", OWNERS)
def test_processes_end_with_their_killed_owner_although_its_fork_lives(home, kind):
    with forked_orphan(OWNERS[kind], home) as owner:
        pid = int(owner.stdout.readline())
        until(lambda: has_ended(pid), 30)


@pytest.mark.long(1)
@pytest.mark.parametrize("kind", LOCKS)
def test_a_lock_ends_with_its_killed_owner_although_its_fork_lives(home, kind):
    with forked_orphan(LOCKS[kind], home) as owner:
        assert owner.stdout.readline()
        owner.wait()
        assert not FileLock.is_held(home)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    "block",
    [
        "LocalCluster.launch(ClusterSpec('deck', home / 'data', 1))",
        "Deck(home / 'runs').cluster(1)",
        "ClusterPool(home) as pool, Deck(home / 'runs', pool=pool).cluster(1, shared=True)",
    ],
    ids=["launch", "deck", "shared"],
)
def test_a_forked_child_that_leaves_the_block_ends_nothing(home, block):
    code = f"{PRELUDE}from cluster.testing.kinds.built_in.pool import ClusterPool{CHILD_EXITS.format(block)}"
    command = [sys.executable, "-W", "ignore:This process", "-c", code, home]
    done = subprocess.run(
        command, env=module_environment(), capture_output=True, text=True, timeout=100, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
