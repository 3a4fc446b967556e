"""A transaction commits whole across a restart of the cluster, and not at all across a restore."""

import contextlib
import shutil
import socket

import confluent_kafka as confluent
import pytest
from raftdeck import Admin, ClusterSpec, Consumer, LocalCluster, TransactionalProducer

from cluster.client.dlog.errors import AbortedError

pytestmark = [pytest.mark.process, pytest.mark.long(10)]
WAIT_S = 60
LOGS = ("debits", "credits")


class Deck:
    """A cluster of one node, whose Kafka port stays the same."""

    def __init__(self, home):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        self.data, self.copied = home / "data", home / "copy"
        self.spec = ClusterSpec("restored", self.data, 1, kafka=True, kafka_port=port)
        self.cluster = LocalCluster.launch(self.spec)

    def restart(self, how):
        self.cluster.down()
        if how == "copy":
            shutil.copytree(self.data, self.copied)
        elif how == "chmod":
            for path in self.data.rglob("*"):
                path.chmod(path.stat().st_mode | 0o040)
        elif how == "restore":
            shutil.rmtree(self.data)
            self.copied.rename(self.data)
        self.cluster = LocalCluster.launch(self.spec)

    def values(self):
        found = []
        for log in LOGS:
            with Consumer(self.cluster.endpoints(), log, follow=False, timeout=WAIT_S) as consumer:
                found += (entry.value for entry in consumer)
        return found


@pytest.fixture
def deck(home):
    deck = Deck(home)
    try:
        with Admin(deck.cluster.endpoints(), WAIT_S) as admin:
            for log in LOGS:
                admin.create(log)
        yield deck
    finally:
        deck.cluster.down()


@pytest.mark.long(10, core=["restore-credits"])
@pytest.mark.parametrize(("how", "log"), [("keep", "credits"), *(("restore", x) for x in LOGS)])
def test_an_own_transaction_is_whole_or_absent(deck, how, log):
    endpoints = deck.cluster.endpoints()
    with TransactionalProducer(endpoints, "bank", expire_s=600, timeout=WAIT_S) as producer:
        ending = contextlib.nullcontext() if how == "keep" else pytest.raises(AbortedError)
        with ending, producer.transaction():
            producer.send("debits", b"-5").result()
            deck.restart("copy")
            producer.send(log, b"+5").result()
            deck.restart(how)
        with producer.transaction():
            producer.send("credits", b"next")
    assert deck.values() == ([b"-5", b"+5", b"next"] if how == "keep" else [b"next"])


@pytest.mark.parametrize(
    ("steps", "values"),
    [
        ("debits copy credits keep", [b"debits", b"credits"]),
        ("debits chmod credits", [b"debits", b"credits"]),
        ("debits copy credits restore", []),
        ("copy debits restore credits", []),
    ],
)
def test_a_transaction_of_a_kafka_client_is_whole_or_absent(deck, steps, values):
    producer = confluent.Producer({
        "bootstrap.servers": deck.cluster.kafka_bootstrap(), "transactional.id": "bank",
        "transaction.timeout.ms": 600_000, "reconnect.backoff.max.ms": 200, "log_level": 0,
    })  # fmt: skip
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    fenced = pytest.raises(confluent.KafkaException, match=r"(?i)fenced")
    with contextlib.nullcontext() if values else fenced:
        for step in steps.split():
            if step in LOGS:
                producer.produce(step, step.encode())
                assert producer.flush(WAIT_S) == 0
            else:
                deck.restart(step)
        producer.commit_transaction(WAIT_S)
    TransactionalProducer(deck.cluster.endpoints(), "bank", timeout=WAIT_S).close()
    assert deck.values() == values
