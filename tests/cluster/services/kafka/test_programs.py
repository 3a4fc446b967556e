"""Ordinary Kafka programs with their default timing, on a cluster whose brokers are killed and frozen."""

import contextlib
import shutil
import subprocess
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka as confluent
import pytest
from confluent_kafka import admin as api

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.common.exits import CommandError
from tests.cluster.services.kafka.consumers import consumer_of, values_of
from tests.support.suites import sized
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(30)]
WAIT_S = 180
FREEZE_S = 4
"""A client waits for a frozen broker until its request times out, which takes up to a minute by default."""
NODES = (1, 2, 3)
VICTIMS = sized(NODES[:1], NODES)
MOVED = ("NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_LEADER_FOR_PARTITION")


class Program:
    """A script of this directory. It gets no environment, so nothing can name other servers."""

    def __init__(self, python, script, arguments, log):
        self.log = log
        command = [python, "-I", Path(__file__).with_name(script), *arguments]
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                command, 0, cwd=log.parent, env={}, stdin=subprocess.PIPE, stdout=file, stderr=file
            )

    def await_records(self, cluster, output, count):
        """Wait until the program has committed so many records."""
        with contextlib.suppress(CommandError):  # the log tells more than the timeout
            cluster.wait_for(lambda _: self.process.poll() or len(output()) >= count, WAIT_S)
        assert self.process.poll() is None, self.log.read_text()[-4_000:]
        assert len(output()) >= count, self.log.read_text()[-4_000:]

    def close(self):
        with self.process:
            self.process.kill()


@contextlib.contextmanager
def following(cluster):
    """Create the topics `in` and `out`. Yield a function that returns all committed records of `out`."""
    with Admin(cluster.endpoints(), WAIT_S) as admin:
        for name in ("in", "out"):
            admin.create(name, 3)
    entries = []
    with Consumer(cluster.endpoints(), "out") as consumer:

        def output():
            entries.extend(consumer.poll(0.1))
            return entries

        yield output


@contextlib.contextmanager
def feeding(send):
    """Call `send` with 0, 1, 2, … while the block runs. Yield the list of the numbers."""
    sent, over = [], threading.Event()

    def feed():
        while not over.wait(0.1):
            send(len(sent))
            sent.append(len(sent))

    with ThreadPoolExecutor(1) as pool:
        fed = pool.submit(feed)
        try:
            yield sent
        finally:
            over.set()
    fed.result()


def shake(cluster, work):
    """Kill each victim, and then freeze each. The full size hits every leader and coordinator. `work` must get done."""
    work()
    for node in VICTIMS:
        cluster.node.kill(node)
        work()
        cluster.node.start(node)
        cluster.wait_for("healthy=all", WAIT_S)
    for node in VICTIMS:
        cluster.node.pause(node, seconds=FREEZE_S)
        work()
        cluster.wait_for("healthy=all", WAIT_S)


@pytest.mark.needs("quixstreams")
def test_quix_streams_counts_exactly(raftdeck, tmp_path):
    """Dead brokers stay listed, or `send_offsets_to_transaction` can hang in librdkafka (its issue 5511)."""
    python = shutil.which("python3")

    def started(state):
        arguments = [cluster.kafka_bootstrap(), tmp_path / state]
        return contextlib.closing(Program(python, "quix_counter.py", arguments, tmp_path / "log"))

    def send(number):
        producer.produce("in", b"{}", b"word-%d" % (number % 7))

    with (
        raftdeck.kafka(len(NODES), kafka_dead_brokers="listed") as cluster,
        following(cluster) as output,
    ):
        servers = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 2}
        producer = confluent.Producer(servers | {"enable.idempotence": True})
        with started("first") as app, feeding(send) as sent:
            shake(cluster, lambda: app.await_records(cluster, output, len(sent) + 1))
            app.process.terminate()
            assert app.process.wait(WAIT_S) == 0, app.log.read_text()[-4_000:]
        for number in range(len(sent), total := len(sent) + 7):
            send(number)
        assert producer.flush(WAIT_S) == 0
        with started("second") as app:  # it gets its state from the changelog
            app.await_records(cluster, output, total)
        counts = defaultdict(list)
        for entry in output():
            counts[entry.key].append(int(entry.value))
    expected = Counter(b"word-%d" % (number % 7) for number in range(total))
    assert counts == {word: list(range(1, count + 1)) for word, count in expected.items()}


@pytest.mark.needs("aiokafka")
def test_aiokafka_copies_each_record_once(raftdeck, tmp_path):
    python = shutil.which("python3")
    with raftdeck.kafka(len(NODES)) as cluster, following(cluster) as output:
        app = Program(python, "aiokafka_copier.py", [cluster.kafka_bootstrap()], tmp_path / "log")
        with contextlib.closing(app):
            with feeding(lambda number: app.process.stdin.write(b"%d\n" % number)) as sent:
                shake(cluster, lambda: app.await_records(cluster, output, len(sent) + 1))
            app.await_records(cluster, output, len(sent))
        assert sorted(int(entry.value) for entry in output()) == sent


def only(futures):
    (future,) = futures.values()
    return future.result(WAIT_S)


def routed(servers, method, argument):
    """Call a method that needs a leader or a coordinator. If that has moved, the client leaves the retry to us.

    Each attempt has a new client, because a client remembers coordinators.
    """
    deadline = time.monotonic() + WAIT_S
    while True:
        client = api.AdminClient({"bootstrap.servers": servers})
        try:
            return only(getattr(client, method)(argument))
        except confluent.KafkaException as error:
            if error.args[0].name() not in MOVED or time.monotonic() > deadline:
                raise


def listed_groups(client):
    """The client asks every broker, and would wait a minute for a dead one."""
    return [x.group_id for x in client.list_consumer_groups(request_timeout=2).result(WAIT_S).valid]


def administer(client, servers, name):
    """Take a topic and a group through their lives."""
    client.list_topics(timeout=WAIT_S)  # or librdkafka would wait for the last controller
    resource = api.ConfigResource("topic", name)
    only(client.create_topics([api.NewTopic(name, 1, config={"retention.ms": "3600000"})]))
    only(client.create_partitions([api.NewPartitions(name, 2)]))
    change = api.ConfigEntry("retention.bytes", "1000000", incremental_operation=api.AlterConfigOpType.SET)  # fmt: skip
    only(client.incremental_alter_configs([api.ConfigResource("topic", name, incremental_configs=[change])]))  # fmt: skip
    configs = only(client.describe_configs([resource]))
    assert [configs[x].value for x in ("retention.ms", "retention.bytes")] == ["3600000", "1000000"]
    assert len(only(client.describe_topics(confluent.TopicCollection([name]))).partitions) == 2
    assert len(client.describe_cluster().result(WAIT_S).nodes) >= 2

    producer = confluent.Producer({"bootstrap.servers": servers, "enable.idempotence": True})
    producer.produce(name, b"7", partition=1)
    assert producer.flush(WAIT_S) == 0
    with consumer_of(servers, name) as consumer:
        consumer.subscribe([name])
        assert values_of(consumer, 1) == [7]
        consumer.commit(asynchronous=False)
        (member,) = routed(servers, "describe_consumer_groups", [name]).members
        assert len(member.assignment.topic_partitions) == 2
    assert wait_until(lambda: name in listed_groups(client), WAIT_S)
    asked = [confluent.ConsumerGroupTopicPartitions(name)]
    group = routed(servers, "list_consumer_group_offsets", asked)
    assert [(x.partition, x.offset) for x in group.topic_partitions] == [(1, 1)]
    routed(servers, "delete_consumer_groups", [name])

    end = confluent.TopicPartition(name, 1, 1)
    assert routed(servers, "delete_records", [end]).low_watermark == 1
    assert routed(servers, "list_offsets", {end: api.OffsetSpec.earliest()}).offset == 1
    only(client.delete_topics([name]))
    assert name not in client.list_topics(timeout=WAIT_S).topics


def test_the_admin_client_works(raftdeck):
    with raftdeck.kafka(len(NODES)) as cluster:
        servers, names = cluster.kafka_bootstrap(), (f"topic-{n}" for n in range(99))
        client = api.AdminClient({"bootstrap.servers": servers})
        shake(cluster, lambda: administer(client, servers, next(names)))
