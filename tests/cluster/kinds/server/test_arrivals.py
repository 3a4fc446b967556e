"""The switch and the listeners record which node got bytes from a client."""

import socket
import sys
from pathlib import Path

import pytest

from cluster.common.files.arrivals import PAUSED_FILE, open_arrivals
from cluster.external.switch.entry import CLIENTS
from tests.support.packets import inside, needs_packets
from tests.support.servers import ask, servers, toy_recipe
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
SWITCHBOARD = Path(__file__).with_name("host") / "switchboard.py"


def heard(cluster):
    return [node for node, at_ns in enumerate(open_arrivals(cluster.run_dir)) if at_ns]


@needs_packets
def test_on_packets_the_bytes_of_a_client_count_but_not_its_handshake_or_a_peer(home):
    recipe = toy_recipe(home, "ports =", 'network = "packets"\nports =')
    with servers(home, recipe) as cluster, inside(cluster) as net:
        cluster.client.delay("n2", by="1ms", seconds=600)
        net.pair(CLIENTS, 3)
        for caller, node, expected in ((1, 3, []), (CLIENTS, 1, [1]), (CLIENTS, 2, [1, 2])):
            link, accepted = net.pair(caller, node)
            link.send(b".")
            assert (accepted.recv(1), heard(cluster)) == (b".", expected)
        ask(cluster.server_endpoints()[3], "role")
        assert heard(cluster) == [1, 2, 3]


def test_during_a_pause_the_proxy_counts_a_client_but_not_the_node_that_forwards_for_it(home):
    recipe = home / "switchboard.toml"
    command = [sys.executable, "-IS", str(SWITCHBOARD), "{listen.client}"]
    recipe.write_text(f'ports = ["client"]\n[[run]]\ncommand = {command}\n')
    with servers(home, recipe) as cluster:
        ports = {n: int(x.rpartition(":")[2]) for n, x in cluster.server_endpoints().items()}
        cluster.node.pause("n3")
        until((cluster.run_dir / PAUSED_FILE).exists)
        with socket.create_connection(("127.0.0.1", ports[1]), 60) as link:
            link.sendall(b"via %d\necho a\n." % ports[2])
            assert (link.recv(1), heard(cluster)) == (b".", [1])
        with socket.create_connection(("127.0.0.1", ports[3]), 60) as link:
            link.sendall(b"echo a\n.")
            cluster.node.resume("n3")
            assert link.recv(1) == b"."
            until(lambda: heard(cluster) == [1, 3])
