"""The main loop of a gateway: it follows the frames of the cluster, and opens and closes its ports."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Protocol

from cluster.local import LocalCluster
from cluster.system.endpoints import HOST, Api, Published
from cluster.view.frames import ClusterFrame
from node.console import say


class Server(Protocol):
    """Serves an API in the name of one node."""

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest frame."""

    async def start(self, port: int) -> None:
        """Listen. Raises OSError."""

    async def stop(self) -> None:
        """Stop listening, and break all connections. It may not have started."""

    def close(self) -> None:
        """End, because the node has left the cluster."""


class _Port:
    """The port of one node. It stays bound while the node is dead, so that the kernel gives it to nobody."""

    def __init__(self, node: int, number: int, make: Callable[[], Server]) -> None:
        """Take the port `number`, or any if it is 0. Raises OSError."""
        self._node = node
        self._life: int | None = None
        self._reserved = socket.socket()
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reserved.bind((HOST, number))
        self.number: int = self._reserved.getsockname()[1]
        self._server = make()

    async def follow(self, frame: ClusterFrame) -> None:
        """Listen while the node's process is alive. Every connection ends with that process."""
        self._server.see(frame)
        process = frame.node(self._node).process
        life = process.starts if process.state.alive else None
        if life != self._life:
            await self._server.stop()
            self._life = None
            if life is not None:
                await self._server.start(self.number)
                self._life = life

    async def close(self) -> None:
        """Give the port up."""
        await self._server.stop()
        self._server.close()
        self._reserved.close()


async def serve(
    cluster: LocalCluster, api: Api, server_for: Callable[[int, ClusterFrame], Server]
) -> None:
    """Run a server for each node, for ever."""
    run_dir, first = cluster.run_dir, getattr(cluster.spec, f"{api}_port")
    frames, frame = cluster.stream(), cluster.frame()
    published = Published.read(run_dir, api)  # a gateway before us may have chosen ports
    ports: dict[int, _Port] = {}
    while True:
        nodes, problem = [part.node for part in frame.nodes], ""
        for node in ports.keys() - nodes:
            await ports.pop(node).close()
        for node in nodes:
            number = first + node - 1 if first else published.ports.get(node, 0)
            try:
                if node not in ports:
                    ports[node] = _Port(node, number, partial(server_for, node, frame))
                await ports[node].follow(frame)
            except (OSError, OverflowError) as error:
                problem = problem or f"port {number} for n{node}: {error.args[-1]}"
        now = Published({node: port.number for node, port in ports.items()}, problem)
        if now != published:
            published = now
            published.write(run_dir, api)
            say(f"{api} gateway: {problem or now.ports}")
        newest = await asyncio.to_thread(frames.newest, 1.0)
        frame = newest or frame
