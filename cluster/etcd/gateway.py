"""The gateway: one process that serves etcd's API, on one port for each node that is alive.

    python -P -m cluster.etcd.gateway RUN_DIR SUPERVISOR_PID

The supervisor starts it, and starts it again if it ends. It keeps no state that matters.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import socket
import sys
from pathlib import Path
from typing import Any, Final

import grpc

from cluster.client.api import AsyncClient
from cluster.client.types import ClientConfig
from cluster.etcd.endpoints import HOST, Published
from cluster.etcd.member import Member
from cluster.etcd.services import Services
from cluster.local import LocalCluster
from cluster.view.frames import ClusterFrame
from node.console import say
from node.lanes.admission import raised_limit
from node.lifeline import die_with_parent
from node.limits import VALUE_BYTES_MAX

SERVER_OPTIONS: Final = (
    ("grpc.so_reuseport", 0),  # otherwise two clusters would silently share a port
    ("grpc.max_receive_message_length", 2 * VALUE_BYTES_MAX),
    ("grpc.keepalive_permit_without_calls", 1),  # etcd's clients ping more often than gRPC allows
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.server.max_pending_requests", 1 << 14),  # by default, gRPC cancels the 1,001st call
    ("grpc.server.max_pending_requests_hard_limit", 1 << 14),
)
COLLECT_EVERY: Final = 20_000
"""New objects between two runs of the garbage collector. Each of 1,000 open calls has dozens."""


class _Port:
    """The port of one node. It stays bound while the node is dead, so that the kernel gives it to nobody."""

    def __init__(self, member: Member, number: int, run_dir: Path) -> None:
        """Take the port `number`, or any if it is 0. Raises OSError."""
        self._member = member
        self._services = Services(member, run_dir)
        self._server: Any = None
        self._life: int | None = None
        self._reserved = socket.socket()
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reserved.bind((HOST, number))
        self.number: int = self._reserved.getsockname()[1]
        self._watching = asyncio.create_task(self._services.watches.run())

    async def follow(self, frame: ClusterFrame) -> None:
        """Listen while the node's process is alive. Every connection ends with that process."""
        if self._watching.done():
            self._watching.result()  # a bug must end the gateway, and not leave watches silent
        self._member.see(frame)
        process = frame.node(self._member.node).process
        life = process.starts if process.state.alive else None
        if life == self._life:
            return
        await self._stop()
        if life is not None:
            server = grpc.aio.server(options=SERVER_OPTIONS)
            self._services.add_to(server)
            try:
                server.add_insecure_port(f"{HOST}:{self.number}")
            except RuntimeError:
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE)) from None
            await server.start()
            self._server, self._life = server, life

    async def close(self) -> None:
        """Give the port up."""
        await self._stop()
        self._watching.cancel()
        self._reserved.close()

    async def _stop(self) -> None:
        if self._server is not None:
            await self._server.stop(None)
        self._server = self._life = None


async def serve(cluster: LocalCluster) -> None:
    """Follow the frames of the cluster, for ever."""
    run_dir, first = cluster.run_dir, cluster.spec.etcd_port
    # gRPC hands calls over one by one. With one request in flight, they form larger batches.
    client = AsyncClient(cluster.endpoints(), config=ClientConfig(requests_in_flight=1))
    frames, frame = cluster.stream(), cluster.frame()
    published = Published.read(run_dir)  # a gateway before us may have chosen ports
    ports: dict[int, _Port] = {}
    while True:
        nodes, problem = [part.node for part in frame.nodes], ""
        for node in ports.keys() - nodes:
            await ports.pop(node).close()
        for node in nodes:
            number = first + node - 1 if first else published.ports.get(node, 0)
            try:
                if node not in ports:
                    ports[node] = _Port(Member(node, client, frame), number, run_dir)
                await ports[node].follow(frame)
            except (OSError, OverflowError) as error:
                problem = problem or f"port {number} for n{node}: {error.args[-1]}"
        now = Published({node: port.number for node, port in ports.items()}, problem)
        if now != published:
            published = now
            published.write(run_dir)
            say(f"etcd gateway: {problem or now.ports}")
        newest = await asyncio.to_thread(frames.newest, 1.0)
        frame = newest or frame


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    raised_limit()
    gc.freeze()
    gc.set_threshold(COLLECT_EVERY)
    asyncio.run(serve(LocalCluster(Path(sys.argv[1]))))
