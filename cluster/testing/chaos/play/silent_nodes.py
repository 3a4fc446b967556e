"""Observes the clients of nodes that cannot report them: dead nodes, and frozen ones.

Only the kernel knows of a refused connection, or of a request that nobody reads. Only Linux tells. Where it does not,
nothing is observed, so a run can become `unknown`, but never `pass`.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.files.arrivals import trap_file
from cluster.common.files.endpoints import HOST, Published
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from node.config import EVERYBODY
from node.system.connections import tcp_connections, unread_connections
from node.system.refused import UNKNOWN_PORT, RefusedConnections

LOOK_S: Final = 0.05
"""The precision of the times of a program's requests."""


class _Port(NamedTuple):
    node: int
    api: str
    """Empty for a server that has neither etcd's nor Kafka's."""


def _client_ports(cluster: LocalCluster) -> dict[int, _Port]:
    """Return the ports that only clients call. A real server's nodes call each other in a network of their own."""
    spec = cluster.spec
    if spec.server and spec.open_to == EVERYBODY and not spec.kind.has_switch:
        return {}  # these nodes share the machine's loopback with their clients
    ports = {
        number: _Port(node, api)
        for api in cluster.spec.apis
        for node, number in Published.read(cluster.run_dir, api).ports.items()
    }
    if not cluster.spec.apis:
        with contextlib.suppress(UsageError):  # its recipe names no port
            for node, address in cluster.server_endpoints().items():
                ports[int(address.rpartition(":")[2])] = _Port(node, "")
    return ports


def frozen_with_requests(cluster: LocalCluster, frame: ClusterFrame) -> set[int]:
    """Return the frozen nodes at whose ports the bytes of a client wait."""
    frozen = {part.node for part in frame.nodes if part.process.state is ProcessState.FROZEN}
    if not frozen:
        return set()
    ports = {number: x.node for number, x in _client_ports(cluster).items() if x.node in frozen}
    try:
        return {ports[one.local_port] for one in unread_connections() if one.local_port in ports}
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
        while not self._stopping.is_set():
            self._on_look(self._nodes_of(refused.ports(LOOK_S)))
        self._on_look(self._nodes_of(refused.remaining_ports()))

    def _nodes_of(self, refusing: Iterable[int]) -> set[int]:
        if not (numbers := set(refusing)):
            return set()
        ports = _client_ports(self._cluster)
        self._reported |= numbers & ports.keys()
        if UNKNOWN_PORT in numbers and not self._cluster.spec.server:
            self._ask_for_traps(ports)
        return {ports[x].node for x in numbers & ports.keys() if self._is_request(ports[x], ports)}

    def _ask_for_traps(self, ports: dict[int, _Port]) -> None:
        """Any process of the machine may have been refused, at any port. So let the next call prove it."""
        listening = {one.local_port for one in tcp_connections("listening")}
        for number in ports.keys() - listening - self._reported:
            if self._is_request(ports[number], ports):
                trap_file(self._cluster.run_dir, number).touch()

    def _is_request(self, port: _Port, ports: dict[int, _Port]) -> bool:
        """Tell whether a refused connection shows that the program needed this node."""
        if port.api == "etcd":
            # gRPC reconnects to a lost member while its program sleeps. A client with a connection to another
            # member sends its requests there, where they are seen.
            others = {x for x, one in ports.items() if one.api == "etcd" and one.node != port.node}
            return others.isdisjoint(x.local_port for x in tcp_connections("established"))
        return True
