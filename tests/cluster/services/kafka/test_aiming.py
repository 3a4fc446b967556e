"""Selectors name the brokers that Kafka's clients are told, and a fault injects only Kafka's errors."""

from functools import partial

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from raftdeck import ClusterSpec, LocalCluster

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.faults.apis import fitting_error
from tests.cluster.services.requests import WAIT_S
from tests.support.hand import PATIENT
from tests.support.waiting import until


@pytest.mark.process
@pytest.mark.long(10)
def test_selectors_find_leaders_and_coordinators(home):
    settings = {"kafka": True, "kafka_port": 0, **PATIENT}
    with LocalCluster.launch(ClusterSpec("aim", home / "data", 3, **settings)) as cluster:
        cluster.wait_ready(WAIT_S)
        admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 0})

        def selected(selector):
            [node] = cluster.net.heal(selector).nodes
            return node

        def agrees(topic):
            told = admin.list_topics(topic, WAIT_S).topics[topic].partitions
            return told and all(selected(f"leader:{topic}/{n}") == told[n].leader for n in told)

        for topic, count in (("Orders", 1), ("a.b", 3), ("7", 2)):
            admin.create_topics([NewTopic(topic, count, 3)])[topic].result(WAIT_S)
            until(partial(agrees, topic))  # a new partition may still move to its preferred node
        until(lambda: selected("leader:Orders") == selected("LEADER:Orders/0"))
        with pytest.raises(CommandError, match=r"several partitions.*leader:a\.b/0"):
            selected("leader:a.b")
        with pytest.raises(CommandError, match=r"no partition orders/0 .did you mean 'Orders/0'"):
            selected("leader:orders")
        for group, told in admin.describe_consumer_groups(list("aAbBcC")).items():
            assert selected(f"coordinator:{group}") == told.result(WAIT_S).coordinator.id


def test_the_chosen_error_fits_all_its_requests():
    assert fitting_error("Produce") == "REQUEST_TIMED_OUT"
    assert fitting_error("OffsetCommit,Heartbeat") == "NOT_COORDINATOR"
    with pytest.raises(UsageError, match=r"never answers Heartbeat.*REBALANCE_IN_PROGRESS"):
        fitting_error("Heartbeat", "COORDINATOR_LOAD_IN_PROGRESS")
