"""Clusters of a guest that does what the test tells it."""

import contextlib
import os
import sys

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from tests.support.paths import GUEST_NODES

PUPPET = [sys.executable, "-S", str(GUEST_NODES / "puppet.py")]


@contextlib.contextmanager
def running(tmp_path, nodes=1, command=PUPPET, init_timeout_s=60, **settings):
    spec = ClusterSpec(f"guest-{os.getpid()}", tmp_path / "data", nodes, guests=True, **settings)
    program = NodeProgram.of_guest(command, init_timeout_s=init_timeout_s)
    with LocalCluster.launch(spec, program) as cluster:
        cluster.wait_ready(60)
        with cluster.guest_client() as client:
            yield cluster, client


def tell(client, node, dest, times=1, **body):
    client.call(node, {"type": "tell", "dest": dest, "body": body, "times": times}, timeout_s=30)


def look(client, node):
    return client.call(node, {"type": "look"}, timeout_s=30)
