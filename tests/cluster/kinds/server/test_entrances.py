"""A door that has crashed ends its node, so that nobody takes its silence for the server's."""

import asyncio
import socket

from cluster.kinds.server.host.entrances import Entrances
from cluster.kinds.server.host.links import Links
from cluster.kinds.server.layout import PortPair


class BrokenDoor:
    async def serve(self, listener):
        listener.close()
        raise RuntimeError("a bug")


def test_the_crash_of_a_door_is_a_failure_of_the_node(tmp_path):
    async def failure(port):
        entrances = Entrances(Links(tmp_path, 1), lambda: None, awaits_first_call=False)
        entrances.open([PortPair(0, port)], {port: BrokenDoor()})
        entrances.open_doors()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
        return entrances.failure

    with socket.create_server(("127.0.0.1", 0)) as server:
        found = asyncio.run(failure(server.getsockname()[1]))
    assert "the proxy has failed, not the server: RuntimeError('a bug')" in str(found)
