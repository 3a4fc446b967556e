"""Kafka's clients, while the leader of a partition is killed every 5 s, and the gateway once.

kcat ends if all brokers are down. So its gateway stays.
"""

import contextlib
import select
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as confluent
import kafka
import psutil
import pytest
from raftdeck import LocalCluster

from cluster.testing.chaos.play.kafka_client import offset_finder
from tests.cluster.services.kafka.consumers import needs_kcat
from tests.cluster.services.kafka.kafka_copier import NO_NEW_BOOTSTRAP
from tests.support.dlog import WAIT_S, launched, read, settled_leaders
from tests.support.homes import processes_naming
from tests.support.suites import sized

pytestmark = [pytest.mark.process, pytest.mark.long(30)]
KILLS, EVERY_S, PAUSE_S = sized(4, 8), 5, 0.02


@pytest.fixture
def shaken(home, request):
    """Yield a cluster, and an event that is set after the last fault."""
    with (
        launched(home, kafka=True, kafka_port=0) as (cluster, admin),
        LocalCluster(cluster.run_dir) as own,  # for the other thread
        ThreadPoolExecutor(1) as pool,
    ):
        for name in ("in", "out"):
            admin.create(name, 3)
        over = threading.Event()

        def strike():
            try:
                for number in range(KILLS):
                    if over.wait(EVERY_S):
                        return
                    leader = admin.describe(("in", "out")[number % 2])[number % 3].now.sequencer
                    own.node.kill(f"n{leader}", seconds=2)
                    if number == KILLS - 3 and "library" in request.fixturenames:
                        ports = processes_naming(f"cluster.services.kafka.gateway {own.run_dir} ")
                        assert ports
                        for pid in ports:
                            psutil.Process(pid).kill()
            finally:
                over.set()

        faults = pool.submit(strike)
        yield cluster, admin, over
        over.set()
        faults.result()


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as child:
        try:
            yield child
        finally:
            child.kill()


def prints_or_ends(child, over):
    """The time counts from the last fault: on a busy machine, no rebalance fits between two kills."""
    while not over.is_set():
        if select.select([child.stdout], [], [], 1)[0]:
            return True
    return bool(select.select([child.stdout], [], [], WAIT_S)[0])


def produce(library, servers, enough):
    """Send numbers until there are enough. Return how many; all are acknowledged."""
    sent, errors = 0, list[object]()
    if library == "kafka-python":
        producer = kafka.KafkaProducer(bootstrap_servers=servers, enable_idempotence=True)

        def send(value):
            producer.send("in", value, value).add_errback(errors.append)
    else:
        producer = confluent.Producer(
            {"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 2}
            | NO_NEW_BOOTSTRAP
        )

        def send(value):
            producer.produce("in", value, value, on_delivery=lambda error, _: errors.append(error))
            producer.poll(0)

    with producer:
        while not enough.wait(PAUSE_S):
            send(b"%d" % sent)
            sent += 1
        assert not producer.flush(WAIT_S)
    assert not any(errors)
    return sent


def consume(library, servers, time_ms, count):
    """Read `count` committed values of `out`, from a time on."""
    if library == "kafka-python":
        with offset_finder(servers, isolation_level="read_committed") as consumer:
            times = {kafka.TopicPartition("out", n): time_ms for n in range(3)}
            consumer.assign(list(times))
            for partition, found in consumer.offsets_for_times(times).items():
                consumer.seek(partition, found.offset)
            return [int(next(consumer).value) for _ in range(count)]
    with confluent.Consumer({"bootstrap.servers": servers, "group.id": "last"}) as consumer:
        consumer.assign(
            consumer.offsets_for_times(
                [confluent.TopicPartition("out", n, time_ms) for n in range(3)]
            )
        )
        return [int(message.value()) for message in consumer.consume(count, WAIT_S)]


@pytest.mark.parametrize("library", ["confluent-kafka", "kafka-python"])
def test_a_pipeline_loses_nothing_and_repeats_nothing(shaken, library):
    """Two copiers share a group. One is killed. With kafka-python, which can hang, the other one may start again."""
    cluster, admin, over = shaken
    servers, began_ms = cluster.kafka_bootstrap(), time.time_ns() // 1_000_000
    command = [sys.executable, "-m", "tests.cluster.services.kafka.kafka_copier", library, servers]
    with contextlib.ExitStack() as stack:
        pool, enough = stack.enter_context(ThreadPoolExecutor(1)), threading.Event()
        sent = pool.submit(produce, library, servers, enough)
        stack.callback(enough.set)
        copiers = [stack.enter_context(running([*command, "stays"], stdout=subprocess.DEVNULL))]
        for _ in range(
            5
        ):  # it may also end by itself, if the first rebalance aborts its transaction
            with running([*command, "dies"], stdout=subprocess.PIPE) as doomed:
                assert prints_or_ends(doomed, over), f"the copier hangs; the producer: {sent}"
                if doomed.stdout.readline():
                    break
        else:
            pytest.fail("no copier was killed while it had a partition")
        over.wait()
        enough.set()  # not earlier, or a copier that joins late would have nothing to copy

        def is_copied(_):
            if copiers[-1].poll() is not None:
                assert library == "kafka-python", "the copier has ended"
                copiers.append(
                    stack.enter_context(running([*command, "stays"], stdout=subprocess.DEVNULL))
                )
            return sent.done() and len(read(admin, "out")) >= sent.result()

        cluster.wait_for(is_copied, 4 * WAIT_S)
    numbers = list(range(sent.result()))
    assert sorted(read(admin, "in")) == sorted(read(admin, "out")) == numbers
    settled_leaders(cluster, admin, "out")  # librdkafka's search for a time fails if a leader moves
    assert sorted(consume(library, servers, began_ms, len(numbers))) == numbers
    print(f"{library}: {len(numbers)} records; the copier started {len(copiers)} times")


@needs_kcat
def test_kcat_loses_nothing_and_writes_nothing_twice(shaken, home):
    """A consumer of a group may print a record again after a rebalance: kcat commits only now and then."""
    cluster, admin, over = shaken
    # Without -m, kcat gives a whole transaction 5 s, which would test the speed of the machine.
    kcat = ["kcat", "-b", cluster.kafka_bootstrap(), "-q", "-E", "-m", str(int(WAIT_S))]
    group = [
        *kcat,
        "-u",
        "-X",
        "session.timeout.ms=6000",
        "-X",
        "auto.offset.reset=earliest",
        "-G",
        "g",
        "in",
    ]
    began_ms, sent, paths = time.time_ns() // 1_000_000, 0, [home / name for name in "ab"]
    with contextlib.ExitStack() as stack:
        members = [
            stack.enter_context(running(group, stdout=stack.enter_context(x.open("w"))))
            for x in paths
        ]
        command = [*kcat, "-P", "-t", "in", "-K", ":", "-X", "enable.idempotence=true"]
        plain = stack.enter_context(running(command, stdin=subprocess.PIPE, text=True))
        # The faults can keep a member from its first record until they are over.
        while not over.wait(PAUSE_S) or members[0].returncode is None:
            lines = "".join(f"{n}:{n}\n" for n in range(sent, sent + 100))
            print(lines, end="", file=plain.stdin, flush=True)
            atomic = [*kcat, "-P", "-t", "out", "-K", ":", "-X", "transactional.id=kcat"]
            done = subprocess.run(
                atomic, input=lines, text=True, check=False, timeout=WAIT_S, capture_output=True
            )
            assert done.returncode == 0, done.stderr
            sent += 100
            if all(path.stat().st_size for path in paths):
                members[0].kill()
                members[0].wait()
        plain.communicate(timeout=WAIT_S)
        assert (plain.returncode, members[0].poll()) == (0, -9)
        cluster.wait_for(
            lambda _: len({x for path in paths for x in path.read_text().split()}) >= sent, WAIT_S
        )
    assert sorted(read(admin, "in")) == list(range(sent))
    settled_leaders(cluster, admin, "out")  # librdkafka's search for a time fails if a leader moves
    shown = subprocess.check_output(
        [*kcat, "-C", "-t", "out", "-e", "-o", f"s@{began_ms}"], timeout=WAIT_S
    )
    assert sorted(map(int, shown.split())) == list(range(sent))
    print(f"kcat: {sent} records")
