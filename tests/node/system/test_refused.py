"""What the kernel tells about the callers of a port that refuses them, or that does not read."""

import contextlib
import socket

import pytest

from node.system.connections import unread_connections
from node.system.refused import UNKNOWN_PORT, RefusedConnections

pytestmark = pytest.mark.linux
HOST = "127.0.0.1"


@pytest.mark.parametrize("timeout_s", [30, None])
def test_a_refused_connection_is_reported_and_an_accepted_one_is_not(timeout_s):
    with (
        contextlib.closing(RefusedConnections(HOST)) as refused,
        socket.create_server((HOST, 0)) as running,
        socket.socket() as dead,
    ):
        dead.bind((HOST, 0))
        socket.create_connection(running.getsockname()).close()
        running.accept()[0].close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(dead.getsockname(), timeout_s)

        ports = set(refused.remaining_ports())
        assert running.getsockname()[1] not in ports
        assert (dead.getsockname()[1] if timeout_s else UNKNOWN_PORT) in ports


@pytest.mark.parametrize("sent", [b"", b"x"])
def test_only_bytes_are_unread_and_not_the_end_of_a_connection(sent):
    with socket.create_server((HOST, 0)) as frozen:
        with socket.create_connection(frozen.getsockname()) as link:
            link.sendall(sent)
        ports = [one.local_port for one in unread_connections()]
        assert ports.count(frozen.getsockname()[1]) == len(sent)
