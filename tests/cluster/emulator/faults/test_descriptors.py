"""A cluster whose processes may open 1,024 descriptors, and more connections than that."""

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from cluster.client.types import Range
from cluster.common.files.paths import control_path
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.environment import module_environment
from node.system.channels import channel_path
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

LIMIT = 1_024
WAIT_S = 60.0
UP = "ulimit -n {}; exec '{}' -P -m dashboard.cli.main up -d -n 3 --timeout 60 --segment-bytes 1048576 --fill-step-bytes 65536"


def flood(path: Path, stack: ExitStack) -> int:
    """Connect until that fails; return how often it did not."""
    for number in range(LIMIT + 100):
        stranger = stack.enter_context(socket.socket(socket.AF_UNIX))
        try:
            stranger.connect(str(path))
        except OSError:
            return number
    return LIMIT + 100


def test_too_many_connections_are_refused_and_end_neither_node_nor_supervisor(home: Path) -> None:
    """ZeroMQ aborts a process that has no descriptor left for the next connection."""
    command = UP.format(LIMIT, sys.executable)
    subprocess.run(["sh", "-c", command], env=module_environment(), check=True, timeout=90)
    cluster = LocalCluster.attach()
    try:
        leader = cluster.wait_ready(WAIT_S).leader()
        assert leader is not None
        sockets = (control_path(cluster.run_dir), channel_path(cluster.run_dir, leader, "client"))
        with cluster.client() as client, ExitStack() as strangers:
            client.put(b"k", b"before", WAIT_S)
            for path in sockets:
                assert 10 < flood(path, strangers) < LIMIT
            # New segments need descriptors, too.
            client.put_many([(b"%d" % n, bytes(100_000)) for n in range(50)], WAIT_S)
            assert len(list(client.scan(Range(), WAIT_S))) == 51
            frame = cluster.wait_ready(WAIT_S)  # an election may be under way
            assert [part.process.starts for part in frame.nodes] == [1, 1, 1]
        until(lambda: all(path.exists() for path in sockets), WAIT_S)
        with LocalCluster.attach() as again, again.client() as client:
            result = client.get(b"k", WAIT_S)
            assert result.item is not None
            assert result.item.value == b"before"
    finally:
        cluster.down()
        cluster.close()
