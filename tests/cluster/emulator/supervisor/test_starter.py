"""A forked node is the same process as one from a new interpreter, and no start depends on the forker."""

import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import psutil
import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.homes import processes_naming
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.linux]

PROBE = """
import gc, os, random, signal, sys, threading
lines = open("/proc/self/status").read().splitlines()
signals = [line for line in lines if line.startswith(("SigBlk", "SigIgn"))]
descriptors = [n for n in range(200) if os.path.exists(f"/proc/self/fd/{n}")]
print(sys.argv[1:], __name__, os.getcwd(), os.environ["GIVEN"], sys.stdin.read(), os.getppid())
print(descriptors, signals, signal.set_wakeup_fd(-1), threading.active_count(), gc.isenabled())
print(open("/proc/self/cmdline").read().replace("\\0", " ").strip(), open("/proc/self/comm").read().strip())
print(random.random(), "argparse" in sys.modules, flush=True)
exec(sys.argv[1])
"""

PARENT = """
import os, signal, subprocess, sys, threading, time
from pathlib import Path
from cluster.emulator.supervisor.children import starter as module
from cluster.emulator.supervisor.children.forker import Launch
from cluster.emulator.supervisor.startup import catch_signals

def run(starter, code="pass"):
    with open("out", "w+") as out, open(os.devnull) as nothing:
        streams = (nothing.fileno(), out.fileno(), out.fileno())
        child = starter.start(Launch("probe", [code], streams, (kept,), {"GIVEN": "yes"}))
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        starter.reap()
        *same, last = Path("out").read_text().splitlines()[:4]
        number, is_forked = last.split()
        return (child.poll(), same, Path("out").read_text().splitlines()[4:][-1:]), number, is_forked == "True"

def children():
    import psutil
    return [x for x in psutil.Process().children() if x.name() != "sh"]  # not the watchdogs

kept, _ = os.pipe()
plain, forking = module.Starter(), module.Starter()
"""


def in_a_parent(directory, code):
    """Run code in a process without threads, whose long command line leaves room for those of its children."""
    (directory / "probe.py").write_text(PROBE)
    command = [sys.executable, "-P", "-c", PARENT + code]
    environment = module_environment([directory])
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.long(1)
def test_a_fork_begins_and_ends_as_a_new_interpreter_does(tmp_path):
    code = """
import gc
gc.disable()  # as the supervisor does while it loads
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.SIG_IGN)  # as under `nohup`
forking.open_forker("argparse", Path("/"))
catch_signals()
ends = {"pass": 0, "sys.exit(65)": 65, "sys.exit('why')": 1, "1 / 0": 1, "print('late')": 0}
ends |= {f"os.kill(os.getpid(), {number})": -number for number in (1, 9, 15)}
numbers = set()
for code, exit_code in ends.items():
    (fork, number, is_forked), (fresh, _, is_also_forked) = run(forking, code), run(plain, code)
    assert fork == fresh and fork[0] == exit_code, (fork, fresh)
    assert is_forked and not is_also_forked
    numbers.add(number)
assert len(numbers) == len(ends)
assert run(forking, "os.kill(os.getpid(), 2)")[0][0] == -2
"""
    assert not in_a_parent(tmp_path, code)


@pytest.mark.long(1)
def test_no_start_depends_on_the_forker(tmp_path):
    code = """
for number in (signal.SIGKILL, signal.SIGSTOP):
    forking.open_forker("argparse", Path("/"))
    (forker,) = children()
    forker.send_signal(number)
    os.waitid(os.P_PID, forker.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
    assert run(forking)[::2] == (run(plain)[0], False) and not children()

# A child that comes too late must not run beside its replacement.
forks, go = [], Path("go").absolute()

def hold_the_third():
    forks.append(1)
    while len(forks) == 3 and not go.exists():
        time.sleep(0.005)

os.register_at_fork(after_in_child=hold_the_third)
module.FORK_TIMEOUT_S = 0.2
forking.open_forker("argparse", Path("/"))
assert not run(forking, f"open('{os.getcwd()}/ran', 'a').write('x')")[2]
go.touch()
for late in children():
    late.wait()
assert Path("ran").read_text() == "x"

threading.Thread(target=threading.Event().wait, daemon=True).start()
forking.open_forker("argparse", Path("/"))
assert not run(forking)[2]
"""
    assert in_a_parent(tmp_path, code).count("ended the forker") == 3


@pytest.mark.long(1)
def test_a_stranger_that_was_adopted_leaves_no_zombie(tmp_path):
    code = """
forking.open_forker("argparse", Path("/"))
run(forking)
stranger = os.posix_spawn("/bin/sh", ["sh", "-c", ""], {})
os.waitid(os.P_PID, stranger, os.WEXITED | os.WNOWAIT)
forking.reap()
assert not os.path.exists(f"/proc/{stranger}") and len(children()) == 1
orphan = int(subprocess.check_output("sleep 60 >&- 2>&- & echo $!", shell=True))
adopted = [child.pid for child in children()]
os.kill(orphan, signal.SIGKILL)
assert orphan not in adopted
"""
    in_a_parent(tmp_path, code)


@pytest.mark.parametrize("starter", ["forking", "plain"])
@pytest.mark.long(1)
def test_a_child_that_is_frozen_at_its_start_dies_with_its_parent(tmp_path, starter):
    code = """
forking.open_forker("argparse", Path("/"))
child = starter.start(Launch("probe", [os.getcwd()], (kept,) * 3, (), {"GIVEN": ""}))
os.kill(child.pid, signal.SIGSTOP)
"""
    in_a_parent(tmp_path, f"starter = {starter}{code}")
    try:
        assert wait_until(lambda: not processes_naming(str(tmp_path)))
    finally:
        for pid in processes_naming(str(tmp_path)):
            os.kill(pid, signal.SIGKILL)


def test_a_special_node_is_never_forked():
    assert NodeProgram().shared_module == "node.process.main"
    assert NodeProgram("planted").shared_module is None
    assert NodeProgram(paths=("/patches",)).shared_module is None


def has_only_files_in(process, own):
    return all(own.name in Path(file.path).parts for file in process.open_files())


def test_forked_nodes_are_children_that_hold_nothing_of_the_supervisor_and_die_with_it(
    home, tmp_path
):
    spec = ClusterSpec("deck", tmp_path / "data")
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        supervisor = psutil.Process(cluster.supervisor_pid)
        (forker,) = (x for x in supervisor.children() if "raftdeck-forker" in x.cmdline()[0])
        assert (forker.num_threads(), forker.num_fds()) == (1, 4)
        assert not [x for x in forker.memory_maps() if "lmdb" in x.path or "rocksdict" in x.path]
        cluster.node.kill("n1")
        cluster.node.start("n1")
        for part in cluster.frame().nodes:
            node = psutil.Process(part.process.pid)
            assert node.ppid() == supervisor.pid
            assert str(cluster.run_dir / f"n{part.node}.json") in node.cmdline()[0], "it is a fork"
            assert node.environ() == supervisor.environ()
            own = spec.node_dir(part.node)
            assert wait_until(partial(has_only_files_in, node, own))  # an import may be under way
            assert f"pid {node.pid}" in (own / "node.log").read_text()
        os.kill(cluster.frame().node(2).process.pid, signal.SIGUSR1)
        frame = cluster.wait_for(lambda x: x.node(2).process.state is ProcessState.CRASHED)
        assert frame.node(2).process.signal == signal.SIGUSR1
        cluster.node.pause("n3")
        forker.suspend()
        supervisor.kill()
        assert wait_until(lambda: not processes_naming(str(home)))
