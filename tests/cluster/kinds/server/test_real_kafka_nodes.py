"""The real Kafka as nodes. CI can afford one cluster, so one test tells the whole story."""

import socket

import pytest
from kafka import KafkaProducer
from kafka.protocol.metadata import FindCoordinatorRequest, FindCoordinatorResponse

from cluster.emulator.status import kafka
from cluster.emulator.status.selectors import select
from cluster.testing.fixture import Deck
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(100)]
WAIT_S = 180
GROUP, TRANSACTION = 0, 1


def coordinator_by_kafka(cluster, name, kind):
    request = FindCoordinatorRequest[1](key=name, key_type=kind)
    request.with_header()
    host, port = cluster.api_endpoints("kafka")[1].split(":")
    with socket.create_connection((host, int(port)), WAIT_S) as link, link.makefile("rb") as stream:
        link.sendall(request.encode(header=True, framed=True))
        body = stream.read(int.from_bytes(stream.read(4)))
    return FindCoordinatorResponse.decode(body, version=1, header=True).node_id


def agrees_on_coordinators(cluster):
    frame = cluster.wait_for(lambda x: all(n.server and n.server.kafka for n in x.nodes), WAIT_S)
    ids = {name: TRANSACTION for x in frame.nodes for name in x.server.kafka.transactional_ids}
    # In Java, the last name has the hash -2**31, which has no absolute value.
    groups = dict.fromkeys(("a", "b", "kitchen", "billing", "küche😀", "polygenelubricants"), GROUP)
    return ids and all(
        select(f"coordinator:{name}", frame).nodes == (coordinator_by_kafka(cluster, name, kind),)
        for name, kind in (ids | groups).items()
    )


def test_an_isolated_broker_loses_its_roles_and_no_committed_record(pinned_kafka, home, call):
    deck = Deck(home / "runs")
    with deck.kafka(3, real=True, workload="log", properties={"num.partitions": 2}) as cluster:
        assert wait_until(lambda: agrees_on_coordinators(cluster), WAIT_S)
        with KafkaProducer(bootstrap_servers=cluster.kafka_bootstrap()) as producer:
            producer.send("orders", b"pizza", partition=1).get(WAIT_S)
        (old,) = cluster.net.isolate("leader:orders/1", seconds=600).nodes

        def is_replaced(frame):
            rows = kafka.partitions(frame)
            has_moved = rows and all(row.leader and old not in row.in_sync for row in rows)
            return has_moved and frame.leader() not in (None, old)

        frame = cluster.wait_for(is_replaced, WAIT_S)
        assert old not in select("leader,leader:orders/1", frame).nodes
        assert wait_until(lambda: b"under-replicated" in call("status")[1], WAIT_S)

    (result,) = deck.results
    checks = {one.judge for one in result.judgement.findings}
    assert {"log", "faults struck", "one leader per term", "recovery"} <= checks
    assert pinned_kafka.name.replace("-", " ") in (result.directory / "report.html").read_text()
