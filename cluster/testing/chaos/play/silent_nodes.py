"""Observes the clients of nodes that cannot report them: dead nodes, and frozen ones.

Only the kernel knows of a refused connection, or of a request that nobody reads. Only Linux tells. Where it does not,
nothing is observed, so a run can become `unknown`, but never `pass`.
"""

import contextlib
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.files.arrivals import SMALL_TALK, open_arrivals, trap_file
from cluster.common.files.endpoints import HOST, Published
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from node.config import EVERYBODY
from node.system.connections import Connection, tcp_connections, unread_connections
from node.system.refused import UNKNOWN_PORT, RefusedConnections

LOOK_S: Final = 0.05
"""The precision of the times of a program's requests."""


def _client_ports(cluster: LocalCluster) -> dict[int, int]:
    """Return the ports that only clients call, with their nodes. A real server's nodes call each other in a network of their own."""
    spec = cluster.spec
    if spec.server and spec.open_to == EVERYBODY and not spec.kind.has_switch:
        return {}  # these nodes share the machine's loopback with their clients
    ports = {
        number: node
        for api in cluster.spec.apis
        for node, number in Published.read(cluster.run_dir, api).ports.items()
    }
    if not cluster.spec.apis:
        with contextlib.suppress(UsageError):  # its recipe names no port
            for node, address in cluster.server_endpoints().items():
                ports[int(address.rpartition(":")[2])] = node
    return ports


def _is_at(connection: Connection, ports: Collection[int]) -> bool:
    """The kernel lists the sockets of the whole machine, and another address can have the same port."""
    return connection.local_port in ports and connection.local_address == socket.inet_aton(HOST)


def frozen_with_requests(cluster: LocalCluster, frame: ClusterFrame) -> set[int]:
    """Return the frozen nodes at whose ports the bytes of a client wait."""
    frozen = {part.node for part in frame.nodes if part.process.state is ProcessState.FROZEN}
    if not frozen:
        return set()
    ports = {number: node for number, node in _client_ports(cluster).items() if node in frozen}
    try:
        return {ports[one.local_port] for one in unread_connections() if _is_at(one, ports)}
    except OSError:
        return set()


class RefusalWatcher:
    """Finds the nodes that refuse a connection of the user's program."""

    def __init__(self, cluster: LocalCluster, on_look: Callable[[set[int]], None]) -> None:
        """`on_look` is called on a thread every `LOOK_S`, with the nodes that have refused meanwhile."""
        self._cluster, self._on_look = cluster, on_look
        self._stopping = threading.Event()
        self._reported: set[int] = set()
        """The ports that the kernel's reports have named. They need no trap."""

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Observe until the end of the block."""
        with contextlib.ExitStack() as stack:
            try:
                refused = stack.enter_context(contextlib.closing(RefusedConnections(HOST)))
            except OSError:
                refused = None
            thread = stack.enter_context(ThreadPoolExecutor(1))
            stack.callback(thread.submit(self._watch, refused).result)
            stack.callback(self._stopping.set)
            yield

    def _watch(self, refused: RefusedConnections | None) -> None:
        if refused is None:
            while not self._stopping.wait(LOOK_S):
                self._on_look(set())
            return
        with open_arrivals(self._cluster.run_dir) as arrivals:
            libraries = _Libraries(self._cluster, arrivals)
            while not self._stopping.is_set():
                libraries.look()
                self._on_look(self._nodes_of(set(refused.ports(LOOK_S)), libraries))
            self._on_look(self._nodes_of(set(refused.remaining_ports()), libraries))

    def _nodes_of(self, refusing: set[int], libraries: _Libraries) -> set[int]:
        if not refusing or libraries.may_reconnect:
            return set()
        ports = _client_ports(self._cluster)
        self._reported |= refusing & ports.keys()
        if UNKNOWN_PORT in refusing and not self._cluster.spec.server:
            self._ask_for_traps(ports)
        return {ports[number] for number in refusing & ports.keys()}

    def _ask_for_traps(self, ports: Collection[int]) -> None:
        """Any process of the machine may have been refused, at any port. So let the next call prove it."""
        listening = {one.local_port for one in tcp_connections("listening")}
        for number in set(ports) - listening - self._reported:
            trap_file(self._cluster.run_dir, number).touch()


class _Libraries:
    """Tells whether the program has a client library that may reconnect while the program sleeps.

    A gateway knows gRPC and Kafka's protocol, whose libraries do that. At a real server, any client may do it that
    keeps its connection open.
    """

    def __init__(self, cluster: LocalCluster, arrivals: memoryview) -> None:
        self._arrivals = arrivals
        self._ports = _client_ports(cluster) if cluster.spec.server else {}
        self._open: set[Connection] = set()
        self._is_kept: dict[int, bool] = {}
        """By port, whether one of the connections that were last seen there had lasted since the look before."""

    @property
    def may_reconnect(self) -> bool:
        """If so, a refused connection proves no request."""
        return bool(self._arrivals[SMALL_TALK]) or any(self._is_kept.values())

    def look(self) -> None:
        """See which connections to a real server are open. Call it every `LOOK_S`."""
        if not self._ports:
            return
        now = {x for x in tcp_connections("established") if _is_at(x, self._ports)}
        kept = {one.local_port for one in now & self._open}
        self._is_kept |= {one.local_port: one.local_port in kept for one in now}
        self._open = now
