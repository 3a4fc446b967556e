"""Transactions over logs, consumer groups and Percolator, on real processes."""

import contextlib
import dataclasses
import json
import shlex
import shutil
import subprocess
import time

import pytest
from raftdeck import (
    Admin,
    Consumer,
    GroupConsumer,
    LocalCluster,
    Percolator,
    Producer,
    Record,
    Store,
    TransactionalProducer,
)

from cluster.client.dlog.errors import (
    AbortedError,
    DivergedError,
    FencedError,
    LogError,
    RebalancedError,
)
from cluster.client.dlog.groups import key_of
from cluster.client.dlog.percolator.timestamps import SOURCES, Timestamps
from cluster.client.dlog.percolator.transaction import Transaction
from cluster.client.dlog.transactions import Transactions, producer_of
from cluster.client.store import with_prefix
from cluster.emulator.supervisor.children.environment import module_environment
from dashboard.cli.main import main
from node.kv.model import Compact, Delete, Grant, Put, RefusedError, Txn
from node.kv.reserved import Scope
from tests.support.commands import RAFTDECK
from tests.support.dlog import WAIT_S, launched, numbered, read, write
from tests.support.waiting import until

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, dlog_groups=3, groups=2) as both:
        yield both


@pytest.fixture
def cluster(shared):
    return shared[0]


@pytest.fixture
def admin(shared):
    shared[1].create("log")
    yield shared[1]
    for log in shared[1].logs():
        shared[1].remove(log.name)


@pytest.fixture
def producer_for(admin):
    with contextlib.ExitStack() as stack:
        yield lambda name="p", expire_s=WAIT_S: stack.enter_context(
            TransactionalProducer(admin.endpoints, name, expire_s=expire_s, timeout=WAIT_S)
        )


def left_open(producer, value):
    """Return a transaction that has written one record."""
    stack = contextlib.ExitStack()
    stack.enter_context(producer.transaction())
    producer.send("log", value, b"key").result()
    return stack


def polled(consumer, count):
    entries: list = []
    while len(entries) < count:
        entries += consumer.poll()
    return [int(entry.value) for entry in entries]


@pytest.mark.long(10)
def test_consumers_wait_at_an_open_transaction_and_skip_an_aborted_one(admin, producer_for):
    first, second = producer_for("first"), producer_for("second")
    with first.transaction():
        first.send("log", b"1").result()
        with pytest.raises(KeyError), left_open(second, b"2"):
            raise KeyError
        write(admin, numbered(3, 4))
        admin.seal("log")
        assert (read(admin), read(admin, committed=False)) == ([], [1, 2, 3])
    with second.transaction():
        second.send("log", b"4")
    assert (read(admin), read(admin, start={0: 1})) == ([1, 3, 4], [3, 4])


@pytest.mark.long(3)
def test_a_new_producer_fences_the_old_one_and_aborts_its_transaction(admin, producer_for):
    zombie = producer_for()
    transaction = left_open(zombie, b"1")
    left_open(producer_for(), b"2").close()
    with pytest.raises(FencedError):
        transaction.close()
    with pytest.raises(FencedError):
        left_open(zombie, b"3")
    assert read(admin) == [2]


@pytest.mark.long(3)
def test_a_consumer_aborts_an_expired_transaction_and_its_producer_goes_on(admin, producer_for):
    slow = producer_for(expire_s=2)
    transaction = left_open(slow, b"1")
    write(admin, numbered(2, 3))
    with Consumer(admin.endpoints, "log") as consumer:
        assert polled(consumer, 1) == [2]
    with pytest.raises(AbortedError, match="longer than 2 s"):
        transaction.close()
    left_open(slow, b"3").close()
    assert read(admin) == [2, 3]


@pytest.mark.long(1)
def test_a_split_waits_for_a_transaction_whose_producer_is_gone(admin, producer_for):
    transaction = left_open(producer_for(expire_s=1), b"1")
    admin.split("log", 0)
    write(admin, numbered(2, 3))
    assert read(admin) == [2]
    with pytest.raises(AbortedError):
        transaction.close()


@pytest.mark.long(1)
def test_compaction_lets_no_aborted_record_replace_a_committed_one(cluster, admin, producer_for):
    admin.remove("log")
    admin.create("log", compact=True)
    producer = producer_for()
    for value in (b"1", b"2"):
        left_open(producer, value).close()
    with pytest.raises(KeyError), left_open(producer, b"3"):
        raise KeyError
    write(admin, [Record(b"4".ljust(1_000))])
    admin.seal("log")
    cluster.wait_for(lambda _: read(admin) == [2, 4], WAIT_S)


@pytest.mark.long(3)
def test_offsets_commit_with_the_records_unless_the_group_has_moved_on(admin, producer_for):
    admin.create("in", 2)
    write(admin, numbered(0, 20), "in")
    producer = producer_for()
    with GroupConsumer(admin.endpoints, "in", "g", session_s=WAIT_S) as first:
        records = [Record(b"%d" % n) for n in polled(first, 20)]
        with GroupConsumer(admin.endpoints, "in", "g", session_s=WAIT_S) as second:
            with pytest.raises(RebalancedError), producer.transaction(first):
                producer.send_many("log", records)
            for member in (first, second):
                while not (entries := member.poll()):
                    pass
                with producer.transaction(member):
                    producer.send_many("log", [Record(entry.value) for entry in entries])
            assert sorted(first.partitions + second.partitions) == [0, 1]
    assert sorted(read(admin)) == list(range(20))
    with GroupConsumer(admin.endpoints, "in", "g", follow=False) as third:
        assert (third.poll(WAIT_S), third.has_ended) == ([], True)


@pytest.mark.long(1)
def test_the_verbs_commit_and_continue(admin, said):

    assert "3 records committed" in said("dlog produce log a b c --transaction verb")
    assert said("dlog consume log --group a/b -n 1") == "a\n"
    (row,) = json.loads(said("dlog groups --json"))["groups"]
    assert (row["group"], row["offset"], row["lag"]) == ("a/b", 1, 3)
    assert [said("dlog consume log --group a/b") for _ in range(2)] == ["b\nc\n", ""]
    assert any("verb" in x and "committed" in x for x in said("dlog transactions").splitlines())


@pytest.mark.long(3, core=True)
@pytest.mark.linux
def test_a_group_commits_only_what_was_read_from_its_pipe(cluster, admin, said):
    said("dlog produce log a b c d e")
    words = "dlog", "consume", "log", "--group", "piped", "-c", str(cluster.spec.data_dir)
    line = shlex.join((*RAFTDECK, *words))
    for reader, expected in (("true", ""), ("head -1", "a\n"), ("head -2", "b\nc\n")):
        done = subprocess.run(
            ["/bin/sh", "-c", f"{line} | {reader}"],
            env=module_environment(), capture_output=True, text=True, check=True, timeout=WAIT_S,
        )  # fmt: skip
        assert (done.stdout, done.stderr) == (expected, "")
    assert said("dlog consume log --group piped") == "d\ne\n"


@pytest.mark.long(3)
@pytest.mark.parametrize("source", SOURCES)
def test_percolator_reads_a_snapshot_and_the_first_committer_wins(cluster, source):
    with Percolator(cluster.endpoints(), source, timeout=WAIT_S) as store:
        with store.transaction() as first:
            first.put(b"a", b"1")
            first.put(b"b", b"1")
        with contextlib.ExitStack() as stack:
            old = stack.enter_context(store.transaction())
            assert old.get(b"a") == b"1"
            with store.transaction() as new:
                new.put(b"a", None)
                new.put(b"b", b"2")
            assert old.get(b"b") == b"1"
            old.put(b"0", b"3")
            old.put(b"b", b"3")
            with pytest.raises(AbortedError, match="has written b'b'"):
                stack.close()
        with store.transaction() as last:
            assert [last.get(key) for key in (b"0", b"a", b"b")] == [None, None, b"2"]
            with pytest.raises(LogError, match="at most"):
                last.put(b"a", bytes(10_000))


@pytest.mark.long(100)
def test_only_independent_clocks_break_snapshot_isolation(home, capfd):
    def rows(line):
        main([*line.split(), "--json", "--data", str(home)])
        return json.loads(capfd.readouterr().out)["rows"]

    broken = {(x["section"], x["who"]) for x in rows("bench skew --quick") if x["anomalies"]}
    # A busy machine runs too few real transactions to meet an anomaly for sure.
    assert broken - {("real", "snowflake")} == {("simulated", "snowflake")}
    assert all(row["p50_ms"] > 0 for row in rows("bench exactly-once --rounds 1"))


@pytest.mark.long(1)
def test_records_of_an_earlier_generation_cannot_commit_in_a_later_one(admin, producer_for):
    write(admin, numbered(0, 3))
    with GroupConsumer(admin.endpoints, "log", "twice", session_s=WAIT_S) as consumer:
        assert polled(consumer, 3) == [0, 1, 2]
        GroupConsumer(admin.endpoints, "log", "twice").close()
        assert polled(consumer, 3) == [0, 1, 2]
        with pytest.raises(RebalancedError), producer_for().transaction(consumer):
            pass
        assert polled(consumer, 3) == [0, 1, 2]
        consumer.commit()


@pytest.mark.long(1)
def test_an_idle_member_reads_the_map_only_when_it_is_told_of_a_change(admin, monkeypatch):
    admin.create("two", 2)
    with GroupConsumer(admin.endpoints, "two", "told", session_s=WAIT_S) as first:
        first.poll(0.3)  # it hears of its own joining
        looks, agree = [], first._agree
        monkeypatch.setattr(first, "_agree", lambda: looks.append(1) or agree())
        first.poll(0.6)
        assert len(looks) <= 1, "that news may come late"
        with GroupConsumer(admin.endpoints, "two", "told", session_s=WAIT_S):
            deadline = time.monotonic() + WAIT_S / 4
            while len(first.partitions) == 2:
                assert time.monotonic() < deadline
                first.poll(0.05)


@pytest.mark.long(1)
def test_a_group_chooses_the_latest_offset_only_once(admin):
    write(admin, numbered(0, 1))
    with GroupConsumer(admin.endpoints, "log", "latest", start="latest") as consumer:
        write(admin, numbered(1, 2))
        consumer.rewind()
        assert [entry.value for entry in consumer.poll(WAIT_S / 4)] == [b"1"]


@pytest.mark.long(3)
def test_one_group_reads_two_logs_and_waits_for_the_share_of_a_dead_member(admin):
    admin.create("wide", 2)
    write(admin, numbered(0, 20), "wide")
    store = Store(admin.map)
    with GroupConsumer(admin.endpoints, "log", "both", session_s=WAIT_S):
        store.do(Put(key_of("both", "members/0"), b"wide", store.do(Grant(2)).lease))
        with GroupConsumer(admin.endpoints, "wide", "both", follow=False, session_s=5) as consumer:
            values = set[int]()
            while not consumer.has_ended:
                values.update(int(entry.value or 0) for entry in consumer.poll())
    assert values == set(range(20))


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.long(1, core=True)
def test_all_pages_of_a_prefix_are_read_at_one_revision(admin, compacts):
    keys = [b"/pages/%d" % n for n in range(8)]
    for key in keys:
        admin.map.put(key, bytes(400_000))
    shared, asked = admin.session.map_of(admin.map), []
    do = shared.do

    async def do_and_write(subject):
        asked.append(subject)
        if len(asked) == 2:
            Store(admin.map).do(Txn(then=[Put(key, b"new") for key in (keys[0], keys[-1])]))
            if compacts:
                with contextlib.suppress(RefusedError):  # the cluster was faster
                    Store(admin.map).do(Compact(admin.map.put(b"/other", b"").revision))
        return await do(subject)

    shared.do = do_and_write
    found = admin.session.run(shared.below, b"/pages/")
    Store(admin.map).do(Delete(b"/pages/", b"/pages0"))
    assert (len(asked) > 1, len(found)) == (True, 8)
    assert found[b"0"].value[:3] == found[b"7"].value[:3]


@pytest.mark.parametrize("later", [0, 1])
@pytest.mark.long(1)
def test_a_commit_fails_if_the_cluster_has_forgotten_the_transaction(admin, producer_for, later):
    """The key of the transactional id goes back, as in a restore. It tells of an earlier commit."""
    producer, key = producer_for("restored"), b"/dlog/transactions/%d" % producer_of("restored")
    left_open(producer, b"1").close()
    copy = admin.map.get(key).item.value
    for _ in range(later):
        left_open(producer, b"1").close()
    transaction = left_open(producer, b"2")
    admin.map.put(key, copy)
    with pytest.raises(AbortedError, match="restored"):
        transaction.close()
    left_open(producer, b"3").close()
    assert read(admin) == [1] * (1 + later) + [3]


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.long(1)
def test_a_producer_is_fenced_although_a_restore_gives_its_epoch_to_another(
    admin, producer_for, monkeypatch, has_failed
):
    """All happens within one second of the clock, so the epoch cannot tell the two apart."""
    monkeypatch.setattr("cluster.client.dlog.transactions._epoch_at", lambda wall_ms: 1)
    name = f"twin {has_failed}"
    old = producer_for(name)
    if has_failed:  # it asks for the next epoch before its next transaction
        with pytest.raises(KeyError), old.transaction():
            raise KeyError
    admin.map.delete(b"/dlog/transactions/%d" % producer_of(name))
    new = producer_for(name)
    with pytest.raises(FencedError):
        left_open(old, b"1").close()
    left_open(new, b"2").close()
    assert read(admin) == [2]


@pytest.mark.parametrize("lost", ["a record", "the last write before the decision"])
@pytest.mark.long(1)
def test_a_transaction_is_aborted_if_a_restore_takes_back_a_part(
    admin, producer_for, monkeypatch, lost
):
    monkeypatch.setattr("cluster.client.dlog.transactional.RESTART_S_MIN", 0)
    producer, key = producer_for(lost), b"/dlog/transactions/%d" % producer_of(lost)
    transaction = left_open(producer, b"1")
    copied, confirm = admin.map.get(key).item.value, Transactions.confirm

    async def restored(self, holder, number, written):
        if lost == "a record":
            written = {partition: offset + 1 for partition, offset in written.items()}
        await confirm(self, holder, number, written)
        if lost != "a record":
            admin.map.put(key, copied)

    with monkeypatch.context() as patch:
        patch.setattr(Transactions, "confirm", restored)
        with pytest.raises(AbortedError, match="no longer in the cluster"):
            transaction.close()
    left_open(producer, b"2").close()
    assert read(admin) == [2]


@pytest.mark.long(1)
def test_a_member_cannot_commit_in_another_generation_with_the_same_number(admin):
    write(admin, numbered(0, 3))
    with GroupConsumer(admin.endpoints, "log", "again", session_s=WAIT_S) as old:
        assert polled(old, 3) == [0, 1, 2]
        store = Store(admin.map, scope=Scope.INTERNAL)
        store.do(Delete(*with_prefix(key_of("again", ""))))  # as before its first member
        with GroupConsumer(admin.endpoints, "log", "again", session_s=WAIT_S) as new:
            assert new.generation == old.generation
            with pytest.raises(RebalancedError):
                old.commit()


@pytest.mark.long(1)
def test_percolator_aborts_if_its_counter_has_gone_back(admin):
    shared = admin.session.map_of(admin.map)
    timestamps = Timestamps(shared, "central")
    transaction = Transaction(shared, timestamps, 1)
    admin.session.run(transaction.begin)
    transaction._start += 1_000  # it began in a future that a restore has undone
    transaction.put(b"restored", b"1")
    with pytest.raises(AbortedError, match="restored since"):
        admin.session.run(transaction.commit)


@pytest.mark.long(10)
def test_open_clients_take_nothing_of_a_restored_cluster_for_their_own(home):
    data, copy = home / "data", home / "copy"
    with launched(home) as (cluster, admin):
        spec = cluster.spec
        admin.create("log")
        write(admin, numbered(0, 2))
    shutil.copytree(data, copy)
    with contextlib.ExitStack() as stack:
        with LocalCluster.launch(spec) as cluster:
            endpoints = cluster.endpoints()
            plain = stack.enter_context(Producer(endpoints, "log", timeout=WAIT_S))
            plain.send(b"2").result()
            consumer = stack.enter_context(Consumer(endpoints, "log", timeout=WAIT_S))
            assert polled(consumer, 3) == [0, 1, 2]
            old = stack.enter_context(TransactionalProducer(endpoints, "p", timeout=WAIT_S))
        shutil.rmtree(data)
        shutil.copytree(copy, data)
        with LocalCluster.launch(spec), Admin(endpoints, WAIT_S) as admin:
            with TransactionalProducer(endpoints, "p", timeout=WAIT_S) as new:
                left_open(new, b"3").close()
                with pytest.raises(FencedError):
                    left_open(old, b"4").close()
            plain.send(b"5").result()
            assert read(admin) == [0, 1, 3, 5]
            with pytest.raises(DivergedError, match="offset 2"):
                polled(consumer, 1)


HOUR_MS = 3_600_000


@pytest.mark.long(1)
def test_a_group_member_does_not_carry_its_offsets_into_a_new_log_of_the_same_name(admin):
    write(admin, numbered(0, 5))
    with GroupConsumer(admin.endpoints, "log", "renewed", session_s=WAIT_S) as member:
        until(member.poll)
        member.commit()
        member.rewind()
        admin.remove("log")
        admin.create("log")
        write(admin, numbered(0, 7))
        assert [int(x.value) for x in until(member.poll)] == [*range(7)]


@pytest.mark.long(1)
def test_a_transaction_expires_although_its_producers_clock_is_ahead(admin):
    run = admin.session.run
    ahead = admin.transactions.through(admin.session.map_of(admin.map).ahead(HOUR_MS))
    run(ahead.extend, run(ahead.start, "ahead", 100))
    until(lambda: run(admin.transactions.state, "ahead").outcome == "abort", 20)


def percolating(admin, source, ahead_ms=0):
    """Return a function that begins the transactions of one client."""
    shared = admin.session.map_of(admin.map).ahead(ahead_ms)
    timestamps = Timestamps(shared, source)

    def begin():
        transaction = Transaction(shared, timestamps, time.monotonic_ns(), 100)
        admin.session.run(transaction.begin)
        return transaction

    return begin


def commit(admin, transaction, **values):
    for key, value in values.items():
        transaction.put(key.encode(), value)
    admin.session.run(transaction.commit)


@pytest.mark.long(1)
@pytest.mark.parametrize("source", SOURCES[1:])
def test_a_version_from_a_clock_that_is_ahead_blocks_no_key(admin, source):
    run = admin.session.run
    commit(admin, percolating(admin, source, HOUR_MS)(), future=b"1")
    reader = percolating(admin, source)()
    assert (run(reader.get, b"future"), run(reader.get, b"left")) == (b"1", None)
    commit(admin, percolating(admin, source)(), left=b"1", right=b"1")
    assert run(reader.get, b"right") is None  # its snapshot is in the future, and still holds
    begin = percolating(admin, source)
    with pytest.raises(AbortedError):
        commit(admin, begin(), future=b"2")
    commit(admin, begin(), future=b"2")
    assert run(percolating(admin, source)().get, b"future") == b"2"


@pytest.mark.long(1)
@pytest.mark.parametrize("source", ["central", "hlc"])
def test_the_lock_of_a_dead_client_expires_although_its_clock_was_ahead(admin, source):
    expires_ms = int(1000 * time.time()) + HOUR_MS
    row = {"lock": [7, 1, None, "ZGVhZA==", [], expires_ms]}  # its primary is the key itself
    admin.map.put(f"/percolator/{source}/dead".encode(), json.dumps(row).encode())
    begin = percolating(admin, source)
    commit(admin, begin(), dead=b"free")
    assert admin.session.run(begin().get, b"dead") == b"free"


@pytest.mark.long(1)
def test_a_trim_passes_a_transaction_only_when_it_has_expired(admin, producer_for):
    with left_open(producer_for(), b"1"):
        assert admin.trim("log", 0, 1) == 0
    with pytest.raises(AbortedError), left_open(producer_for(expire_s=1), b"2"):
        until(lambda: admin.trim("log", 0, 3) == 3)


@pytest.mark.long(30)
def test_a_commit_wait_client_warns_once_when_it_continues_as_hlc(admin, caplog):
    commit(admin, percolating(admin, "commit-wait", HOUR_MS)(), warns=b"1")
    with Percolator(dataclasses.replace(admin.endpoints, groups=1), "commit-wait") as store:
        for _ in range(2):
            with store.transaction() as transaction:
                transaction.get(b"warns")
    assert caplog.text.count("continues as hlc") == 1
