"""Metadata about dead replicas, and from a busy node."""

from functools import partial
from types import SimpleNamespace

import pytest

from cluster.client.dlog import changes
from cluster.client.dlog.router import Router
from cluster.emulator.status.brokers import Absence, BrokerSessions
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.metadata import Metadata
from cluster.services.kafka.topics import TopicCatalog
from node.dlog.catalog import LogSpec
from node.dlog.loop import Loop
from node.dlog.messages import Failed, PartitionReport
from node.dlog.refusals import Problem
from node.dlog.status import PartitionSnapshot


def fence(brokers, *nodes):
    brokers.able = [node for node in brokers.members if node not in nodes]
    absences = tuple(Absence(node, 1) for node in nodes)
    brokers.sessions = BrokerSessions(tuple(brokers.able), absences=absences)


def answerer(log, report_for, asked=None, replicas=(1, 2, 3)):
    """Return the brokers, and a function that asks for Metadata. Only n2 answers, with `report_for`."""
    brokers = Brokers(1)
    brokers.members = brokers.ports = {1: 9092, 2: 9093, 3: 9094}
    fence(brokers)

    def send(node, number, request):
        if asked is not None:
            asked.append(node)
        if node != 2:
            loop.receive(node, number, Failed(Problem.NOT_SEQUENCER))
        elif report := report_for(request.partition):
            loop.receive(node, number, report)

    def run(work, *arguments):
        found = []

        async def keep():
            found.append(await work(*arguments))

        loop.spawn(keep())
        while not found:
            loop.run(loop.next_deadline)
        return found[0]

    loop = Loop(send)
    session = SimpleNamespace(
        router=Router(loop, lambda: [2] if asked is None else [1, 2, 3]), run=run
    )
    admin = SimpleNamespace(session=session, endpoints=SimpleNamespace(cluster_id=b"id"))
    spec = SimpleNamespace(dlog_groups=2, kafka_dead_brokers="omitted")
    topics = SimpleNamespace(
        brokers=brokers,
        spec=spec,
        catalog=TopicCatalog(by_name={"log": log}),
        logs=(log,),
        refresh=lambda _: None,
    )
    placement = SimpleNamespace(replicas=lambda *_: replicas)
    request = partial(
        SimpleNamespace, topics=None, allow_auto_topic_creation=False,
        include_topic_authorized_operations=False, include_cluster_authorized_operations=False,
    )  # fmt: skip
    metadata = Metadata(admin, topics, placement, create_missing=None)
    return brokers, lambda version=12: metadata.answer(request(version=version))


def report(term=1):
    row = PartitionSnapshot(0, "log", 0, "active", term, sequencer=2)
    return PartitionReport(row, (), (1, 2, 3), {})


def shown(answer):
    (part,) = answer["topics"][0]["partitions"]
    names = "error_code leader_id leader_epoch replica_nodes isr_nodes offline_replicas"
    return [part[name] for name in names.split()]


ONE = changes.divided(LogSpec("log"), 1, 0)


def test_a_dead_replica_is_offline_and_version_0_leaves_it_out():
    brokers, ask = answerer(ONE, lambda _: report())
    fence(brokers, 1)
    assert shown(ask()) == [0, 2, 1, [1, 2, 3], [2, 3], [1]]
    assert shown(ask(0))[:5] == [9, 2, 1, [2, 3], [2, 3]]
    assert [x["node_id"] for x in ask()["brokers"]] == [2, 3]


def test_a_partition_without_a_living_replica_has_no_leader_and_its_epoch_never_falls():
    reports = []
    brokers, ask = answerer(ONE, lambda _: reports[-1], replicas=(3,))
    fence(brokers, 3)
    for each in (report(term=5), None, report(term=4)):
        reports.append(each)
        assert shown(ask()) == [5, -1, 5, [3], [], [3]]


def test_a_broker_asks_once_for_each_raft_group():
    asked = []
    six = changes.divided(LogSpec("log"), 6, 0)
    _, ask = answerer(six, lambda partition: asked.append(partition) or report(7 + partition))
    assert [x["leader_epoch"] for x in ask()["topics"][0]["partitions"]] == [7, 8] * 3
    assert sorted(asked) == [0, 1]


def test_a_broker_asks_only_the_last_sequencer():
    asked: list[int] = []
    _, ask = answerer(ONE, lambda _: report(), asked)
    assert shown(ask()) == shown(ask())
    assert asked == [1, 2, 3, 2]


@pytest.mark.parametrize("reply", [None, Failed(Problem.NOT_SEQUENCER)])
def test_a_leader_keeps_its_role_and_epoch_while_no_sequencer_answers(reply):
    replies = [report(4)]
    _, ask = answerer(ONE, lambda _: replies[-1], [])
    ask()
    replies.append(reply)
    assert shown(ask())[:3] == [0, 1, 4]


def test_a_broker_that_is_cut_off_does_not_give_its_old_leaders_a_new_epoch():
    reports = [report(4)]
    brokers, ask = answerer(ONE, lambda _: reports[-1])
    ask()
    brokers.sessions = BrokerSessions((1, 2, 3), silent=(1,))
    reports.append(report(5))
    assert shown(ask())[:3] == [0, 1, 4]
