"""To a server, the switch looks like a LAN: it can broadcast, and its nodes have names."""

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.external.switch.entry import CLIENTS, HOSTS_FILE, command_inside
from cluster.external.switch.names import NAMED_FILE, write_hosts
from tests.support.packets import needs_packets
from tests.support.servers import servers

LOOK = """
import psutil, socket
own = dict((x.family, x) for x in psutil.net_if_addrs()["eth0"])
flags = psutil.net_if_stats()["eth0"].flags.split(",")
print("broadcast" in flags, "pointopoint" in flags, own[socket.AF_INET].broadcast)
print(own[psutil.AF_LINK].address, socket.gethostname(), *map(socket.gethostbyname, ("n1", "n2")))
print(socket.gethostbyaddr("10.77.0.1")[0], socket.gethostbyname("localhost"))
"""


def seen(mac, name):
    return (
        f"True False 10.77.0.255\n02:00:0a:4d:00:{mac} {name} 10.77.0.1 10.77.0.2\nn1 127.0.0.1\n"
    )


@needs_packets
@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("_", ["as is", pytest.param("user", marks=pytest.mark.unprivileged)])
def test_servers_and_commands_see_a_lan_with_names_and_the_machine_does_not(home, _):
    machine = socket.gethostname(), Path("/etc/hosts").read_bytes()
    look = [sys.executable, "-c", LOOK]
    server = json.dumps(["sh", "-c", '"$@" > new; mv new seen; exec sleep 600', "sh", *look])
    recipe = home / "lan.toml"
    recipe.write_text(
        f'network = "packets"\nready.command = "test -e seen"\n[[run]]\ncommand = {server}\n'
    )
    with servers(home, recipe, nodes=2) as cluster:
        assert (cluster.spec.node_dir(2) / "files" / "seen").read_text() == seen("02", "n2")
        for node, expected in ((1, seen("01", "n1")), (CLIENTS, seen("64", machine[0]))):
            command = command_inside(cluster.run_dir, node, look)
            assert subprocess.check_output(command, text=True) == expected
        assert (socket.gethostname(), Path("/etc/hosts").read_bytes()) == machine
        spec = cluster.spec
    (spec.data_dir / NAMED_FILE).unlink()  # as 3d4768fd has stored it
    (spec.node_dir(2) / "files" / "seen").unlink()
    with servers(home, recipe, nodes=2):
        assert (spec.node_dir(2) / "files" / "seen").read_text() == seen("02", machine[0])


def test_a_node_hides_the_machines_entry_of_the_same_name(tmp_path):
    (machine := tmp_path / "hosts").write_bytes(b"# \xff\n::1\tlocalhost N1 # own\n192.0.2.1 n1\n")
    (tmp_path / NAMED_FILE).touch()
    write_hosts(tmp_path, tmp_path, [1], machine)
    assert (tmp_path / HOSTS_FILE).read_text() == "10.77.0.1 n1\n::1 localhost\n"
