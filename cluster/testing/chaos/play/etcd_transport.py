"""Carries the requests of `workloads.requests` to etcd's gateway of any product."""

from collections.abc import Sequence
from typing import Any, Final, override

from cluster.client import api
from cluster.client.etcd import KEPT_S, TIMEOUT_S, Connections, Gateway
from cluster.client.types import Range
from cluster.common.names import NUMBERED
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.etcd_watches import call_watched
from cluster.testing.chaos.workloads.base import Client, Workload
from cluster.testing.chaos.workloads.requests import Batch, Get, Put
from node.kv import model
from wal.common.system import clock

FINAL_TIMEOUT_S: Final = 10.0
"""A read of all keys or events can have tens of megabytes. With the usual timeout, no retry could succeed."""


def call_store(store: api.Client | Gateway, request: object) -> object:
    """Send one of the requests that every key-value store has."""
    match request:
        case Get(key):
            return store.get(key)
        case Range():
            return store.range(request)
        case Put(key, value):
            return store.put(key, value)
        case Batch(operations):
            return store.batch(operations)
        case model.Txn() | model.Compact() | model.ReadEvents() if isinstance(store, Gateway):
            return call_watched(store, request)
    raise TypeError(f"a key-value store does not support the request {request!r}")


class GatewayTransport(Transport):
    """For another product, whose members n1, n2, … have etcd's gateway at `ports`."""

    def __init__(
        self,
        ports: Sequence[int],
        *,
        answer_s: float = 0,
        expensive_percent: int = 0,
        roaming: bool = False,
    ) -> None:
        """`answer_s` is what emulated hardware adds to a request. See `Traffic` for the others."""
        self._any = Gateway(
            ports,
            timeout_s=TIMEOUT_S + 3 * answer_s,
            expensive_percent=expensive_percent,
            connections=Connections(KEPT_S),
        )
        self._places = {NUMBERED(place + 1): place for place in range(len(ports))}
        self._roaming = roaming

    @override
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """See `Transport`."""
        if client.node:
            return call_store(self._any.only(self._places[client.node]), request)
        if self._roaming:
            return call_store(self._any.only(client.number + int(clock.monotonic())), request)
        return call_store(self._any, request)

    @override
    def begin_final(self) -> None:
        """See `Transport`."""
        self._any.timeout_s = max(self._any.timeout_s, FINAL_TIMEOUT_S)

    @override
    def close(self) -> None:
        """Disconnect."""
        self._any.connections.close()
