"""While syncs are off, a power cut takes only what nothing else relies on."""

import pytest
from raftdeck import TransactionalProducer

from tests.cluster.services.backup.restored import consumed
from tests.support.dlog import WAIT_S, launched, numbered, read, write

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture
def running(tmp_path, request):
    """A cluster without syncs, whose key and first ten records were acknowledged with syncs."""
    settings = getattr(request, "param", {})
    with launched(tmp_path, power_loss=True, **settings) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 10))
        admin.map.put(b"key", b"durable")
        cluster.tune(sync="off", unsafe=True)
        yield cluster, admin


def cut_power(cluster):
    cluster.node.kill("all")
    cluster.node.start("all")
    cluster.wait_for("healthy=all", WAIT_S)


def test_durable_keys_and_records_survive_new_members_and_a_cut(running):
    cluster, admin = running
    cluster.node.replace("all")
    cut_power(cluster)
    assert cluster.frame().voters() == (4, 5, 6)
    assert admin.map.get(b"key").item.value == b"durable"
    assert read(admin) == list(range(10))


def test_what_readers_transactions_and_operators_rely_on_survives_a_cut(running):
    cluster, admin = running
    write(admin, numbered(10, 20))
    consumed(admin, group="group")
    cut_power(cluster)
    assert admin.session.run(admin.groups.positions, admin.log("log")) == {"group": [20]}
    assert read(admin) == list(range(20))

    with TransactionalProducer(admin.endpoints, "id") as producer, producer.transaction():
        producer.send("log", b"20")
    cut_power(cluster)
    assert read(admin) == list(range(21))

    admin.create("removed")
    admin.trim("log", 0, 5)
    admin.remove("removed")
    cut_power(cluster)
    assert [log.name for log in admin.logs()] == ["log"]
    assert admin.offsets("log")[0].start == 5


@pytest.mark.parametrize("running", [{"kafka": True}], indirect=True, ids=["kafka"])
def test_a_group_of_kafkas_clients_gets_every_durable_record_after_a_cut(running):
    kafka = pytest.importorskip("kafka")
    cluster, admin = running

    def consume_until(last):
        with kafka.KafkaConsumer(
            "log", bootstrap_servers=cluster.kafka_bootstrap(), group_id="group",
            auto_offset_reset="earliest", enable_auto_commit=False, consumer_timeout_ms=1000 * WAIT_S,
        ) as consumer:  # fmt: skip
            values = []
            while last not in values:
                values.append(int(next(consumer).value))
            consumer.commit()
        return values

    consume_until(9)
    write(admin, numbered(10, 20))
    consume_until(19)
    cut_power(cluster)
    cluster.tune(sync="group")
    write(admin, numbered(20, 50))
    assert consume_until(49) == list(range(20, 50))
