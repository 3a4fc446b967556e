"""The two kinds of process that serve an API: its gateway, and the ports that the gateway forks.

The gateway only loads the code, which takes most of a second, so that a port starts within milliseconds. It must
never create a thread, a ZeroMQ context or an object of gRPC, because those do not survive a fork.

A port serves one node. It has no clean end: the supervisor kills it when its node ends, and stops it while its node
is frozen (`cluster.supervisor.children.ports`).
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NoReturn, Protocol

from cluster.client.connections import Endpoints
from cluster.gateways.faults import PortFaults
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from cluster.supervisor.children.port_channel import Lines, Order, Receipt, line_of
from cluster.system.endpoints import Api
from cluster.system.pidfd import pidfd_open
from cluster.view.frames import ClusterFrame
from node.lanes.admission import raised_limit
from node.lifeline import die_with_parent
from node.raft.types import NodeId

TICK_S: Final = 0.5
"""Without news, a server gets its last frame again after this time, with the present `unix_ms`."""


@dataclass(slots=True)
class Port:
    """What a server gets from its process."""

    node: int
    run_dir: Path
    spec: ClusterSpec
    endpoints: Endpoints
    """For its clients. They reach the other nodes only through `node`."""
    faults: PortFaults
    frame: ClusterFrame
    """The last one with news: of processes, leaders, voters or health. Its counters may be old."""
    numbers: dict[int, int]
    """The port of each node, also of a dead one."""


class Server(Protocol):
    """Serves an API in the name of one node."""

    def see(self, frame: ClusterFrame) -> None:
        """Take `Port.frame`. An exception ends the process."""

    async def start(self, port: int) -> None:
        """Listen. Raises OSError."""


def serve(api: Api, server_for: Callable[[Port], Server]) -> None:
    """Run as the gateway: fork a port for each request on standard input, until its end."""
    if not die_with_parent(int(sys.argv[2])):
        return
    raised_limit()
    gc.freeze()  # otherwise a collection would copy the pages that the ports share
    gc.enable()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the ports
    requests, gateway = socket.socket(fileno=0), os.getpid()
    while (request := socket.recv_fds(requests, 16, 1))[0]:
        with socket.socket(fileno=request[1][0]) as channel:
            if os.fork() == 0:
                _be_port(gateway, channel, api, int(request[0]), server_for)
    with contextlib.suppress(ChildProcessError):  # it is raised when the last child has ended
        os.wait()
    os._exit(0)  # unloading the modules would only delay `raftdeck down`


def _be_port(
    gateway: int, channel: socket.socket, api: Api, node: int, server_for: Callable[[Port], Server]
) -> NoReturn:
    try:
        if die_with_parent(gateway):
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            with contextlib.suppress(OSError):
                Path("/proc/self/comm").write_text(f"{api}-n{node}")  # for `top`
            asyncio.new_event_loop().run_until_complete(_Link(channel).run(api, node, server_for))
    except Exception:
        print(f"the {api} port of n{node} has crashed:", file=sys.stderr)  # noqa: T201
        traceback.print_exc()
    finally:
        os._exit(1)


class _Link:
    """The port's end of `cluster.supervisor.children.port_channel`."""

    _port: Port
    _server: Server

    def __init__(self, channel: socket.socket) -> None:
        self._channel, self._orders = channel, Lines(Order)

    async def run(self, api: Api, node: int, server_for: Callable[[Port], Server]) -> None:
        with contextlib.suppress(ConnectionError):  # its node has ended already; `_read` exits
            socket.send_fds(self._channel, [b"%d\n" % os.getpid()], [pidfd_open(os.getpid())])
        while not (orders := self._read()):
            pass
        first = orders[0]
        assert first.view is not None
        with LocalCluster(run_dir := Path(sys.argv[1])) as cluster:
            spec, endpoints = cluster.spec, cluster.endpoints().through(NodeId(node))
        faults, view = PortFaults(run_dir, node, api), first.view
        self._port = Port(node, run_dir, spec, endpoints, faults, view.frame, view.numbers)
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
            await asyncio.wait([crash], timeout=TICK_S)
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
            self._confirm()

    def _apply(self, order: Order) -> None:
        if order.rules != self._port.faults.rules:
            self._port.faults.replace(order.rules)
        if order.view is not None:
            self._see(self._port.frame)  # it was true until now
            self._port.numbers = order.view.numbers
            self._see(order.view.frame)

    def _see(self, frame: ClusterFrame) -> None:
        self._port.frame = replace(frame, unix_ms=time.time_ns() // 1_000_000)
        self._server.see(self._port.frame)

    def _confirm(self, problem: str = "") -> None:
        with contextlib.suppress(ConnectionError):  # `_read` exits
            self._channel.sendall(line_of(Receipt(problem)))
