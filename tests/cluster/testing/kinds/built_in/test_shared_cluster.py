"""`shared=True`: the next test gets the same cluster empty, or a new one, and never a dirty one."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys

import psutil
import pytest

from cluster.client.dlog.admin import Admin
from cluster.client.store import Store
from cluster.client.types import Range
from cluster.common.exits import UsageError
from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.kinds.built_in.pool import ClusterPool
from node.kv.model import Alarm, Grant, Put, ReadEvents, ReadSummary, RefusedError, Select

pytestmark = pytest.mark.process


@pytest.fixture
def deck(tmp_path):
    with ClusterPool(tmp_path / "pool") as pool:
        yield Deck(tmp_path, pool=pool)
    assert not list((tmp_path / "pool").glob("*"))


def story(deck):
    return " ".join(text for _, text in deck.results[-1].evidence.story)


@pytest.mark.long(10)
def test_the_next_test_gets_the_same_cluster_empty_and_healthy(deck):
    with deck.cluster(3, shared=True) as first, first.client() as client:
        store = Store(client)
        revision = store.do(Put(b"leased", b"old", store.do(Grant(600)).lease)).revision
        with Admin(first.endpoints()) as admin:
            admin.create("orders")
        store.do(Alarm(1, "NOSPACE"))
        first.node.kill("leader")
    with deck.cluster(3, shared=True) as second, second.client() as client:
        assert second.supervisor_pid == first.supervisor_pid
        assert len(second.frame().healthy()) == 3
        assert (second.faults(), client.range(Range()).items) == ((), ())
        assert not [event for event in second.events() if event.cause == "user"]
        summary = Store(client).do(ReadSummary(leases=True))
        assert [*summary.leases, *summary.alarms] == []
        assert not Store(client).do(ReadEvents(b"\1", b"\0", summary.revision)).events
        with pytest.raises(RefusedError, match="compacted"):
            Store(client).do(Select(b"leased", revision=revision))
        with Admin(second.endpoints()) as admin:
            admin.create("orders")
            assert admin.offsets("orders") == {0: range(0)}
    assert [len(result.evidence.faults) for result in deck.results] == [1, 0]
    evidence = deck.results[1].evidence
    assert all(record.unix_ms >= evidence.began_unix_ms for record in evidence.messages)


def test_sharing_needs_the_fixture(tmp_path):
    with pytest.raises(UsageError, match="fixture"), Deck(tmp_path).cluster(shared=True):
        pass


@pytest.mark.long(10)
def test_a_node_is_replaced_after_an_earlier_test_had_a_log(deck):
    with deck.cluster(3, shared=True) as cluster, Admin(cluster.endpoints()) as admin:
        admin.create("old")
    with deck.cluster(3, shared=True) as cluster:
        cluster.node.replace("n1")
        assert cluster.frame().voters() == (2, 3, 4)
    assert "was emptied" in story(deck)


@pytest.mark.long(3)
def test_the_keys_of_all_groups_are_removed(deck):
    pids = set()
    for _ in range(2):
        with deck.cluster(1, groups=4, shared=True) as cluster, cluster.client() as client:
            pids.add(cluster.supervisor_pid)
            assert not client.range(Range()).items
            client.put_many((b"%d" % n, b"old") for n in range(40))
    assert len(pids) == 1


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("act", "settings", "reason"),
    [
        (lambda cluster: cluster.add_nodes(), {}, "its members had changed"),
        (lambda cluster: cluster.clock.jump("all"), {}, "a test used `clock jump`"),
        (lambda _: None, {"groups": 2}, "it had other settings"),
    ],
)
def test_what_cannot_be_undone_leads_to_a_new_cluster(deck, act, settings, reason):
    with deck.cluster(1, shared=True) as first:
        act(first)
    with deck.cluster(1, shared=True, **settings) as second:
        assert not psutil.pid_exists(first.supervisor_pid)
        assert len(second.frame().nodes) == 1
    assert reason in story(deck)


@pytest.mark.long(3)
def test_the_idle_cluster_does_not_keep_its_name_from_a_test_that_does_not_share(deck):
    with deck.cluster(1, shared=True, name="mine") as first:
        pass
    with deck.cluster(1, name="mine"):
        assert not psutil.pid_exists(first.supervisor_pid)


@pytest.mark.long(3)
def test_a_cluster_that_ended_between_two_tests_is_replaced(deck):
    with deck.cluster(1, shared=True) as first:
        supervisor = psutil.Process(first.supervisor_pid)
    supervisor.terminate()
    supervisor.wait(60)
    with deck.cluster(1, shared=True) as second:
        assert second.supervisor_pid != first.supervisor_pid
    assert "could not be emptied" in story(deck)


@pytest.mark.long(3)
def test_a_run_that_does_not_pass_stops_the_cluster_and_keeps_its_data(deck):
    with pytest.raises(VerdictError, match="no effect"), deck.cluster(1, shared=True) as cluster:
        cluster.disk.at("n1", "snap.rename.before", "kill")  # it writes no snapshot
    assert not psutil.pid_exists(cluster.supervisor_pid)
    assert (deck.results[0].directory / "data/n1/wal").is_dir()


@pytest.mark.long(10)
def test_etcd_is_emptied_and_a_forgotten_client_does_not_reach_the_next_test(deck):
    pytest.importorskip("aetcd", reason="not installed: the extra `etcd`")
    from cluster.client.etcd import Gateway

    pids = []
    with contextlib.ExitStack() as forgotten:
        for number in range(3):
            with deck.etcd(1, shared=True) as cluster:
                pids.append(cluster.supervisor_pid)
                host, port = cluster.etcd_endpoints()[1].split(":")
                if number == 1:
                    forgotten.enter_context(socket.create_connection((host, int(port))))
                client = Gateway([int(port)], timeout_s=30)
                assert client.get(b"key").item is None
                client.put(b"key", b"old")
    assert pids[0] == pids[1] != pids[2]
    assert "still connected" in story(deck)


@pytest.mark.long(10)
def test_topics_groups_and_transactions_of_kafka_are_removed(deck):
    kafka = pytest.importorskip("confluent_kafka", reason="not installed: the extra `peers`")
    from confluent_kafka.admin import AdminClient

    def use(servers):
        settings = {"bootstrap.servers": servers}
        admin = AdminClient(settings)
        assert not admin.list_topics(timeout=30).topics
        assert not admin.list_consumer_groups().result(30).valid
        assert not admin.describe_consumer_groups(["billing"])["billing"].result(30).members
        producer = kafka.Producer(settings | {"transactional.id": "copier"})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("orders", b"pizza")
        producer.commit_transaction(30)
        producer.begin_transaction()
        producer.produce("orders", b"left open")
        producer.flush(30)
        settings |= {"group.id": "billing", "auto.offset.reset": "earliest"}
        # A static member stays in its group after `close`.
        settings |= {"group.instance.id": "static", "session.timeout.ms": 300_000}
        with contextlib.closing(kafka.Consumer(settings)) as consumer:
            consumer.list_topics(timeout=30)  # a join during its bootstrap can hang librdkafka
            consumer.subscribe(["orders"])
            record = consumer.poll(60)
            assert (record.offset(), record.value()) == (0, b"pizza")
            consumer.commit(record, asynchronous=False)

    pids = set()
    for _ in range(2):
        with deck.kafka(3, shared=True) as cluster, cluster.client() as client:
            pids.add(cluster.supervisor_pid)
            assert not client.range(Range()).items
            use(cluster.kafka_bootstrap())
    assert len(pids) == 1, story(deck)


USERS_TESTS = """
import os, pytest

@pytest.fixture
def deck(raftdeck):
    with raftdeck.cluster(1, shared=True) as cluster:
        yield cluster

@pytest.mark.parametrize("number", range(3))
def test_it(deck, number):
    with open(os.environ["PYTEST_XDIST_WORKER"], "a") as seen:
        print(deck.supervisor_pid, file=seen)
    assert number != 1
"""


@pytest.mark.long(30)
def test_workers_of_xdist_share_until_a_test_fails_and_leave_no_process(tmp_path):
    (tmp_path / "test_mine.py").write_text(USERS_TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-n2", "--dist=each", "--basetemp=base"]
    environment = {name: text for name, text in os.environ.items() if "PYTEST" not in name}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert "2 failed, 4 passed" in done.stdout, done.stdout
    assert len({*re.findall(r"raftdeck: seed \d+, report: .*report.html", done.stdout)}) == 2
    workers = [(tmp_path / name).read_text().split() for name in ("gw0", "gw1")]
    assert all(first == second != third for first, second, third in workers)
    pids = {int(pid) for worker in workers for pid in worker}
    assert len(pids) == 4
    assert not any(map(psutil.pid_exists, pids))


FAILING_TESTS = """
import pytest

@pytest.fixture(params=[False, True], ids=["own", "shared"])
def deck(raftdeck, request):
    with raftdeck.cluster(1, shared=request.param) as cluster:
        yield cluster

def test_fails(deck):
    raise KeyError("pizza")

def test_passes(deck):
    pass
"""


@pytest.mark.long(10)
def test_the_report_of_a_fixtures_cluster_names_the_failure_of_the_test(tmp_path):
    (tmp_path / "test_mine.py").write_text(FAILING_TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "--basetemp=base", "--raftdeck-out=out"]
    environment = {name: text for name, text in os.environ.items() if "PYTEST" not in name}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert "2 failed, 2 passed in" in done.stdout, done.stdout
    runs = list((tmp_path / "out").iterdir())
    assert len(runs) == 4
    for run in runs:
        has_failed = "test_fails" in run.name
        verdict = "fail" if has_failed else "pass"
        assert f"<title>{verdict}: " in (run / "report.html").read_text()
        checks = json.loads((run / "results.json").read_text())["checks"]
        wrong = [(one["name"], one["reason"]) for one in checks if one["verdict"] != "pass"]
        assert wrong == [("the test", "KeyError: 'pizza'")] * has_failed
        assert (run / "data").exists() == has_failed
        assert (f"report: {run}/report.html" in done.stdout) == has_failed
