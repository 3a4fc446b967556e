"""The clients of `cluster.bench.replication.traffic`, each with its default settings. Those of etcd's API talk to `LEADER`."""

import contextlib
import os
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError
from cluster.bench.replication.traffic import Done, Load, Send
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.producer import Producer
from cluster.client.types import ClientError
from cluster.emulator.local import LocalCluster

LEADER: Final = 1
LOG: Final = "bench"


@contextlib.contextmanager
def _native(cluster: LocalCluster, load: Load) -> Iterator[Send]:
    value = os.urandom(load.value_bytes)

    def send(key: bytes, done: Done) -> None:
        future = client.get_nowait(key) if load.reads else client.put_nowait(key, value)
        future.add_done_callback(lambda _: done(future.exception()))

    with cluster.client() as client:
        for number in range(load.keys if load.reads else 1):
            client.put(load.key(number), value)
        yield send


@contextlib.contextmanager
def _channel(cluster: LocalCluster, node: int, *others: int) -> Iterator[Any]:
    """Connect to the first of these nodes that is up."""
    import grpc

    options = [("grpc.enable_http_proxy", 0)]
    endpoints = cluster.etcd_endpoints()
    target = "ipv4:" + ",".join(endpoints[x] for x in (node, *others))
    try:
        with grpc.insecure_channel(target, options) as channel:
            yield channel
    except grpc.RpcError as error:
        raise ChildError(f"the etcd gateway of n{node}: {error.details()}") from None


@contextlib.contextmanager
def _etcd(cluster: LocalCluster, load: Load, others: tuple[int, ...] = ()) -> Iterator[Send]:
    """Use gRPC on one connection, as etcd's own client does. Its JSON gateway would add a third to each value."""
    from aetcd import rpc

    value = os.urandom(load.value_bytes)

    def send(key: bytes, done: Done) -> None:
        if load.reads:
            future = stub.Range.future(rpc.RangeRequest(key=key))
        else:
            future = stub.Put.future(rpc.PutRequest(key=key, value=value))
        future.add_done_callback(lambda _: done(future.exception()))

    with _channel(cluster, LEADER, *others) as channel:
        stub = rpc.KVStub(channel)
        for number in range(load.keys if load.reads else 1):
            stub.Put(rpc.PutRequest(key=load.key(number), value=value), ANSWER_TIMEOUT_S)
        yield send


def move_etcd_leader(cluster: LocalCluster, leader: int, target: int = LEADER) -> None:
    """Ask the leader of a real etcd to hand over."""
    from aetcd import rpc

    with _channel(cluster, target) as channel:
        status = rpc.MaintenanceStub(channel).Status(rpc.StatusRequest(), ANSWER_TIMEOUT_S)
    with _channel(cluster, leader) as channel:
        request = rpc.MoveLeaderRequest(targetID=status.header.member_id)
        rpc.MaintenanceStub(channel).MoveLeader(request, ANSWER_TIMEOUT_S)


@contextlib.contextmanager
def _log(cluster: LocalCluster, load: Load) -> Iterator[Send]:
    value = os.urandom(load.value_bytes)

    def send(key: bytes, done: Done) -> None:
        def answered(future: Any) -> None:
            outcome = future.exception() or receipt.outcomes()[0]
            done(outcome if isinstance(outcome, ClientError) else None)

        receipt = producer.send(value, key)
        receipt.futures[0].add_done_callback(answered)

    _create_log(cluster)
    producer = Producer(cluster.endpoints(), LOG)
    try:
        producer.send(value).result()
        yield send
    finally:
        producer.abandon()


@contextlib.contextmanager
def _kafka(cluster: LocalCluster, load: Load) -> Iterator[Send]:
    import confluent_kafka

    value, ending = os.urandom(load.value_bytes), threading.Event()

    def send(key: bytes, done: Done) -> None:
        producer.produce(LOG, value, key, on_delivery=lambda error, _: done(error))

    def poll() -> None:
        while not ending.is_set():
            producer.poll(0.1)

    _create_log(cluster)
    servers = ",".join(cluster.api_endpoints("kafka").values())
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, "log_level": 0})
    poller = threading.Thread(target=poll)
    poller.start()
    try:
        yield send
    finally:
        producer.purge()
        ending.set()
        poller.join()


def _create_log(cluster: LocalCluster) -> None:
    with Admin(cluster.endpoints(), ANSWER_TIMEOUT_S) as admin:
        admin.create(LOG)
        cluster.node.lead(f"n{LEADER}")
        admin.offsets(LOG)  # this waits for the new sequencer


SENDERS: Final[
    Mapping[str, Callable[[LocalCluster, Load], contextlib.AbstractContextManager[Send]]]
] = {
    "native": _native,
    "etcd": _etcd,
    "etcd-any": partial(_etcd, others=(2, 3)),
    "log": _log,
    "kafka": _kafka,
}
