"""A server from a recipe is started, broken and ended like any node."""

import contextlib
import fcntl
import json
import os
import signal
import socket

import psutil
import pytest

from cluster.common.exits import OperationFailedError, WaitTimeoutError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.servers import why_not_ready
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.entry import LOOPBACK
from cluster.kinds.server.host.programs import is_loopback
from cluster.kinds.server.layout import read_layout
from node.system.connections import listeners
from node.system.orphans import adopt_orphans, leave_orphans
from tests.support.commands import call_raftdeck
from tests.support.packets import inside
from tests.support.servers import TOY, ask, servers, toy_recipe
from tests.support.waiting import has_ended, until

pytestmark = pytest.mark.process
SECOND = f'[[run]]\ncommand = ["{{program}}", "-IS", "{TOY}", "{{host}}", "{{listen.other}}"]\n'


def processes_of(cluster, node):
    return psutil.Process(cluster.frame().node(node).process.pid).children(recursive=True)


def give_role(cluster, node, role):
    (cluster.spec.node_dir(node) / "files" / "role").write_text(role)


def test_the_leader_of_a_recipe_is_paused_killed_and_started_again(home):
    with servers(home, toy_recipe(home), "a b", "$HOME;", nodes=2) as cluster:
        address, (toy,) = cluster.server_endpoints()[1], processes_of(cluster, 1)
        assert json.loads(ask(address, "words")) == ["a b", "$HOME;"]
        assert cluster.frame().healthy() == (1, 2)
        assert cluster.node.pause("leader").nodes == (1,)
        until(lambda: toy.status() == psutil.STATUS_STOPPED)
        cluster.node.kill("n1")
        until(lambda: has_ended(toy))
        with pytest.raises(ConnectionRefusedError):
            ask(address, "role")
        cluster.node.start("n1")
        assert ask(address, "role") == "boss"


@pytest.mark.long(3, core=True)
@pytest.mark.linux
def test_a_killed_server_leaves_no_zombie_that_its_pid_file_would_name(home):
    adopt_orphans()  # this process plays an init that does not reap, as in many containers
    try:
        with servers(home, toy_recipe(home), nodes=1) as cluster:
            for _ in range(2):
                (toy,) = processes_of(cluster, 1)
                cluster.node.kill("n1")
                cluster.node.start("n1")
                until(lambda pid=toy.pid: not psutil.pid_exists(pid))
    finally:
        leave_orphans()


@pytest.mark.long(3)
def test_a_second_up_keeps_ports_and_files_and_skips_the_setup(home):
    setup = """[[setup]]\ncommand = ["{program}", "-ISc", "open('count', 'a').write('{name}')"]"""
    recipe, data = toy_recipe(home, more=setup), home / "data"
    with servers(home, recipe, nodes=1) as cluster:
        address = cluster.server_endpoints()[1]
        give_role(cluster, 1, "old boss")
    stored = (data / "CLUSTER.json").read_text()
    assert "toy.toml" not in stored
    assert TOY.name not in stored
    assert "name it with --server" in call_raftdeck("up", "-d", "--data", data).stderr
    done = call_raftdeck("up", "-d", "--data", data, "--server", recipe, "--json")
    try:
        assert json.loads(done.stdout)["endpoints"]["client"] == {"n1": address}
        assert call_raftdeck("endpoints", "client").stdout == f"{address}\n"
        assert ask(address, "role") == "old boss"
        assert "the toy listens" in call_raftdeck("logs", "n1").stdout
        for words in (
            "kv get a",
            "messages",
            "leader why",
            "tune --load on",
            "wal dump n1",
            f"check {data}",
        ):
            refused = call_raftdeck(*words.split())
            assert refused.returncode == 2
            assert "real server" in refused.stderr or "toy" in refused.stderr
    finally:
        call_raftdeck("down")
    assert (data / "n1" / "files" / "count").read_text() == "n1"
    assert "n1 elected leader (observed)" in call_raftdeck("replay", data).stdout
    assert "these ran toy" in call_raftdeck("recover", data, "--yes").stderr
    call_raftdeck("rm", data, "--yes")
    assert not data.exists()


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("{args}", "--fail", ["exited with code 1", "  reading the configuration\n  fatal: no such flag"]),
        ("[role]", '[[setup]]\ncommand = "false"\n[role]', ["n1: setup: false exited with code 1"]),
        ("[role]", '[[run]]\ncommand = "true"\n[role]', ["must stay in the foreground"]),
    ],
)  # fmt: skip
def test_a_server_that_cannot_start_fails_up_with_its_last_lines(home, old, new, said):
    done = call_raftdeck("up", "-d", "-n", 1, "--server", toy_recipe(home, old, new))
    assert done.returncode == 1
    assert all(text in done.stderr for text in said), done.stderr


@pytest.mark.long(3)
def test_no_process_survives_a_killed_supervisor_even_if_paused_or_in_its_own_session(home):
    with servers(home, toy_recipe(home, more=SECOND), "--daemon", "--stubborn", nodes=2) as cluster:
        cluster.node.pause("n1")
        everything = psutil.Process(cluster.supervisor_pid).children(recursive=True)
        assert [one.name() for one in everything].count("sleep") == 2
        os.kill(cluster.supervisor_pid, signal.SIGKILL)
        until(lambda: all(map(has_ended, everything)))


@pytest.mark.long(3)
def test_a_node_crashes_with_any_of_its_commands_and_a_failed_start_says_why(home):
    ready = '[ready]\nport = "other"\nget = "/"\nexpect = "boss"\n'
    with servers(home, toy_recipe(home, more=SECOND + ready), nodes=1) as cluster:
        both = processes_of(cluster, 1)
        with contextlib.suppress(ConnectionResetError):
            ask(cluster.server_endpoints("other")[1], "exit")
        assert "exited with code 7" in cluster.wait_for("down=1").node(1).process.last_log[-1]
        until(lambda: all(map(has_ended, both)))
        with inside(cluster) as beside_servers:
            intruder = beside_servers.socket(LOOPBACK)
            intruder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            intruder.bind(("127.0.0.1", read_layout(home / "data")[1]["other"].inner))
            intruder.listen()
            with pytest.raises(OperationFailedError, match=r"n1: port \d+: Address already in use"):
                cluster.node.start("n1")


@pytest.mark.long(3)
def test_without_terms_the_newest_claim_leads_and_a_stubborn_server_is_killed(home):
    recipe = toy_recipe(home, 'send = "role\\n"', 'command = "cat role"')
    recipe.write_text("stop_timeout_s = 0.2\n" + recipe.read_text())
    with servers(home, recipe, "--stubborn", nodes=2) as cluster:
        give_role(cluster, 1, "worker")
        cluster.wait_for("leader=0")
        for node in (2, 1):
            give_role(cluster, node, "boss")
            cluster.wait_for(lambda frame, node=node: frame.leader() == node)
        assert [event.node for event in cluster.events() if event.kind == "leader"] == [1, 2, 1]
        cluster.node.throttle("n2", seconds=60)
        until(lambda: cluster.faults()[-1].strikes)
        assert cluster.node.stop("leader").states == {"n1": "killed"}


@pytest.mark.long(3)
def test_a_server_that_never_becomes_ready_times_out_with_its_answer(home):
    recipe = toy_recipe(home, more='[ready]\nsend = "a\\n"\nexpect = "PONG"')
    spec = ClusterSpec("late", home / "data", 1)
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_for(lambda frame: "boss" in str(frame.node(1).server), 60)
        with pytest.raises(WaitTimeoutError, match=r"(?s)n1 is not ready: ready.*the toy listens"):
            cluster.wait_ready(0)


def test_the_listeners_of_a_process_are_its_own_and_have_their_addresses():
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        with socket.create_connection(address) as client:
            assert address in listeners(os.getpid())
            assert client.getsockname() not in listeners(os.getpid())
            assert address not in listeners(os.getppid())


def test_only_addresses_of_this_machine_count_as_loopback():
    assert all(map(is_loopback, ["127.0.0.1", "::1", "::ffff:127.0.0.1"]))
    assert not any(map(is_loopback, ["0.0.0.0", "::", "192.0.2.1"]))


DAEMONS = """
import fcntl, os, time
fcntl.flock(lock := open("lock", "w"), fcntl.LOCK_EX)
host = os.getppid()
os.fork() and os._exit(0)
deadline = time.monotonic() + 100
while time.monotonic() < deadline and os.path.exists(f"/proc/{host}"):
    os.setsid()
    time.sleep(0.002)
    os.fork() and os._exit(0)
while time.monotonic() < deadline and os.path.exists("lock"):
    time.sleep(0.1)
"""


@pytest.mark.long(3)
@pytest.mark.linux
def test_a_server_that_goes_into_the_background_ends_with_its_failed_start(home):
    def is_free(lock):
        with contextlib.suppress(BlockingIOError):
            return fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB) is None

    (home / "daemons.py").write_text(DAEMONS)
    recipe = toy_recipe(home, str(TOY), "{recipe_dir}/daemons.py")
    with pytest.raises(OperationFailedError, match="foreground"), servers(home, recipe, nodes=1):
        pass
    with (home / "data" / "n1" / "files" / "lock").open() as lock:
        until(lambda: is_free(lock))


@pytest.mark.long(3, core=True)
@pytest.mark.linux
def test_a_server_that_is_no_process_of_its_node_is_refused(home):
    (recipe := home / "far.toml").write_text(
        """ports = ["client"]\n[[run]]\ncommand = "sh -c 'touch began; exec sleep 600'" """
    )
    spec = ClusterSpec("far", home / "data", 1, open_to="all")
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        until((spec.node_dir(1) / "files" / "began").exists)
        with (
            socket.create_server(("127.0.0.1", read_layout(spec.data_dir)[1]["client"].inner)),
            pytest.raises(OperationFailedError, match=r"faults would miss it.*another user"),
        ):
            cluster.wait_ready(90)


@pytest.mark.long(3, core=True)
def test_a_start_names_rival_leaders_and_an_advertised_port_that_is_taken(home):
    spec, recipe = ClusterSpec("two", home / "data", 2), toy_recipe(home, "worker", "boss")
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_for(lambda frame: "both claim to lead" in why_not_ready(frame)[1], 60)
        cluster.node.kill("n1")
        port = read_layout(spec.data_dir)[1]["client"].outer
        with (
            socket.create_server(("127.0.0.1", port)),
            pytest.raises(OperationFailedError, match=f"n1: port {port}: Address already in use"),
        ):
            cluster.node.start("n1")


@pytest.mark.long(3)
@pytest.mark.linux  # elsewhere a bound port cannot be taken
def test_a_node_ends_if_its_advertised_port_is_taken_before_the_server_listens(home):
    with servers(home, toy_recipe(home), nodes=1, open_to="all") as cluster:
        outer, inner = read_layout(home / "data")[1]["other"]

        def take():
            """The proxy listens for the first call, and lets go of the port only to refuse one."""
            with socket.socket() as caller:
                caller.setblocking(False)
                caller.connect_ex(("127.0.0.1", outer))
            try:
                return socket.create_server(("127.0.0.1", outer))
            except OSError:
                return None

        with until(take), socket.create_server(("127.0.0.1", inner)):
            said = cluster.wait_for("down=1", 30).node(1).process.last_log[-1]
        assert f"port {outer}: Address already in use; end the program" in said
