"""The owners of sockets, from netlink and from psutil."""

import os
import socket

import pytest

from node.system.connections import socket_owners


@pytest.mark.parametrize("has_netlink", [True, False])
def test_a_socket_belongs_to_its_process_until_it_is_closed(monkeypatch, has_netlink):
    if not has_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK", raising=False)
    pid = os.getpid()
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)) as link:
            caller = "TCP", link.getsockname()[1], port
            own, others = socket_owners([pid], "TCP"), socket_owners([], "TCP")
        assert own.pids[caller] == own.pids["TCP", port, 0] == pid
        assert others.pids.get(caller) == (0 if others.has_others else None)
        assert caller not in socket_owners([pid], "TCP").pids
