"""Metadata from a node that is too busy to describe every partition."""

from types import SimpleNamespace

from cluster.dlog import changes
from cluster.dlog.router import Router
from cluster.gateways.kafka.brokers import Brokers
from cluster.gateways.kafka.metadata import Metadata
from node.dlog.catalog import LogSpec
from node.dlog.loop import Loop
from node.dlog.messages import Report
from node.dlog.status import PartitionSnapshot


def test_a_partition_has_the_leader_of_its_group_even_if_its_replicas_come_late():
    log, asked, brokers = changes.divided(LogSpec("log"), 6, 0), [], Brokers(1)
    brokers.members = brokers.ports = {1: 9092, 2: 9093, 3: 9094}
    brokers.able = [1, 2, 3]

    def send(node, number, request):
        asked.append(request.partition)
        if request.partition < 2:
            row = PartitionSnapshot(request.partition, "log", 0, "opening", 1, sequencer=node)
            loop.receive(node, number, Report(row, (), (1, 2, 3), {}))

    def run(work, *arguments):
        found = []

        async def keep():
            found.append(await work(*arguments))

        loop.spawn(keep())
        while not found:
            loop.run(loop.next_deadline)
        return found[0]

    loop = Loop(send)
    session = SimpleNamespace(router=Router(loop, lambda: [2]), run=run)
    admin = SimpleNamespace(session=session, endpoints=SimpleNamespace(cluster_id=b"id"))
    spec = SimpleNamespace(dlog_groups=2, kafka_dead_brokers="listed")
    topics = SimpleNamespace(
        brokers=brokers, spec=spec, by_name={"log": log}, logs=(log,), refresh=lambda _: None
    )
    request = SimpleNamespace(
        topics=None, allow_auto_topic_creation=False,
        include_topic_authorized_operations=False, include_cluster_authorized_operations=False,
    )  # fmt: skip
    parts = Metadata(admin, topics).answer(request)["topics"][0]["partitions"]
    assert [(x["leader_id"], x["replica_nodes"]) for x in parts] == [(2, [1, 2, 3])] * 6
    assert sorted(asked) == list(range(6)), "a repeated question would add to the load"
