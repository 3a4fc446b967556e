"""Carries the requests of `workloads.requests` to raftdeck's own nodes."""

import contextlib
from typing import Any, Final, override

from cluster.client import api
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.percolator.client import Percolator, PercolatorTransaction
from cluster.client.dlog.producer import Producer
from cluster.client.etcd import Gateway
from cluster.client.store import Store
from cluster.client.types import FOLLOWER, LOCAL, Range
from cluster.emulator.knobs.timers import answer_s
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.etcd_transport import call_store
from cluster.testing.chaos.play.log_rows import read_log, rows_of
from cluster.testing.chaos.workloads.base import Client, Workload
from cluster.testing.chaos.workloads.requests import (
    Acquire,
    Append,
    Batch,
    Begin,
    Commit,
    CreateLog,
    Get,
    OpenPercolator,
    Poll,
    Put,
    ReadLog,
    ReadSnapshot,
)
from node.kv import model
from node.raft.types import NodeId

PROBE_TIMEOUT_S: Final = 0.5


class StoreTransport(Transport):
    """For the replicated map. With a `gateway`, only the readers of single nodes use raftdeck's own API."""

    def __init__(
        self, cluster: LocalCluster, slowness: int, gateway: Gateway | None = None
    ) -> None:
        self._endpoints = cluster.endpoints()
        self._gateway = gateway
        self._margin_s = 3 * answer_s(cluster.spec.hardware)
        """Added to each timeout: a request may be redirected, and wait for an earlier one."""
        self._transactions: dict[int, tuple[PercolatorTransaction, contextlib.ExitStack]] = {}
        """By client. Closing the stack commits."""
        with contextlib.ExitStack() as opening:
            self._leader = opening.enter_context(cluster.client())
            self._probing = opening.enter_context(
                api.Client(self._endpoints, slowness * PROBE_TIMEOUT_S + self._margin_s)
            )
            self._open = opening.pop_all()

    @override
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """See `Transport`."""
        match request:
            case CreateLog() | Append() | Poll() | ReadLog():
                return self._call_log(request)
            case OpenPercolator() | Begin() | ReadSnapshot() | Commit():
                return self._call_percolator(client.number, request)
            case _ if client.node:
                return self._call_node(NodeId(int(client.node.removeprefix("n"))), request)
            case Get() | Range() | Put() | Batch():
                return call_store(self._gateway or self._leader, request)
            case model.Txn() | model.Compact() | model.ReadEvents() if self._gateway:
                return call_store(self._gateway, request)
            case Acquire(name, lease, wait_s):
                return Store(self._leader).acquire(name, lease, wait_s)
        return Store(self._leader).do(request)

    @override
    def close(self) -> None:
        """Disconnect."""
        self._open.close()

    def _call_node(self, node: NodeId, request: Get | Range | model.Read) -> object:
        match request:
            case Get(key):
                return self._probing.get(key, mode=FOLLOWER, node=node)
            case Range():
                return self._probing.range(request, mode=FOLLOWER, node=node)
        return Store(self._probing, mode=LOCAL, node=node).do(request)

    def _call_log(self, request: object) -> object:
        match request:
            case CreateLog(name, partitions):
                with Admin(self._endpoints, 60) as admin:
                    admin.create(name, partitions)
                self._log = name
                self._producer = Producer(self._endpoints, name, timeout=2 + self._margin_s)
                self._open.callback(self._producer.abandon)
                self._consumer = self._open.enter_context(Consumer(self._endpoints, name))
            case Append(key, value):
                return tuple(self._producer.send(value, key).result())
            case Poll():
                return rows_of(self._consumer.poll(0))
            case ReadLog():
                return read_log(self._endpoints, self._log)
        return None

    def _call_percolator(self, client: int, request: object) -> bytes | None:
        match request:
            case OpenPercolator():
                self._percolator = self._open.enter_context(
                    Percolator(
                        self._endpoints,
                        ttl_ms=500 + round(1000 * self._margin_s),
                        timeout=2 + self._margin_s,
                    )
                )
            case Begin():
                stack = contextlib.ExitStack()
                self._transactions[client] = (
                    stack.enter_context(self._percolator.transaction()),
                    stack,
                )
            case ReadSnapshot(key):
                return self._transactions[client][0].get(key)
            case Commit(values):
                snapshot, stack = self._transactions.pop(client)
                with stack:
                    for key, value in values.items():
                        snapshot.put(key, value)
        return None
