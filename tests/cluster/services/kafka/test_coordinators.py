"""Kafka's coordinators while brokers move, disks hang and partitions are offline."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from kafka.protocol import admin as a
from kafka.protocol import consumer as c
from kafka.protocol import producer as p

from cluster.client.api import Client
from cluster.client.dlog.groups import REBALANCES
from cluster.client.types import LOCAL, ModelQuery
from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.coordinator import Coordinator
from cluster.services.kafka.membership import Caller, Group, Profile
from node.kv.model import ReadEvents, unpack_read
from tests.cluster.services.comparison.kafka import calls
from tests.cluster.services.kafka.raw import ask, ask_at, coordinator_of
from tests.support.dlog import WAIT_S, launched, settled_leaders
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]
ALL = [1, 2, 3]
SILENCES = b"/dlog/tenures/silences/x"
QUICK = {"kafka": True, "kafka_port": 0, "failover_ms": 3_000}
CONCURRENT = KAFKA_ERRORS["CONCURRENT_TRANSACTIONS"]


def member_at(broker, session_ms):
    joined = broker(
        c.JoinGroupRequest, 0, group_id="x", session_timeout_ms=session_ms, member_id="",
        protocol_type="consumer", protocols=[{"name": "range", "metadata": b""}],
    )  # fmt: skip
    member = {"group_id": "x", "member_id": joined.member_id, "generation_id": joined.generation_id}
    assert broker(c.SyncGroupRequest, 0, assignments=[], **member).error_code == 0
    return member


def init_at(broker, timeout_ms=600_000):
    return broker(
        p.InitProducerIdRequest, 5, transactional_id="x", transaction_timeout_ms=timeout_ms
    )


def holder_at(broker, timeout_ms=600_000):
    got = init_at(broker, timeout_ms)
    assert got.error_code == 0
    return {
        "transactional_id": "x",
        "producer_id": got.producer_id,
        "producer_epoch": got.producer_epoch,
    }


def expires_in_a_short_tenure(broker, admin):
    """The tenure lasts until the coordinator has stored the member's silence once."""

    def is_empty():
        return broker(a.DescribeGroupsRequest, 5, groups=["x"]).groups[0].group_state == "Empty"

    before = admin.map.get(SILENCES).item
    until(lambda: is_empty() or admin.map.get(SILENCES).item != before)
    return is_empty()


def test_a_dead_member_and_its_transaction_expire_while_the_coordinator_keeps_moving(home):
    with launched(home, kafka=True, kafka_port=0, realistic=False) as (cluster, admin):
        first = coordinator_of(cluster, "x", ALL)
        broker = partial(ask, cluster, first)
        holder = holder_at(broker, 3_000)
        assert broker(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder).error_code == 0
        member_at(broker, 3_000)
        for _ in range(20):
            cluster.node.pause(first)
            first = coordinator_of(cluster, "x", [x for x in ALL if x != first])
            cluster.node.heal()
            if coordinator_of(cluster, "x", ALL) != first:
                first = coordinator_of(cluster, "x", ALL)
                continue
            broker = partial(ask, cluster, first)
            if expires_in_a_short_tenure(broker, admin):
                break
        else:
            pytest.fail("the member is still in its group")
        assert admin.session.run(admin.transactions.state, "x").outcome == "abort"
        until(lambda: admin.map.get(SILENCES).item is None)
        cluster.node.heal()


def test_a_coordinator_delays_a_new_group_and_times_out_with_kafkas_codes(home):
    with launched(home, **QUICK) as (cluster, admin), ThreadPoolExecutor(5) as threads:
        admin.create("log")
        node = coordinator_of(cluster, "x", ALL)
        broker, began = partial(ask, cluster, node), time.monotonic()
        member = member_at(broker, 600_000)
        assert time.monotonic() - began >= 1
        holder = holder_at(broker)
        own = (x for x in map(str, range(99)) if coordinator_of(cluster, x, ALL) == node)
        loading = [member | {"group_id": next(own)} for _ in range(3)]
        cluster.disk.stall("all", seconds=WAIT_S)
        send = partial(threads.submit, ask_at, cluster.api_endpoints("kafka")[node])
        answers = [
            send(c.HeartbeatRequest, 4, **loading[0]),
            send(c.SyncGroupRequest, 3, assignments=[], **loading[1]),
            send(c.LeaveGroupRequest, 0, group_id=loading[2]["group_id"], member_id="nobody"),
            send(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder),
        ]
        commit = broker(
            c.OffsetCommitRequest, 9, group_id="x", member_id=member["member_id"], generation_id_or_member_epoch=1,
            topics=[{"name": "log", "partitions": [{"partition_index": 0, "committed_offset": 1}]}],
        )  # fmt: skip
        codes = [x.result().error_code for x in answers] + [
            commit.topics[0].partitions[0].error_code
        ]
        cluster.disk.heal("all")
    names = (
        "REBALANCE_IN_PROGRESS",
        "COORDINATOR_LOAD_IN_PROGRESS",
        "COORDINATOR_NOT_AVAILABLE",
        "COORDINATOR_NOT_AVAILABLE",
    )
    assert codes == [0, *(KAFKA_ERRORS[x] for x in names)]


def test_a_coordinator_takes_a_late_commit_until_its_next_sweep(home):
    with launched(home, 1, **QUICK) as (cluster, _):
        broker = partial(ask, cluster, 1)
        overdue = {"duration_filter": 1, "state_filters": [], "producer_id_filters": []}

        def commits_late():
            holder = holder_at(broker, timeout_ms=1)
            assert broker(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder).error_code == 0
            until(lambda: broker(a.ListTransactionsRequest, 1, **overdue).transaction_states)
            return broker(p.EndTxnRequest, 4, committed=True, **holder).error_code == 0

        assert any(commits_late() for _ in range(5))  # a sweep may meet one of them


def test_a_transactional_id_is_busy_until_an_offline_partition_has_its_marker(home):
    with launched(home, **QUICK) as (cluster, admin):
        node = coordinator_of(cluster, "x", ALL)
        broker, other = partial(ask, cluster, node), node % 3 + 1
        admin.create("log", nodes=(other,))
        holder = holder_at(broker)
        fields = holder | {"topics": [{"name": "log", "partitions": [0]}]}
        broker(
            p.AddPartitionsToTxnRequest,
            3,
            **{f"v3_and_below_{key}": x for key, x in fields.items()},
        )
        cluster.node.kill(other)
        until(lambda: broker(p.EndTxnRequest, 4, committed=True, **holder).error_code == 0)
        assert broker(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder).error_code == CONCURRENT
        assert init_at(broker).error_code == CONCURRENT
        assert admin.session.run(admin.transactions.state, "x").outcome == "commit"
        cluster.node.start(other)
        until(lambda: init_at(broker).error_code == 0)
        assert admin.offsets("log") == {0: range(1)}  # the marker


def test_a_commit_returns_before_its_records_are_visible(home):
    with launched(home, **QUICK) as (cluster, admin):
        admin.create("log")
        (leader,) = settled_leaders(cluster, admin, "log")
        broker = partial(ask, cluster, coordinator_of(cluster, "x", ALL))
        holder = holder_at(broker)
        producer = calls.Producer(**holder)
        broker(p.AddPartitionsToTxnRequest, 3, **calls.add_partitions(producer, "log").fields)
        batch = calls.produce("log", by=producer, sequence=0)
        ask(cluster, leader, p.ProduceRequest, 8, **batch.fields)

        def stable():
            fields = calls.list_offsets("log").but(isolation_level=1).fields
            answer = ask(cluster, leader, c.ListOffsetsRequest, 7, **fields)
            return answer.topics[0].partitions[0].offset

        cluster.net.delay("all", by=0.4, messages=["Parcel"], seconds=600)
        assert broker(p.EndTxnRequest, 4, committed=True, **holder).error_code == 0
        assert broker(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder).error_code == CONCURRENT
        assert stable() == 0
        cluster.net.heal("all")
        until(lambda: stable() == 2)
        until(lambda: not broker(p.AddOffsetsToTxnRequest, 4, group_id="x", **holder).error_code)


def test_a_coordinator_waits_for_rebalances_at_its_own_node_but_not_long(home, monkeypatch):
    """A wait at the leader would keep the cluster from dozing. But the own node may lag."""
    waits, submit = [], Client.submit

    def spy(client, subject, timeout=None, node=None, mode=None):
        query = unpack_read(subject.packed) if isinstance(subject, ModelQuery) else None
        if isinstance(query, ReadEvents) and query.key == REBALANCES:
            waits.append((node, mode, query.wait_ms))
        return submit(client, subject, timeout, node, mode)

    monkeypatch.setattr(Client, "submit", spy)
    with launched(home) as (cluster, admin):
        node = cluster.wait_ready(WAIT_S).leader() % 3 + 1
        coordinator = Coordinator(admin, Brokers(node), Group)
        with coordinator.timed(coordinator.seat("x")) as group:
            group.invite("member")
            group.join("member", Profile("client", {"range": b""}, 600, 600), "consumer")
            group.sync(Caller("member", None, group.generation), {})
        until(lambda: waits)
        cluster.net.isolate(node)
        until(lambda: admin.session.run(admin.groups.force_rebalance, "x"))
        before = len(waits)
        until(lambda: group.state == "PreparingRebalance")
        assert sum(wait_ms for *_, wait_ms in waits[before:]) <= 10_000
        cluster.net.heal()
        with group.changed:
            group.leave("member", None)
        until(lambda: all(x.name != "kafka-groups" for x in threading.enumerate()))
    assert {wait[:2] for wait in waits} == {(node, LOCAL)}


@pytest.mark.parametrize("fault", ["kill", "net-isolate"])
def test_a_rebalance_that_is_forced_while_the_coordinator_is_away_happens(home, fault):
    with launched(home, kafka=True, kafka_port=0, realistic=False) as (cluster, admin):
        node = coordinator_of(cluster, "x", ALL)
        broker = partial(ask, cluster, node)
        member = member_at(broker, 600_000)
        cluster.act(fault, f"n{node}")
        # As `force_rebalance` does, unless the group's lease has ended on a slow machine.
        admin.map.put(REBALANCES + b"x", b"%d" % member["generation_id"])
        cluster.act("start" if fault == "kill" else "net-heal", f"n{node}")
        cluster.wait_ready(WAIT_S)
        broker = partial(ask, cluster, coordinator_of(cluster, "x", ALL))
        wanted = KAFKA_ERRORS["REBALANCE_IN_PROGRESS"]
        until(lambda: broker(c.HeartbeatRequest, 0, **member).error_code == wanted)


@pytest.mark.parametrize(("realistic", "least_ms"), [(True, 6_000), (False, 666)])
def test_a_short_failover_leaves_the_minimum_session_as_it_is_described(home, realistic, least_ms):
    with launched(home, 1, **QUICK, realistic=realistic) as (cluster, _):
        broker = partial(ask, cluster, coordinator_of(cluster, "x", [1]))
        keys = ["group.min.session.timeout.ms"]
        wanted = {"resource_type": 4, "resource_name": "1", "configuration_keys": keys}
        (result,) = broker(a.DescribeConfigsRequest, 4, resources=[wanted]).results
        assert [x.value for x in result.configs] == [str(least_ms)]
        refused = broker(
            c.JoinGroupRequest, 0, group_id="x", session_timeout_ms=least_ms - 1, member_id="",
            protocol_type="consumer", protocols=[{"name": "range", "metadata": b""}],
        )  # fmt: skip
        assert refused.error_code == KAFKA_ERRORS["INVALID_SESSION_TIMEOUT"]
        assert member_at(broker, least_ms)["generation_id"] == 1
