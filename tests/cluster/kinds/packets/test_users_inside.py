"""A user's client, the command of `raftdeck run` and that of `node exec`, in the network of the servers."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, run_raftdeck
from tests.support.packets import needs_packets

pytestmark = [pytest.mark.process, needs_packets]
STANDBY = Path(__file__).with_name("standby.py")
COMMAND = [sys.executable, "-IS", str(STANDBY), "{node}", "{host}", "{listen.client}"]
COMMAND += ["{first.host}", "{first.client}", "{args}"]
CUT = """
title = "The primary is cut off."
seconds = 8
cluster = { nodes = 2 }
step = [{ at = 1, do = "net isolate n1 --for 5s" }]
"""
OWN_ADDRESS = """
import socket
link = socket.create_connection(("10.77.0.1", 7000), 60)
print(link.getsockname()[0])
"""


@pytest.fixture
def recipe(home, monkeypatch):
    monkeypatch.chdir(home)
    text = f'network = "packets"\nports = {{ client = 7000 }}\n[[run]]\ncommand = {json.dumps(COMMAND)}\n'
    (path := home / "standby.toml").write_text(text)
    return path


@pytest.mark.long(30)
@pytest.mark.parametrize("network", ["packets", "proxy"])
def test_a_standby_that_checks_by_connect_fails_in_a_partition(home, recipe, network):
    (home / "cut.toml").write_text(CUT)
    words = f"cut.toml -w g-set --settle 1 --client-timeout 1 --seed 1 --network {network}"
    done = run_raftdeck("test", "--server", recipe, "--client", STANDBY, *words.split())
    assert (done.returncode, "lost: " in done.stdout) == (1, True), done.stdout + done.stderr


@pytest.mark.long(30)
def test_a_client_follows_the_address_that_a_server_announces(recipe):
    words = "-n 2 -w g-set --seconds 2 --settle 0.5 --seed 1 -- --never-promote"
    done = run_raftdeck("test", "--server", recipe, "--client", STANDBY, *words.split())
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long(3)
def test_the_command_of_a_run_is_among_the_clients_and_can_enter_a_node(recipe):
    script = 'echo "$RAFTDECK_ENDPOINTS $RAFTDECK_HOSTS"; "$@"; raftdeck node exec n2 -- "$@"'
    command = "sh", "-c", script, "sh", sys.executable, "-c", OWN_ADDRESS
    done = run_raftdeck("run", "-n", 2, "--server", recipe, "--", *command)
    said = "10.77.0.1:7000,10.77.0.2:7000 10.77.0.1,10.77.0.2\n10.77.0.100\n10.77.0.2\n"
    assert (done.returncode, said in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.long(30)
def test_exec_gives_a_command_the_nodes_address_and_the_users_streams_and_signals(home, recipe):
    spec = ClusterSpec("inside", home / "data", 2)
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_ready(60)
        script = f"{OWN_ADDRESS}import sys; print(input(), *sys.argv[1:]); sys.exit(7)"
        words = "node", "exec", "n2", "--", sys.executable, "-c", script, "--json", "-h", "--"
        done = run_raftdeck(*words, input="typed\n")
        assert (done.returncode, done.stdout) == (7, "10.77.0.2\ntyped --json -h --\n"), done.stderr

        words = *RAFTDECK, "node", "exec", "n1", "--", "cat"
        with child_process(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as cat:
            cat.stdin.write(b"x")
            assert cat.stdout.read(1) == b"x"
            cat.send_signal(signal.SIGINT)
            assert cat.wait(60) == -signal.SIGINT

        for words, code, said in [
            ("n1 -- no-such-program", 127, "no-such-program: command not found"),
            ("n1 -c inside ls -l --cluster", 2, "ls: unrecognized option"),
            ("n1 sh -c no-such-program", 127, "not found"),
            ("all -- true", 2, "name one node"),
            ("n1", 2, "name a command after --"),
        ]:
            done = run_raftdeck("node", "exec", *words.split())
            assert (done.returncode, said in done.stderr) == (code, True), done.stderr


@pytest.mark.long(30)
def test_exec_is_refused_where_the_nodes_share_the_machines_network(home, recipe):
    spec = ClusterSpec("outside", home / "data", 1)
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe, network="proxy")):
        done = run_raftdeck("node", "exec", "n1", "--", "true")
    assert (done.returncode, "--network packets" in done.stderr) == (2, True), done.stderr
