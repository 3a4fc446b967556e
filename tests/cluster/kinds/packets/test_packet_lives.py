"""Servers on the packet switch are started, killed and cut from their power, and the switch may die too."""

import errno
import json
import os
import socket

import psutil
import pytest

from cluster.common.exits import UsageError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.entry import address_of
from cluster.kinds.server.layout import addresses_of
from tests.support.packets import inside, needs_packets
from tests.support.servers import ask, servers, toy_recipe
from tests.support.waiting import has_ended, until

pytestmark = [pytest.mark.process, needs_packets]
PORTS = 'ports = ["client", "other"]'
ON_PACKETS = 'network = "packets"\nports = { client = 80, other = 81 }'
SERVER = address_of(1), 80


def switch_of(cluster):
    children = psutil.Process(cluster.supervisor_pid).children()
    return next(
        (x for x in children if not has_ended(x) and "cluster.external.switch" in x.cmdline()), None
    )


def connected(net):
    link = net.socket(2)
    link.connect(SERVER)
    return link


@pytest.mark.long(1)
def test_no_run_directory_stays_behind(home):
    more = '[[start]]\nwhen = "bootstrap"\nargs = "--again"'
    with servers(home, toy_recipe(home, PORTS, ON_PACKETS, more), nodes=1) as cluster:
        run_dir = cluster.run_dir
    assert not run_dir.exists(), os.listdir(run_dir)


@pytest.mark.long(3)
def test_a_kill_resets_and_refuses_but_a_power_cut_is_silent_until_the_node_boots(home):
    recipe = toy_recipe(home, PORTS, ON_PACKETS)
    with servers(home, recipe, nodes=2, power_loss=True) as cluster, inside(cluster) as net:
        link = connected(net)
        assert ask(cluster.server_endpoints()[1], "role") == "boss"  # so it has accepted the first
        cluster.node.kill("n1")
        assert link.recv(1) == b""
        until(lambda: net.socket(2).connect_ex(SERVER) == errno.ECONNREFUSED)
        cluster.node.start("n1")

        link, listener = connected(net), cluster.server_endpoints()[1]
        assert [ask(listener, "sync kept"), ask(listener, "write lost")] == ["ok", "ok"]
        cluster.disk.powercut("n1")
        caller = net.socket(2)
        caller.settimeout(0.2)
        with pytest.raises(TimeoutError):
            caller.connect(SERVER)
        cluster.node.start("n1")
        link.setblocking(False)
        with pytest.raises(BlockingIOError):  # it still believes in the connection
            link.recv(1)
        link.settimeout(60)
        link.send(b"role\n")
        with pytest.raises(ConnectionResetError):
            link.recv(1)
        assert ask(listener, "role") == "boss"


@pytest.mark.long(10)
def test_a_data_directory_keeps_its_network(home):
    def launched(data, network):
        program = NodeProgram.of_server(toy_recipe(home), network=network)
        return LocalCluster.launch(ClusterSpec("real", home / data, 1), program)

    for network in ("packets", None):
        with launched("on", network) as cluster:
            cluster.wait_ready(90)
            assert addresses_of(cluster.spec, "", inside=True)[1].startswith("10.77.0.1:")
            assert ask(cluster.server_endpoints()[1], "role") == "boss"
    with pytest.raises(UsageError, match="continue with --network packets"):
        launched("on", "proxy")
    launched("off", None).close()
    assert "packets" not in (home / "off" / "CLUSTER.json").read_text()
    with pytest.raises(UsageError, match="continue with --network proxy"):
        launched("off", "packets")


@pytest.mark.long(10)
def test_parts_find_each_other_and_a_listener_reaches_a_server_on_its_own_loopback(home):
    local = toy_recipe(home, "{host}", "127.0.0.1", more="overlap_s = 1\n")
    system = home / "system.toml"
    system.write_text(f"""
        network = "packets"
        [parts.store]
        recipe = "{local.name}"
        nodes = 1
        args = ["ids"]
        [parts.app]
        nodes = 2
        after = "store"
        [[parts.app.run]]
        command = ["sh", "-c", "echo $(id -u) {{host}} {{first.host}} {{parts.store.client}} > said; exec sleep 600"]
    """)
    with servers(home, system) as cluster:
        assert json.loads(ask(cluster.server_endpoints("store")[1], "words")) == ["ids"]
        said = cluster.spec.node_dir(3) / "files" / "said"
        store = addresses_of(cluster.spec, "store", inside=True)[1]
        words = until(lambda: said.exists() and said.read_text().split())
        assert words == [str(os.getuid()), "10.77.0.3", "10.77.0.2", store]
        with pytest.raises(UsageError, match="the part app names no port"):
            cluster.server_endpoints()


@pytest.mark.long(3)
def test_the_nodes_end_with_the_switch_and_everything_with_the_supervisor(home):
    with servers(home, toy_recipe(home, PORTS, ON_PACKETS), nodes=2) as cluster:
        switch_of(cluster).kill()
        frame = cluster.wait_for(
            lambda frame: all(x.process.state is ProcessState.CRASHED for x in frame.nodes), 60
        )
        assert "the packet switch has ended" in frame.node(1).process.last_log[-1]
        assert "switch ended" in [event.kind for event in cluster.events()]
        cluster.node.start("all")
        with inside(cluster) as net:
            link = connected(net)
            link.send(b"role\n")
            assert link.recv(9, socket.MSG_WAITALL) == b"boss"
        supervisor = psutil.Process(cluster.supervisor_pid)
        family = supervisor.children(recursive=True)
        switch_of(cluster).suspend()
        supervisor.kill()
        until(lambda: all(map(has_ended, family)))
