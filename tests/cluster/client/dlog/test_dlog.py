"""The distributed log on real processes: one cluster for the short tests, and long ones with damage."""

import asyncio
import json
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest
from raftdeck import (
    AsyncAdmin,
    AsyncConsumer,
    AsyncProducer,
    Consumer,
    LocalCluster,
    Producer,
    Record,
    Replication,
)

from cluster.client.dlog.coordinators import Ids, SharedMark
from cluster.client.dlog.errors import LogError, TrimmedError
from cluster.client.types import DefiniteError, IndefiniteError
from cluster.common.exits import CommandError
from cluster.emulator.status import dlog
from cluster.services.schemas import subjects
from dashboard.cli.main import main
from dashboard.presenter.history import History
from dashboard.presenter.pages.dlog.page import dlog_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import Picture, Size, View
from node.dlog.ids import TWITTER, IdError
from node.dlog.messages import Append, Seal
from node.dlog.records import Origin, pack
from node.dlog.refusals import Problem
from tests.support.commands import RAFTDECK
from tests.support.dlog import (
    WAIT_S,
    launched,
    numbered,
    read,
    settled_leaders,
    write,
)
from tests.support.hand import PATIENT
from wal.checksum import crc32c

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, dlog_groups=3) as both:
        yield both


@pytest.fixture
def admin(shared):
    yield shared[1]
    for log in shared[1].logs():
        shared[1].remove(log.name)


@pytest.fixture
def cluster(shared):
    return shared[0]


@pytest.fixture
def said(admin, said):
    return lambda line, code=0: said(f"dlog {line}", code)


def test_a_file_comes_back_byte_for_byte_also_after_a_seal(said, tmp_path):
    (tmp_path / "in").write_bytes(b"one\r\n\ntwo\n")
    assert "3 records written" in said(f"produce log --raw --input {tmp_path}/in")
    said("seal log")
    said("produce log k=v --separator =")
    assert said("consume log") == "one\r\n\ntwo\nv\n"
    old, new = map(json.loads, said("consume log --from 2 --json").splitlines())
    assert (new["offset"], new["key"], new["epoch"] > old["epoch"]) == (3, "k", True)
    assert "begins at offset 3" in said("trim log --keep 1")
    assert json.loads(said("describe log --json"))["partitions"][0]["start"] == 3
    assert "keeps 9 s" in said("alter log --retain-s 9")
    assert "N=3 W=2" in said("ls")
    assert "add --yes" in said("rm log", 2)
    said("rm log --yes")
    assert "no log 'log'" in said("consume log", 1)


def test_contradictions_are_refused(said):
    said("create log --partitions 3")
    for line, words in {
        "create x -N 2 -W 3": "must not exceed N",
        "create x -N 4": "need 4 nodes",
        "create x --coordinate": "need 4 nodes",
        "create a/b": "a name must have",
        "alter log --nodes n1,n2,n9": "there is no n9",
        "merge log 0 2": "not neighbours",
        "trim log --before 1": "nothing was trimmed",
        "consume log --from 1": "ends at offset 0",
        "produce log x -p 3": "no partition 3",
        "create x --block 5": "only for --copysets sticky",
    }.items():
        assert words in said(line, 2)


def test_keys_keep_their_order_across_a_split_and_a_merge(admin):
    admin.create("log")
    with (
        Producer(admin.endpoints, "log", timeout=WAIT_S) as producer,
        Consumer(admin.endpoints, "log") as consumer,
    ):
        producer.send_many(numbered(0, 50)).result()
        admin.split("log", 0)
        producer.send_many(numbered(50, 100)).result()
        admin.merge("log", 1, 2)
        producer.send_many(numbered(100, 150))
        entries = [next(iter(consumer)) for _ in range(150)]
    assert {entry.partition for entry in entries} == {0, 1, 2, 3}
    for key in range(7):
        assert [int(x.value or 0) for x in entries if x.key == b"key %d" % key] == [
            *range(key, 150, 7)
        ]


def test_a_killed_sequencer_loses_and_repeats_nothing_and_repairs_itself(cluster, admin):
    admin.create("log")
    (victim,) = settled_leaders(cluster, admin, "log")
    with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
        producer.send_many(numbered(0, 5_000, 1_000))
        cluster.node.kill(f"n{victim}")
        producer.send_many(numbered(5_000, 6_000))
    assert read(admin) == list(range(6_000))
    frame = cluster.wait_for(
        lambda x: (
            [row.phase for row in dlog.partitions(x)] == ["active"] and len(x.reachable()) == 2
        )
    )
    page = "\n".join(map(plain, dlog_page(Picture(frame, History()), View(), Size(80, 20))))
    assert all(words in page for words in ("log/0", "6,000", "write seal read", "no answer", "██"))
    # The node will take the lead back. Its recovery of an open epoch would copy before the repair does.
    admin.seal("log")
    cluster.node.start(f"n{victim}")
    assert dlog.reports(cluster.wait_for(dlog.is_repaired, WAIT_S))[victim].repaired >= 1_000


def test_retention_frees_the_disk_although_an_older_log_stays(cluster, admin):
    admin.create("old")
    write(admin, numbered(0, 3), "old")
    admin.create("log", retain_bytes=1 << 20)
    write(admin, numbered(0, 12_000, 1_000))
    cluster.wait_for(lambda _: admin.offsets("log")[0].start > 10_000, WAIT_S)  # it trims in steps
    cluster.wait_for(lambda _: len([*cluster.spec.data_dir.glob("n*/dlog/*.wal")]) <= 3 * 7, WAIT_S)
    assert 10_000 < read(admin)[0] <= 11_000
    assert read(admin, "old") == [0, 1, 2]
    with pytest.raises(TrimmedError, match="offsets 5 to"):
        read(admin, start={0: 5})
    admin.alter("log", retain_s=1)
    cluster.wait_for(lambda _: not admin.offsets("log")[0], WAIT_S)


def test_compaction_keeps_the_last_record_of_each_key(cluster, admin):
    admin.create("log", compact=True)
    write(admin, [Record(b"-1"), *numbered(0, 100)])
    admin.seal("log")
    cluster.wait_for(lambda _: read(admin) == [-1, *range(93, 100)], WAIT_S)


def test_the_asyncio_clients_keep_all_fields_and_find_a_time(admin):
    async def story():
        async with AsyncAdmin(admin.endpoints, WAIT_S) as own:
            await own.create("log")
            async with AsyncProducer(admin.endpoints, "log") as producer:
                for offset, time_ms in enumerate((10, 30, 20, 40)):
                    assert await producer.send(
                        None, b"k", time_ms=time_ms, headers=(("h", b"1"),)
                    ) == (0, offset)
            start = await own.offsets_at("log", 25)
        async with AsyncConsumer(admin.endpoints, "log", start, follow=False) as consumer:
            return [(entry.time_ms, entry.headers) async for entry in consumer]

    assert asyncio.run(story()) == [(time_ms, (("h", b"1"),)) for time_ms in (30, 20, 40)]


def test_a_client_can_neither_seal_nor_store_what_consumers_cannot_read(admin):
    partition, session = admin.create("log").partitions[0].id, admin.session
    appends = [Append(partition, Origin(), crc32c(x), x) for x in (b"junk", pack([None]), pack([]))]
    for request in (Seal(partition, 99, 1, 0), *appends):
        reply = session.submit(lambda x=request: session.router.ask(x, admin.deadline())).result()
        assert reply.problem is Problem.BAD_REQUEST
    with pytest.raises(TypeError):
        write(admin, [Record("text")])  # type: ignore[arg-type]


def test_a_schema_must_fit_the_earlier_ones(admin):
    def record(*fields):
        return json.dumps({"type": "record", "name": "order", "fields": fields})

    name, count = {"name": "name", "type": "string"}, {"name": "count", "type": "int"}
    first = subjects.register(admin.map, "log", record(name))
    with pytest.raises(LogError, match=r"not backward compatible with version 1.*count"):
        subjects.register(admin.map, "log", record(name, count))
    second = subjects.register(admin.map, "log", record(name, {**count, "default": 1}), "full")
    assert subjects.register(admin.map, "log", record(name)) == first
    assert subjects.versions(admin.map, "log") == [first, second]


def test_of_two_holders_of_a_number_only_one_can_raise_its_mark(admin):
    old, new = SharedMark(admin.map, 99), SharedMark(admin.map, 99)
    new.raise_to(5)
    with pytest.raises(IdError):
        old.raise_to(6)


@pytest.mark.long(3, core=["19"])
@pytest.mark.parametrize("blow", [signal.SIGKILL, signal.SIGSTOP])
def test_only_the_keys_of_a_failed_coordinator_move(home, blow, monkeypatch):
    # A client takes a coordinator for failed after 200 ms, which a busy machine can exceed.
    monkeypatch.setattr("cluster.client.dlog.coordinators.ANSWER_MS", 3_000)
    with launched(home) as (cluster, admin), ExitStack() as stack, Ids(admin.map) as ids:
        command = [
            *RAFTDECK,
            "dlog",
            "coordinator",
            "-c",
            cluster.spec.name,
        ]
        running: list[Any] = []
        for number in range(3):
            running.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
            stack.callback(running[-1].kill)
            assert running[-1].stdout.readline() == b"coordinator %d\n" % number
        before = [ids.take(b"%d" % key).start for key in range(30)]
        running[2].send_signal(blow)
        after = [ids.take(b"%d" % key).start for key in range(30)]
    assert len({*before, *after}) == 60
    moves = {
        (TWITTER.unpack(a)[1], TWITTER.unpack(b)[1]) for a, b in zip(before, after, strict=True)
    }
    assert moves == {(0, 0), (1, 1), (2, 0), (2, 1)}


@pytest.mark.long(10)
@pytest.mark.parametrize("how", [Replication(), Replication(1, 1, 1, "record")])
def test_records_survive_if_all_nodes_are_replaced(home, how):
    with launched(home) as (cluster, admin):
        admin.create("log", replication=how)
        write(admin, numbered(0, 30_000, 1_000))
        for victims in ("n1", "n2,n3"):
            cluster.node.replace(victims)
        write(admin, numbered(30_000, 30_001))
        assert read(admin) == list(range(30_001))


@pytest.mark.long(3, core=True)
def test_a_node_whose_records_were_deleted_does_not_start(home):
    with launched(home) as (cluster, admin):
        admin.create("log", replication=Replication(3, 3))
        write(admin, numbered(0, 1))
        cluster.node.kill("n2")
        shutil.rmtree(cluster.spec.node_dir(2) / "dlog")
        with pytest.raises(CommandError, match=r"node replace n2\)"):
            cluster.node.start("n2")


@pytest.mark.long(3)
def test_errors_say_whether_a_record_may_be_in_the_log(home):
    with launched(home, preferred_leader=1, **PATIENT) as (cluster, admin):
        admin.create("log", replication=Replication(3, 3))
        cluster.wait_for(lambda _: admin.describe("log")[0].now.sequencer == 1, WAIT_S)
        cluster.disk.stall("n3", seconds=60)
        with pytest.raises(IndefiniteError):
            write(admin, numbered(0, 1), timeout=1)
        cluster.node.kill("n3")
        with pytest.raises(DefiniteError, match="n3 down"):
            write(admin, numbered(1, 2), timeout=1)
        cluster.node.start("n3")
        write(admin, numbered(2, 3))
        assert read(admin) in ([0, 2], [2])


@pytest.mark.long(30)
@pytest.mark.alone
def test_the_lab_loses_what_it_must_and_the_benches_run(home, capfd):
    def report(line):
        main([*line.split(), "--json", "--data", str(home)])
        return json.loads(capfd.readouterr().out)

    lab = report("dlog lab -n 7 --rounds 1")
    assert lab["ratios"][0]["holds"]
    assert lab["rows"][1]["lost"] > 0
    assert report("bench ids --quick")["ratios"][0]["holds"]
    rows = [row for row in report("bench dlog --quick")["rows"] if row["section"] == "quorums"]
    assert [row["worked"] for row in rows] == [[n > 0 for n in row["promised"][1:]] for row in rows]


@pytest.mark.long(10)
@pytest.mark.parametrize("is_sealed", [False, True])
def test_a_node_that_has_the_only_copies_leaves_only_after_it_has_answered(home, is_sealed):
    with launched(home, 4) as (cluster, admin):
        admin.create("log", nodes=(4,))
        write(admin, numbered(0, 1_000))
        if is_sealed:
            admin.alter("log", nodes=(1,))
            admin.seal("log")
        cluster.node.pause("n4", seconds=6)
        cluster.node.remove("n4")
        assert read(admin) == list(range(1_000))


def test_a_producer_learns_of_the_partitions_of_a_split(admin):
    admin.create("log")
    with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
        admin.split("log", 0)
        assert producer.send(b"1", partition=2).result() == (2, 0)


@pytest.mark.long(10)
def test_records_also_leave_the_node_that_has_taken_them_over(home):
    with launched(home, 5) as (cluster, admin):
        admin.create("log", nodes=(1,))
        write(admin, numbered(0, 100))
        cluster.node.stop("n2", seconds=6)  # it takes the place of n1
        cluster.node.remove("n1")
        assert read(admin) == list(range(100))
        cluster.node.remove("n2")
        assert read(admin) == list(range(100))


@pytest.mark.long(3, core=True)
def test_a_log_can_be_read_if_too_few_nodes_are_left_to_write(home):
    with launched(home) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 10))
        with pytest.raises(CommandError, match=r"needs 2 running nodes.*raftdeck node add"):
            cluster.node.remove("n2,n3")
        cluster.node.remove("n2,n3", logs="stop")
        assert read(admin) == list(range(10))


@pytest.mark.long(3)
def test_dead_nodes_that_a_log_needs_leave_only_if_the_loss_is_accepted(home, capfd):
    with launched(home, 5, preferred_leader=1, **PATIENT) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 10))
        # An idle group moves to its preferred leader, and that would begin an epoch on other nodes.
        cluster.wait_for(lambda x: [row.sequencer for row in dlog.partitions(x)] == [1], WAIT_S)
        now = admin.seal("log")[0].now
        cluster.wait_for(dlog.is_repaired, WAIT_S)
        dead = ",".join(f"n{node}" for node in now.nodes if node != now.sequencer)
        cluster.node.kill(dead)
        cluster.wait_for(lambda x: bool(dlog.stopped(x)), WAIT_S, "the log is not stopped")
        for verb in (cluster.node.remove, cluster.node.replace):
            with pytest.raises(CommandError, match=f"log log would stop.*node start {dead}"):
                verb(dead)
        line = ["node", "replace", dead, "-c", cluster.spec.name]
        assert (main(line), "--logs stop" in capfd.readouterr().err) == (6, True)
        assert admin.members() == [1, 2, 3, 4, 5]
        assert main([*line, "--logs", "stop"]) == 0
        admin.seal("log", accept_loss=True)
        write(admin, numbered(10, 11))
        assert read(admin) == list(range(11))


@pytest.mark.long(3)
def test_a_log_survives_two_deaths_with_a_new_epoch_between_them(home):
    with launched(home, 5) as (cluster, admin):
        admin.create("log")
        now = admin.describe("log")[0].now
        victim = next(node for node in now.nodes if node != now.sequencer)
        cluster.node.kill(victim)
        now = admin.seal("log")[0].now
        assert victim not in now.nodes
        cluster.node.kill(now.sequencer)
        write(admin, numbered(0, 1))


@pytest.mark.long(10)
def test_a_leaving_node_that_dies_with_the_only_copies_is_waited_for(home):
    with launched(home, 5) as (cluster, admin), ThreadPoolExecutor(1) as pool:
        admin.create("log", nodes=(1,))
        write(admin, numbered(0, 100))
        cluster.node.stop("n2")  # it takes the place of n1
        with LocalCluster(cluster.run_dir) as own:
            removal = pool.submit(own.node.remove, "n1")
            cluster.wait_for(lambda x: [y.nodes for y in dlog.partitions(x)] == [(2,)], WAIT_S)
            cluster.node.kill("n1")
            cluster.node.start("n2")
            cluster.wait_for(lambda x: bool(dlog.missing_records(x)) or removal.done(), WAIT_S)
            cluster.node.start("n1")
            removal.result(WAIT_S)
        assert read(admin) == list(range(100))
