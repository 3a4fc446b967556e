"""Real servers and the servers of benches listen where no other user of the machine can connect."""

import json
import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.layout import read_layout
from tests.support.commands import RAFTDECK, run_raftdeck
from tests.support.packets import needs_packets
from tests.support.refusals import need_namespaces

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True), needs_packets]
WEB = """\
ports = ["client"]
run = [{ command = "{python} -m http.server -b {host} {listen.client}" }]

[faults.ask]
action = true
begin = [{ command = ["{python}", "-c", '''
import socket
socket.getaddrinfo("localhost", 80, socket.AF_INET, flags=socket.AI_ADDRCONFIG)
socket.create_connection(("{host}", {listen.client})).close()
'''] }]
"""
FORBIDDING = 'echo 0 > /proc/sys/user/max_net_namespaces && exec "$@"'
WITHOUT_NAMESPACES = ("unshare", "--map-root-user", "sh", "-c", FORBIDDING, "sh")


@pytest.fixture
def recipe(home):
    path = home / "web.toml"
    path.write_text(WEB)
    return path


def status_at(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().status


def check_that_only_the_proxy_is_reachable(home, recipe):
    spec = ClusterSpec("web", home / "data", 2)
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_ready()
        cluster.node.restart("n2")
        cluster.node.fault("n2", "ask")
        for ports in read_layout(spec.data_dir).values():
            assert status_at(ports["client"].outer) == 200
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", ports["client"].inner))


def test_the_own_port_of_a_server_is_not_on_the_machine(home, recipe):
    check_that_only_the_proxy_is_reachable(home, recipe)


@pytest.mark.unprivileged
def test_the_own_port_is_private_without_root_too(home, recipe):
    check_that_only_the_proxy_is_reachable(home, recipe)


def test_a_server_that_needs_a_port_of_the_machine_is_told_the_option(home, recipe):
    with socket.create_server(("127.0.0.1", 0)) as database:
        call = f"import socket; socket.create_connection({database.getsockname()})"
        recipe.write_text(
            f'''ports = ["client"]\nrun = [{{ command = ["{{python}}", "-c", "{call}"] }}]'''
        )
        done = run_raftdeck("up", "-d", "-n", 1, "--server", recipe)
    assert done.returncode == Exit.FAILED
    assert "give --open-to all" in done.stderr


def test_a_cluster_that_is_open_to_all_listens_on_the_machine(home, recipe):
    spec = ClusterSpec("web", home / "data", 1, open_to="all")
    with LocalCluster.launch(spec, NodeProgram.of_server(recipe)) as cluster:
        cluster.wait_ready()
        assert status_at(read_layout(spec.data_dir)[1]["client"].inner) == 200


@pytest.mark.parametrize(
    "words",
    [
        ["run", "--server", "web.toml", "-n", "1", "--", "true"],
        ["bench", "client", "--rounds", "1", "--seconds", "1"],
    ],
    ids=["run", "bench"],
)
def test_without_namespaces_a_server_needs_open_to_all(home, recipe, words):
    need_namespaces(*WITHOUT_NAMESPACES, "true")

    def run(*options):
        command = [*WITHOUT_NAMESPACES, *RAFTDECK, *words]
        at = command.index("--") if "--" in command else len(command)
        command[at:at] = options
        return subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)

    refused = run()
    assert refused.returncode == Exit.UNFIT
    assert "--open-to all" in refused.stderr
    allowed = run("--open-to", "all")
    assert allowed.returncode in (Exit.HELD, Exit.UNKNOWN), allowed.stderr


def test_a_bench_with_servers_runs_in_a_network_of_its_own(home):
    program = """
import json, os, pathlib
from cluster.bench.harness import Bench, Needs, Results, run_bench

class Probe(Bench):
    name, directory = "probe", pathlib.Path.cwd()
    def needs(self):
        return Needs(has_servers=True)
    def measure(self, say):
        print(json.dumps([before, os.readlink("/proc/self/ns/net")]))
        return Results([], [])

before = os.readlink("/proc/self/ns/net")
run_bench(Probe(), print)
"""
    before, during = json.loads(subprocess.check_output([sys.executable, "-c", program], cwd=home))
    assert before != during
