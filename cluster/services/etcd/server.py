"""The server behind one etcd gateway: gRPC and HTTP/1.1, behind one listener (ADR 30)."""

import asyncio
import os
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import grpc
from aetcd.rpc import rpc_pb2

from cluster.common.files.requests import RequestWriter
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Listener
from cluster.services.common.activity import Activity
from cluster.services.common.late_writes import LateWrites
from cluster.services.etcd.auth.guard import create_auth
from cluster.services.etcd.calls import Calls
from cluster.services.etcd.concurrency import Contests
from cluster.services.etcd.faults import apply_faults
from cluster.services.etcd.health import GrpcHealth
from cluster.services.etcd.loopback import Loopback
from cluster.services.etcd.member import Member
from cluster.services.etcd.protos import ELECTION, HEALTH, LOCK
from cluster.services.etcd.services import Services
from cluster.services.etcd.site import Site
from cluster.services.etcd.splice import Switch
from node.limits import VALUE_BYTES_MAX

SERVER_OPTIONS: Final = (
    ("grpc.max_receive_message_length", 2 * VALUE_BYTES_MAX),
    ("grpc.server.max_pending_requests", 1 << 14),  # by default, gRPC cancels the 1,001st call
    ("grpc.server.max_pending_requests_hard_limit", 1 << 14),
    ("grpc.keepalive_permit_without_calls", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),  # --grpc-keepalive-min-time
    ("grpc.http2.max_ping_strikes", 2),
)
"""As in etcd, the third ping that comes too early, or without an open call, gets GOAWAY with "too_many_pings"."""


class EtcdServer:
    """See `cluster.services.common.gateway_process.Server`."""

    def __init__(
        self,
        member: Member,
        run_dir: Path,
        faults: PortFaults,
        spec: ClusterSpec,
        *,
        down_since_ns: int = 0,
    ) -> None:
        self._member = member
        self._services = Services(member, run_dir, strict=spec.strict)
        activity = Activity(run_dir, member.node)
        auth_service, guard = create_auth(member, run_dir, faults, down_since_ns=down_since_ns)
        self._grpc_path = str(run_dir / f"n{member.node}.grpc")  # gRPC replaces a stale socket
        self._grpc: Any = None
        # A node starts with an old or empty state. Like etcd, its gateway is silent until it has caught up.
        self._ready = asyncio.create_task(member.catch_up())
        self._listener = Listener(
            faults,
            Guard(run_dir, spec.open_to),
            lambda: Switch(
                self._grpc_path, self._site.protocol, self._ready, activity.note_small_talk
            ),
        )
        record = RequestWriter(run_dir, member.node)
        self._late = LateWrites(faults)
        self._calls = Calls(
            member,
            strict=spec.strict,
            guard=guard,
            around=apply_faults(self._listener, record, self._late, self._services.watches, member),
            count=activity.request,
        )
        self._services.add_to(self._calls)
        self._calls.add(HEALTH, GrpcHealth())
        self._calls.add(rpc_pb2.DESCRIPTOR.services_by_name["Auth"], auth_service)
        contests = Contests(Loopback(self._services, member, guard))
        self._calls.add(LOCK, contests)
        self._calls.add(ELECTION, contests)
        self._site: Site = Site(self._calls, Loopback(self._services, member), member.node, run_dir)
        self._watching = asyncio.create_task(self._services.watches.run())

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest frame."""
        for task in (self._ready, self._watching):
            if task.done():
                task.result()  # a bug must end the gateway, and not leave it or its watches silent
        self._member.see(frame)

    async def start(self, port: int) -> None:
        """Listen. Raises OSError."""
        self._grpc = grpc.aio.server(options=SERVER_OPTIONS)
        self._calls.add_to(self._grpc)
        self._grpc.add_insecure_port(f"unix:{quote(os.fsencode(self._grpc_path))}")
        await self._grpc.start()
        await self._listener.open(port)

    async def drain(self) -> None:
        """Wait for the late writes that are due, and until the watches have got the events of all writes so far."""
        await self._late.wait()
        await self._services.watches.drain()
