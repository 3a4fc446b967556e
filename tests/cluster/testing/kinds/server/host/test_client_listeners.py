"""A door that has crashed ends its node, so that nobody takes its silence for the server's."""

import asyncio
import socket

from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Door
from cluster.testing.kinds.server.host.client_listeners import Doors
from cluster.testing.kinds.server.layout import PortPair


def test_the_crash_of_a_door_is_a_failure_of_the_node(tmp_path, monkeypatch):
    async def crash(door, listener):
        listener.close()
        raise RuntimeError("a bug")

    async def failure(port):
        doors = Doors(tmp_path, 1, {1: {"client": PortPair(0, port)}}, "")
        doors.bind(Guard(tmp_path, "owner"))
        doors.watch()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        await asyncio.wait(others, return_when=asyncio.FIRST_EXCEPTION)
        return doors.failure

    monkeypatch.setattr(Door, "serve", crash)
    with socket.create_server(("127.0.0.1", 0)) as server:
        found = asyncio.run(failure(server.getsockname()[1]))
    assert "the proxy has failed, not the server: RuntimeError('a bug')" in str(found)
