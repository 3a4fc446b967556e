"""The process of a gateway.

    python -P -m cluster.services.API.gateway RUN_DIR SUPERVISOR_PID NODE DOWN_SINCE_NS

A forker loads the imports of that module beforehand. So they must not create a thread, a ZeroMQ context or an
object of gRPC.

A gateway serves one node. It has no clean end: the supervisor kills it when its node ends, and stops it while its node
is frozen (`cluster.emulator.supervisor.children.gateways`).
"""

import asyncio
import contextlib
import gc
import os
import socket
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NoReturn, Protocol

from cluster.client.connections import Endpoints
from cluster.common.files.endpoints import Api
from cluster.common.files.nics import Way
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.children.gateway_channel import Lines, Order, Receipt, line_of
from cluster.external.proxy.faults import PortFaults
from node.raft.types import NodeId
from node.system import cluster_time
from node.system.machine import raise_descriptor_limit
from node.system.orphans import die_with_parent
from node.wire.client import ON_NODE

TICK_S: Final = 0.5
"""Without news, a server gets its last frame again after this time, with the present `unix_ms`."""
_KAFKA_TICK_S: Final = 5.0
"""A broker does not read that time. It only gives up what it began to coordinate while the coordinator changed."""
_DRAIN_S: Final = 8.0
"""Less than the supervisor waits for a receipt."""


@dataclass(slots=True)
class GatewayProcess:
    """What a server gets from its process."""

    node: int
    run_dir: Path
    spec: ClusterSpec
    endpoints: Endpoints
    """For its clients. They reach the other nodes only through `node`."""
    faults: PortFaults
    frame: ClusterFrame
    """The last one with news: of processes, leaders, voters, health, timers or hardware. Its counters may be old."""
    numbers: dict[int, int]
    """The port of each node, also of a dead one."""
    down_since_ns: int = 0
    """The Unix time at which this gateway's last process ended; 0 if this is the first since `up`."""


class Server(Protocol):
    """Serves an API in the name of one node."""

    def see(self, frame: ClusterFrame) -> None:
        """Take `GatewayProcess.frame`. An exception ends the process."""

    async def start(self, port: int) -> None:
        """Listen. Raises OSError."""

    async def drain(self) -> None:
        """Wait for the work that no client waits for, such as requests without a reply, and events of watches."""


def serve(api: Api, server_for: Callable[[GatewayProcess], Server]) -> NoReturn:
    """Run as a gateway."""
    node, link = int(sys.argv[3]), _Link(socket.socket(fileno=0))
    try:
        if die_with_parent(int(sys.argv[2])):
            raise_descriptor_limit()
            gc.freeze()
            asyncio.new_event_loop().run_until_complete(link.run(api, node, server_for))
    except Exception:
        print(f"the {api} gateway of n{node} has crashed:", file=sys.stderr)  # noqa: T201
        traceback.print_exc()
    finally:
        os._exit(1)


class _Link:
    """The gateway's end of `cluster.emulator.supervisor.children.gateway_channel`."""

    _port: GatewayProcess
    _server: Server

    def __init__(self, channel: socket.socket) -> None:
        self._channel, self._orders = channel, Lines(Order)
        self._drains: set[asyncio.Task[None]] = set()

    async def run(
        self, api: Api, node: int, server_for: Callable[[GatewayProcess], Server]
    ) -> None:
        while not (orders := self._read()):
            pass
        first = orders[0]
        assert first.view is not None
        with LocalCluster(run_dir := Path(sys.argv[1])) as cluster:
            spec, endpoints = (
                cluster.spec,
                replace(cluster.endpoints(), via=NodeId(node), region=ON_NODE),
            )
        faults, view = PortFaults(run_dir, node, api), first.view
        self._port = GatewayProcess(
            node, run_dir, spec, endpoints, faults, view.frame, view.numbers
        )
        self._port.down_since_ns = int(sys.argv[4])
        self._server = server_for(self._port)
        self._apply(first)
        try:
            await self._server.start(view.numbers[node])
        except OSError as error:
            self._confirm(os.strerror(error.errno) if error.errno else str(error))
            return
        self._confirm()
        self._obey(orders[1:])
        loop = asyncio.get_running_loop()
        crash: asyncio.Future[None] = loop.create_future()
        # A plain callback, so that after a thaw it runs before the tasks of the clients' requests.
        loop.add_reader(self._channel, self._on_readable, crash)
        while not crash.done():
            await asyncio.wait([crash], timeout=_KAFKA_TICK_S if api == "kafka" else TICK_S)
            self._see(self._port.frame)
        crash.result()

    def _read(self) -> list[Order]:
        with contextlib.suppress(ConnectionError):
            if received := self._channel.recv(1 << 20):
                return self._orders.feed(received)
        os._exit(0)

    def _on_readable(self, crash: asyncio.Future[None]) -> None:
        try:
            self._obey(self._read())
        except Exception as error:  # the loop would only log it
            crash.set_exception(error)

    def _obey(self, orders: list[Order]) -> None:
        for order in orders:
            self._apply(order)
            if order.drains:
                task = asyncio.create_task(self._drain())
                self._drains.add(task)
                task.add_done_callback(self._drains.discard)
            else:
                self._confirm()

    async def _drain(self) -> None:
        with contextlib.suppress(TimeoutError):  # a client never rests, or the node has no quorum
            await asyncio.wait_for(self._server.drain(), _DRAIN_S)
        self._confirm()

    def _apply(self, order: Order) -> None:
        if order.rules != self._port.faults.rules:
            self._port.faults.replace(order.rules)
        if order.view is not None:
            self._see(self._port.frame)  # it was true until now
            self._port.numbers = order.view.numbers
            self._see(order.view.frame)
            self._follow_distance(order.view.frame)

    def _follow_distance(self, frame: ClusterFrame) -> None:
        """A client pays its distance at the listener, however many requests the gateway then sends to its node."""
        distance_ns, faults = frame.hardware.client_one_way_ns(self._port.node), self._port.faults
        way = Way(distance_ns) if distance_ns else None
        if faults.ways != (way, way):
            faults.ways = way, way
            faults.replace(faults.rules)

    def _see(self, frame: ClusterFrame) -> None:
        self._port.frame = replace(frame, unix_ms=cluster_time.unix_ms())
        self._server.see(self._port.frame)

    def _confirm(self, problem: str = "") -> None:
        with contextlib.suppress(ConnectionError):  # `_read` exits
            self._channel.sendall(line_of(Receipt(problem)))
