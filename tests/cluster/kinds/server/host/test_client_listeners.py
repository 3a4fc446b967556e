"""A listener that has crashed ends its node, so that nobody takes its silence for the server's."""

import asyncio
import socket

from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Listener
from cluster.kinds.server.host.client_listeners import ClientListeners
from cluster.kinds.server.layout import PortPair


def test_the_crash_of_a_listener_is_a_failure_of_the_node(tmp_path, monkeypatch):
    async def crash(_, listener):
        listener.close()
        raise RuntimeError("a bug")

    async def failure(port):
        listeners = ClientListeners(tmp_path, 1, {1: {"client": PortPair(0, port)}}, "")
        listeners.bind(Guard(tmp_path, "owner"))
        listeners.watch()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        await asyncio.wait(others, return_when=asyncio.FIRST_EXCEPTION)
        return listeners.failure

    monkeypatch.setattr(Listener, "serve", crash)
    with socket.create_server(("127.0.0.1", 0)) as server:
        found = asyncio.run(failure(server.getsockname()[1]))
    assert "the proxy has failed, not the server: RuntimeError('a bug')" in str(found)
