"""The gateway: one process that serves etcd's API, on one port for each node that is alive.

    python -P -m cluster.gateways.etcd.gateway RUN_DIR SUPERVISOR_PID

The supervisor starts it, and starts it again if it ends. It keeps no state that matters.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import sys
from pathlib import Path
from typing import Any, Final

import grpc

from cluster.client.api import AsyncClient
from cluster.client.types import ClientConfig
from cluster.gateways.etcd.member import Member
from cluster.gateways.etcd.services import Services
from cluster.gateways.ports import serve
from cluster.local import LocalCluster
from cluster.system.endpoints import HOST
from cluster.view.frames import ClusterFrame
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


class _Server:
    """See `cluster.gateways.ports.Server`."""

    def __init__(self, member: Member, run_dir: Path) -> None:
        self._member = member
        self._services = Services(member, run_dir)
        self._server: Any = None
        self._watching = asyncio.create_task(self._services.watches.run())

    def see(self, frame: ClusterFrame) -> None:
        if self._watching.done():
            self._watching.result()  # a bug must end the gateway, and not leave watches silent
        self._member.see(frame)

    async def start(self, port: int) -> None:
        server = grpc.aio.server(options=SERVER_OPTIONS)
        self._services.add_to(server)
        try:
            server.add_insecure_port(f"{HOST}:{port}")
        except RuntimeError:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE)) from None
        await server.start()
        self._server = server

    async def stop(self) -> None:
        if self._server is not None:
            await self._server.stop(None)
        self._server = None

    def close(self) -> None:
        self._watching.cancel()


async def _main(cluster: LocalCluster) -> None:
    # gRPC hands calls over one by one. With one request in flight, they form larger batches.
    client = AsyncClient(cluster.endpoints(), config=ClientConfig(requests_in_flight=1))
    await serve(
        cluster, "etcd", lambda node, frame: _Server(Member(node, client, frame), cluster.run_dir)
    )


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    raised_limit()
    gc.freeze()
    gc.set_threshold(COLLECT_EVERY)
    asyncio.run(_main(LocalCluster(Path(sys.argv[1]))))
