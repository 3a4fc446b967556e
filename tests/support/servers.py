"""A recipe for `toy_server.py`, and clusters of real servers."""

import socket
import sys
from contextlib import contextmanager
from pathlib import Path

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.support import refusal

TOY = Path(__file__).with_name("toy_server.py")
RECIPE = f"""
program = "{sys.executable}"
install = "ask a friend"
ports = ["client", "other"]

[[file]]
path = "role"
text = "boss"
on = "first"
keep = true

[[file]]
path = "role"
text = "worker"
on = "others"
keep = true

[[run]]
command = "{{program}} -IS '{TOY}' {{host}} {{listen.client}} {{args}}"

[role]
send = "role\\n"
leader = "boss"
"""


def toy_recipe(directory, old="", new="", more=""):
    """Write the recipe with one replacement and further tables, and return its path."""
    assert old in RECIPE
    path = directory / "toy.toml"
    path.write_text(RECIPE.replace(old, new, 1) + more)
    return path


@contextmanager
def servers(home, server, *args, nodes=3, **settings):
    """Yield a cluster that is ready."""
    if refusal():  # this machine has no namespaces
        settings["open_to"] = "all"
    spec = ClusterSpec("real", home / "data", nodes, etcd_port=0, kafka_port=0, **settings)
    with LocalCluster.launch(spec, NodeProgram.of_server(server, args)) as cluster:
        cluster.wait_ready(90)
        yield cluster


def ask(address, line):
    """Return the toy's answer."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 30) as link, link.makefile() as answer:
        link.sendall(f"{line}\n".encode())
        return answer.read()
