"""A host on the packet switch: it moves into its node's namespace, and keeps a door on loopback for each named port.

The doors are bound before the move, on the machine and in the clients' namespace. Every caller there is a client.
Its connection goes on inside the node's namespace, so it does not pass the switch. The door books the node's card.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from cluster.faults.client_rules import ClientRule, read_client_rules
from cluster.kinds.server.host.listeners import listening_at
from cluster.kinds.server.host.relay import Relay
from cluster.kinds.server.layout import Layout
from cluster.proxy.door import BACKLOG, Door
from cluster.proxy.faults import PortFaults
from cluster.switch.counts import Counts
from cluster.switch.entry import BOOT, NEW_NET, Ticket, set_namespace
from cluster.system.cards import CLIENT, Cards
from cluster.system.endpoints import HOST
from node.config import NodeConfig
from node.lanes.admin import Verb
from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot
from node.system.connections import tcp_connections

PREDECESSOR_S: Final = 5.0
_LOOK_S: Final = 0.02
_LOOK_S_MAX: Final = 2.0


class Doors:
    """In place of the `Proxy`. For the event loop of the main thread, which must still be the only one at `open`."""

    def __init__(self, config: NodeConfig, layout: Layout, api: str) -> None:
        """`api` is what the server speaks; empty if raftdeck does not know it."""
        self.verbs: dict[str, Verb] = {"rules": self._on_rules, "settled": lambda *_: True}
        self.failure: OSError | None = None
        """The switch has ended, or another program has taken a port. The node must end."""
        self._node, self._run_dir = int(config.node), config.run_dir
        self._ports = layout[self._node].values()
        self._faults = PortFaults(config.run_dir, self._node, api)
        self._faults.verbs["reset"] = self._reset
        self._counts = Counts(config.run_dir)
        self._cards = Cards(config.run_dir)
        self._doors: list[Door] = []
        self._closed: dict[int, list[socket.socket]] = {pair.inner: [] for pair in self._ports}
        """By the server's port: the sockets of the doors that do not listen yet."""
        self._tasks: list[asyncio.Task[None]] = []

    async def open(self) -> None:
        """Take the ports, and enter the namespace. A door refuses until the server listens. Raises OSError."""
        self._bind()
        self._ticket = ticket = Ticket(self._run_dir, self._node, BOOT)
        set_namespace(ticket.clients, NEW_NET)
        self._bind()
        set_namespace(ticket.own, NEW_NET)
        ticket.release()
        asyncio.get_running_loop().add_reader(ticket.lifeline, self._on_switch_ended)
        deadline = time.monotonic() + PREDECESSOR_S
        # A large server that was killed keeps its ports, and its locks, longer than its host.
        while tcp_connections("listening") and time.monotonic() < deadline:
            await asyncio.sleep(_LOOK_S)
        self._on_rules({}, 0)
        self._tasks.append(asyncio.create_task(self._await_server()))

    def _bind(self) -> None:
        for pair in self._ports:
            # asyncio sets TCP_NODELAY only if the protocol is named.
            self._closed[pair.inner].append(listener := socket.socket(proto=socket.IPPROTO_TCP))
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                listener.bind((HOST, pair.outer))
            except OSError as error:
                raise _taken(pair.outer, error) from None

    def report(self, snapshot: NodeSnapshot, now_ns: int) -> NodeSnapshot:
        """Add the node's packets to a status."""
        self._open_doors()  # a server that is reported as ready must be reachable
        for task in self._tasks:
            if task.done():
                task.result()  # the loop would hide a crash
        packets = self._counts.of_node(self._node)
        server = replace(snapshot.server or ServerSnapshot(), packets=packets)
        if self.failure is not None:
            server = replace(server, ready=False, problem=str(self.failure))
        return self._cards.report(replace(snapshot, server=server), now_ns)

    async def _await_server(self) -> None:
        began = time.monotonic()
        while self._closed:  # perhaps for ever: a node need not use all of its ports
            await asyncio.sleep(min(_LOOK_S_MAX, max(_LOOK_S, (time.monotonic() - began) / 100)))
            self._open_doors()

    def _open_doors(self) -> None:
        for port in list(self._closed):
            for listener in self._closed.pop(port) if (host := listening_at(port)) else ():
                try:
                    listener.listen(BACKLOG)
                except OSError as error:  # on Linux, binding alone keeps nobody out
                    self.failure = _taken(listener.getsockname()[1], error)
                    listener.close()
                    continue
                self._doors.append(door := Door(self._faults, partial(Relay, port, host)))
                self._tasks.append(asyncio.create_task(door.serve(listener)))

    def _on_rules(self, args: Mapping[str, Any], now_ns: int) -> dict[str, Any]:
        self._cards.follow()
        self._faults.ways = self._cards.way(CLIENT, self._node), self._cards.way(self._node, CLIENT)
        self._faults.replace(read_client_rules(self._run_dir))
        return {}

    def _reset(self, rule: ClientRule) -> None:
        for passage in [one for door in self._doors for one in door.passages]:
            passage.interrupt([rule])

    def _on_switch_ended(self) -> None:
        asyncio.get_running_loop().remove_reader(self._ticket.lifeline)
        self.failure = OSError("the packet switch has ended, so this node has no network")


def _taken(port: int, error: OSError) -> OSError:
    return OSError(f"port {port}: {error.strerror}; end the program that uses it")
