"""What happens to records when brokers end."""

import pytest
from confluent_kafka import Producer
from kafka.protocol.consumer import FetchRequest
from kafka.record.memory_records import MemoryRecords
from raftdeck import Admin

from cluster.common.files.early_acks import read_early_acks
from cluster.testing.fixture import Deck
from tests.cluster.services.kafka.batches import plain
from tests.cluster.services.kafka.raw import ask, produced
from tests.support.dlog import WAIT_S, launched, settled_leaders

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


def produce(cluster, node, batch, acks=1):
    return produced(cluster, node, 11, "orders", batch, acks=acks, timeout_ms=30_000).base_offset


def create(cluster, admin):
    admin.create("orders", 1)
    (leader,) = settled_leaders(cluster, admin, "orders")
    assert produce(cluster, leader, plain(), acks=-1) == 0
    return leader


def test_the_report_of_a_failed_test_counts_the_records_that_died_with_their_leader(tmp_path):
    deck = Deck(tmp_path)

    def careless_test():
        with deck.kafka() as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
            leader = create(cluster, admin)
            assert produce(cluster, leader, plain()) == 1
            assert produce(cluster, leader, plain(), acks=-1) == 2
            unanswered = Producer({"bootstrap.servers": cluster.kafka_bootstrap(), "acks": 0})
            unanswered.list_topics("orders", WAIT_S)
            cluster.net.isolate(leader, seconds=600)
            assert produce(cluster, leader, plain(keys=[b"a", b"b"])) == 3
            cluster.wait_for(lambda frame: leader in frame.brokers.silent, WAIT_S)
            assert produce(cluster, leader, plain()) == 5
            unanswered.produce("orders", b"c")
            cluster.wait_for(
                lambda _: read_early_acks(cluster.run_dir)[0].acknowledged == 5, WAIT_S
            )
            cluster.node.kill(leader)
            assert admin.offsets("orders") == {0: range(3)}
            raise LookupError("records are missing")

    with pytest.raises(LookupError, match="records are missing"):
        careless_test()
    (result,) = deck.results
    (check,) = (x for x in result.document()["checks"] if x["name"] == "acks=1")
    assert (check["lost_records"], check["undecided_records"]) == (4, 0)
    assert check["lines"] == ["orders/0: 4"]
    assert "lost with their leader: 4" in str(result)


def test_records_and_their_codecs_survive_a_clean_restart_of_all_brokers(tmp_path):
    def codecs_at(node):
        parts = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]
        topics = [{"topic": "orders", "partitions": parts}]
        response = ask(cluster, node, FetchRequest, 12, topics=topics, forgotten_topics_data=[])
        records = bytes(response.responses[0].partitions[0].records or b"")
        return [x.compression_type for x in MemoryRecords(records)]

    with launched(tmp_path, kafka=True, kafka_port=0) as (cluster, admin):
        leader = create(cluster, admin)
        cluster.net.isolate(leader, seconds=600)
        for codec in range(1, 5):
            assert produce(cluster, leader, plain(bytes(500), codec=codec)) == codec
        cluster.net.heal("all")
        cluster.node.restart("all")
        assert admin.offsets("orders") == {0: range(5)}
        cluster.wait_for(lambda _: [0, 1, 2, 3, 4] in map(codecs_at, (1, 2, 3)), WAIT_S)
