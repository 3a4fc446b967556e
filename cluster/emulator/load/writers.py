"""The connections through which the cluster's own load reaches raftdeck's nodes.

A usual client joins all waiting writes into one request. Its writers then move in step, and the log's group commit
has nothing left to do. So here each write is its own request, unless the knob `client_batching` is on.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from cluster.client.api import Client
from cluster.client.types import ClientConfig, ReadMode
from cluster.emulator.load.reads import PATIENT
from cluster.emulator.load.regions import region_of
from node.limits import PEER_HIGH_WATER_MARK

REQUESTS_MAX: Final = PEER_HIGH_WATER_MARK // 2
"""In flight on one connection. One sync may answer them all, and a node's socket always has room for so many replies."""
CONNECTIONS_MAX: Final = 8
"""For the writes of one region. Each has a thread. Beyond 1,024 requests in flight, writes wait in the clients."""
ONE_BY_ONE: Final = ClientConfig(request_operations=1, requests_in_flight=REQUESTS_MAX)

Connect = Callable[[str, ClientConfig], Client]
"""Opens a client in a region. Empty: in the cluster's client region."""


class Placement(NamedTuple):
    """Where the writers are, and whether those of one region share requests."""

    regions: tuple[str, ...] = ()
    client_batching: bool = False


@dataclass(slots=True)
class _Connection:
    client: Client
    pending: set[Any] = field(default_factory=set)


class Writers:
    """A client for `Load`. It opens connections as they are needed. Thread-safe."""

    def __init__(self, connect: Connect, placement: Placement) -> None:
        self._connect, self.placement = connect, placement
        self._lock = threading.Lock()
        self._writing: dict[str, list[_Connection]] = {x: [] for x in placement.regions or ("",)}
        self._reading: dict[tuple[str, bool], Client] = {}

    def put_nowait(self, key: bytes, value: bytes, timeout: float, /) -> Any:
        """See `Writable`."""
        with self._lock:
            connection = self._with_room(region_of(key, self.placement.regions))
        future = connection.client.put_nowait(key, value, timeout)
        if not self.placement.client_batching:
            connection.pending.add(future)
            future.add_done_callback(connection.pending.discard)
        return future

    def get_nowait(self, key: bytes, timeout: float, /, *, mode: ReadMode) -> Any:
        """Start a read. The reads of a region share requests."""
        place = region, needs_leader = region_of(key, self.placement.regions), mode.needs_leader
        with self._lock:
            if place not in self._reading:
                config = ClientConfig() if needs_leader else PATIENT
                self._reading[place] = self._connect(region, config)
        return self._reading[place].get_nowait(key, timeout, mode=mode)

    def close(self) -> None:
        """Disconnect, and fail what is pending."""
        with self._lock:
            clients = [x.client for own in self._writing.values() for x in own]
            clients += self._reading.values()
        for client in clients:
            client.close()

    def _with_room(self, region: str) -> _Connection:
        connections, batches = self._writing[region], self.placement.client_batching
        for connection in connections:
            if batches or len(connection.pending) < REQUESTS_MAX:
                return connection
        if len(connections) < CONNECTIONS_MAX:
            client = self._connect(region, ClientConfig() if batches else ONE_BY_ONE)
            connections.append(_Connection(client))
        return min(connections, key=lambda x: len(x.pending))
