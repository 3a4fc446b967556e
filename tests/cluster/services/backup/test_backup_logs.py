"""Records, group offsets, transactions, the archive and views in backups, recoveries and `check`."""

import fcntl
import os
import shutil
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from raftdeck import (
    GroupConsumer,
    Record,
    TransactionalProducer,
    Warehouse,
)

from cluster.client.dlog.errors import DataLossError
from cluster.emulator.status.dlog import reports
from cluster.services.backup import save as saving
from cluster.services.backup.archive import Backup
from cluster.services.backup.restore import losses_of, new_cluster, restore_cluster
from cluster.services.schemas import subjects
from cluster.services.sql.catalog import DIRECTORY, Catalog, View
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_view
from node.dlog.quorums import Replication
from node.storage import hold
from tests.cluster.services.backup.restored import ask, consumed, flip, started
from tests.cluster.services.sql.orders import drain
from tests.releases.history import unpack
from tests.support.dlog import WAIT_S, launched, numbered, read, write
from tests.support.waiting import until

pytestmark = pytest.mark.process


def run_archiver(cluster, admin):
    (directory := cluster.spec.data_dir / DIRECTORY).mkdir(exist_ok=True)
    with closing(Work(admin, directory, pytest.fail)) as work:
        drain(work)


def add_clicks(admin):
    admin.create("clicks")
    click(admin, 0, 1)
    archive(admin, "clicks", segment_s=0, search=True, trim=True)
    create_view(admin, View("seconds", "tumble", ("clicks",), 1_000))


def click(admin, start, stop):
    """Each record has a window of its own."""
    records = [Record(b'{"n": %d}' % n, time_ms=1_000 * (n + 1)) for n in range(start, stop)]
    write(admin, records, "clicks")


def column(cluster, query="SELECT n FROM clicks ORDER BY n"):
    with Warehouse(cluster, timeout=WAIT_S) as warehouse:
        return warehouse.sql(query).column(0).to_pylist()


def assert_clicks_continue(cluster, admin, kept):
    click(admin, kept, kept + 3)
    run_archiver(cluster, admin)
    assert column(cluster) == list(range(kept + 3))
    times = column(cluster, "SELECT time FROM seconds")
    assert len(times) == len(set(times)) == kept + 2


def transfer(producer, number):
    with producer.transaction():
        for log in ("debits", "credits"):
            producer.send(log, b"%d" % number)


def kinds(document):
    return {loss["kind"] for loss in document["not_kept"]}


def spans(document, kind):
    return [(x["log"], x["start"], x["end"]) for x in document["not_kept"] if x["kind"] == kind]


def await_copies(cluster, admin):
    for log in admin.logs():
        admin.checkpoint(log, [0])
    cluster.wait_for(lambda frame: len(frame.caught_up()) == 3, WAIT_S)
    until(lambda: len({x.stored_bytes for x in reports(cluster.frame()).values()}) == 1)


@pytest.fixture(scope="module")
def original(module_home):
    """A stopped cluster with every kind of data, and its backup. One transaction is open."""
    with launched(module_home, dlog_groups=2, engine="ledger") as (cluster, admin):
        admin.create("log", replication=Replication(copysets="record"), retain_s=9_000)
        for log in ("debits", "credits"):
            admin.create(log)
        write(admin, numbered(0, 5))
        consumed(admin)
        admin.seal("log")
        write(admin, numbered(5, 7, 40))
        write(admin, numbered(7, 9))
        admin.trim("log", 0, 2)
        add_clicks(admin)
        admin.create("prices", compact=True)
        for start in (1, 4, 7):
            click(admin, start, start + 3)
            run_archiver(cluster, admin)
        with TransactionalProducer(admin.endpoints, "bank", expire_s=900) as producer:
            transfer(producer, 1)
            producer._begin()
            producer.send("debits", b"2").result()
            await_copies(cluster, admin)
            saving.save(cluster, module_home / "backup", WAIT_S)
    return module_home


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original / "data", tmp_path / "data")


def drop_majority(data):
    shutil.rmtree(data / "n1")
    shutil.rmtree(data / "n2")
    return data


def assert_all_is_there(data, retain_s=9_000):
    with started(data) as (cluster, admin):
        assert admin.log("log").retain_s == retain_s
        write(admin, numbered(9, 11))
        assert read(admin) == list(range(2, 11))
        assert list(map(int, consumed(admin))) == list(range(5, 11))
        write(admin, numbered(3, 4), "debits")
        assert read(admin, "debits") == [1, 3], "no reader waits for the open transaction"
        with TransactionalProducer(admin.endpoints, "bank", timeout=WAIT_S) as producer:
            transfer(producer, 4)
        assert (read(admin, "debits"), read(admin, "credits")) == ([1, 3, 4], [1, 4])
        assert column(cluster, "SELECT n FROM clicks MATCHING '8'") == [8]
        assert_clicks_continue(cluster, admin, 10)


@pytest.mark.long(10)
@pytest.mark.parametrize("nodes", [1, 5])
def test_a_restore_keeps_all_data_on_any_number_of_nodes(original, tmp_path, nodes):
    told = ask("snapshot", "restore", original / "backup", "--data", tmp_path / "new", "-n", nodes)
    assert told["logs"][0] == {"name": "log", "partitions": 1, "records": 7, "archived_rows": 0}
    assert kinds(told) == ({"transaction", "setting"} if nodes == 1 else {"transaction"})
    ask("check", tmp_path / "new")
    assert_all_is_there(tmp_path / "new")


@pytest.mark.long(10)
def test_recovery_keeps_all_data_of_one_survivor(data):
    drop_majority(data)
    told = ask("recover", data, "--yes")
    assert kinds(told) == {"tail", "transaction", "setting"}
    assert [x["log"] for x in told["not_kept"] if "compaction" in x["text"]] == ["prices"]
    assert not any("twice" in x["text"] for x in told["not_kept"])
    assert_all_is_there(data, retain_s=0)


@pytest.mark.long(3)
def test_a_damaged_group_of_partitions_does_not_discard_the_survivor(data):
    ask("recover", drop_majority(data), "--yes")
    for path in drop_majority(data).glob("n3/snap/00000[12]-*"):
        flip(path)
    told = ask("recover", data, "--yes", "-n", 1)
    assert any("state in Raft is damaged" in loss["text"] for loss in told["not_kept"])
    with started(data) as (_, admin):
        assert (read(admin), read(admin, "debits")) == (list(range(9)), [1])


@pytest.mark.long(3)
def test_a_backup_waits_for_slow_disks(home, call):
    with launched(home, 1, dlog_groups=1) as (_, admin):
        admin.create("log")
        write(admin, numbered(0, 5))
        assert call("disk", "slow", "n1", "--by", "600ms", "-c", home / "data")[0] == 0
        told = ask("snapshot", "save", home / "backup", "-c", home / "data")
    assert told["logs"][0]["records"] == 5


@pytest.mark.long(1)
def test_recovery_loses_only_the_batch_that_is_damaged_on_every_node(data):
    for node in ("n1", "n2", "n3"):
        flip(min(data.glob(f"{node}/dlog/*.wal")), b"5".ljust(40))
    assert spans(ask("recover", data, "--yes", "-n", 1), "records") == [("log", 5, 7)]
    with started(data) as (_, admin):
        with pytest.raises(DataLossError):
            read(admin)
        assert read(admin, start={0: 7}) == [7, 8]


@pytest.mark.long(3)
@pytest.mark.parametrize(("start", "end"), [(0, 4), (4, 7)])
def test_recovery_names_a_damaged_segment_and_keeps_the_others(data, start, end):
    drop_majority(data)
    flip(next(data.glob(f"archive/*-0-{start}-{end}-*.parquet")))
    assert spans(ask("recover", data, "--yes", "-n", 1), "archive") == [("clicks", start, end)]
    with started(data) as (cluster, _), Warehouse(cluster, timeout=WAIT_S) as warehouse:
        warehouse.sql("SELECT n FROM clicks")
        assert f"partition 0, {start} to {end - 1}" in warehouse.warnings[0]
        assert column(cluster) == [*range(start), *range(end, 10)]


@pytest.mark.long(10)
def test_recovery_from_an_outdated_survivor_keeps_the_newer_archive(data):
    with started(data) as (cluster, admin):
        cluster.act("stop", "n3")
        for number in range(10, 20):  # the segments that n3 knows are merged and deleted
            click(admin, number, number + 1)
            run_archiver(cluster, admin)
    drop_majority(data)
    told = ask("recover", data, "--yes", "-n", 1)
    assert "archive" not in kinds(told)
    doubled = [(x["log"], x["start"], x["end"]) for x in told["not_kept"] if "twice" in x["text"]]
    assert doubled == [("clicks", 10, 20)]
    with started(data) as (cluster, admin):
        assert_clicks_continue(cluster, admin, 20)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("files", "needle", "finding"),
    [
        ("n2/dlog/*.wal", b"key 3", "records of n2"),
        ("n*/snap/000000-*", None, "snapshots of n"),
        ("n*/snap/000002-*", None, "snapshots of n"),
        ("n1/engine/0/*", b"kitchen", "engine of n1"),
        ("archive/*.parquet", None, "archive"),
    ],
)
def test_check_finds_a_changed_bit_in_each_store(data, files, needle, finding):
    flip(min(x for x in data.glob(files) if (needle or b"") in x.read_bytes()), needle)
    [failed] = [x for x in ask("check", data, code=1)["checks"] if x["verdict"] != "pass"]
    assert failed["name"].startswith(finding)
    assert failed["lines"][-1].startswith("remedy: ")


@pytest.mark.long(3)
def test_check_finds_deleted_records_and_segments(data):
    shutil.rmtree(data / "n1/dlog")
    min(data.glob("archive/*.parquet")).unlink()
    checks = ask("check", data, code=1)["checks"]
    assert [x["name"] for x in checks if x["verdict"] != "pass"] == ["records of n1", "archive"]


@pytest.mark.long(1)
def test_a_damaged_or_missing_member_of_a_backup_is_refused(original, tmp_path, call):
    content = (original / "backup").read_bytes()
    with tarfile.open(original / "backup") as tar:
        members = tar.getmembers()[2:]
    assert {x.name.partition("/")[0] for x in members} == {"LOGS", "records", "archive"}
    for member in members:
        changed, middle = bytearray(content), member.offset_data + member.size // 2
        changed[middle] ^= 1
        for damaged in (changed, content[:middle], content[: member.offset]):
            (tmp_path / "bad").write_bytes(damaged)
            for words in (["status"], ["restore", "--data", tmp_path / "new"]):
                code, _, error = call("snapshot", *words, tmp_path / "bad")
                assert (code, member.name in error) == (1, True), error
    assert not list(tmp_path.glob("*new*"))


@pytest.mark.long(30)
def test_what_happens_after_group_0_is_saved_does_not_tear_a_backup(data, monkeypatch):
    """Transactions commit, logs are trimmed, split and removed, and the archiver merges its files."""

    def read_late(nodes, logs=saving._Nodes.logs):
        with TransactionalProducer(admin.endpoints, "bank", timeout=WAIT_S) as producer:
            transfer(producer, 9)
            with producer.transaction():
                producer.send("table", b"2", b"key")
        admin.compact("table")
        admin.split("credits", 0)
        admin.remove("log")
        for number in range(10, 18):
            click(admin, number, number + 1)
            run_archiver(cluster, admin)
        cluster.act("kill", "n1")
        return logs(nodes)

    monkeypatch.setattr(saving._Nodes, "logs", read_late)
    with started(data) as (cluster, admin):
        admin.create("table", compact=True)
        write(admin, [Record(b"1", b"key")], "table")
        saving.save(cluster, data.with_name("backup"), WAIT_S)
    told = ask("snapshot", "restore", data.with_name("backup"), "--data", data.with_name("new"))
    assert kinds(told) == {"transaction"}
    with started(data.with_name("new")) as (cluster, admin):
        assert read(admin, "debits") == read(admin, "credits") == read(admin, "table") == [1]
        assert read(admin) == list(range(2, 9))
        assert_clicks_continue(cluster, admin, 18)


def copy_orders(admin, is_done, *, follow):
    with (
        TransactionalProducer(admin.endpoints, "copier", expire_s=60, timeout=WAIT_S) as producer,
        GroupConsumer(admin.endpoints, "log", "copier", follow=follow, timeout=WAIT_S) as consumer,
    ):
        while not (is_done() or consumer.has_ended):
            if entries := consumer.poll(0.1):
                with producer.transaction(consumer):
                    for log in ("debits", "credits"):
                        producer.send_many(log, [Record(x.value, x.key) for x in entries])


@pytest.mark.long(30, core=True)
def test_processing_stays_exactly_once_across_backups_under_load(home):
    done, written, promised = threading.Event(), [0], []

    def produce():
        while not done.is_set():
            write(admin, numbered(written[0], written[0] + 5))
            written[0] += 5

    with launched(home, dlog_groups=3) as (cluster, admin), ThreadPoolExecutor() as pool:
        for log, partitions in (("log", 1), ("debits", 2), ("credits", 3)):
            admin.create(log, partitions)
        cluster.act("kill", "n2")
        jobs = [pool.submit(produce), pool.submit(copy_orders, admin, done.is_set, follow=True)]
        try:
            until(lambda: read(admin, "credits"))
            for number in range(4):
                promised.append(written[0])
                saving.save(cluster, home / f"backup{number}", WAIT_S)
                admin.split("debits", number)
        finally:
            done.set()
        for job in jobs:
            job.result()
    for number, least in enumerate(promised):
        told = ask("snapshot", "restore", home / f"backup{number}", "--data", home / f"{number}")
        assert kinds(told) <= {"transaction"}
        with started(home / f"{number}") as (_, admin):
            orders = read(admin)
            assert orders == list(range(max(least, len(orders))))
            copy_orders(admin, lambda: False, follow=False)
            assert sorted(read(admin, "debits")) == sorted(read(admin, "credits")) == orders


@pytest.mark.long(3)
def test_the_only_copy_is_saved_from_a_stopped_node(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log", nodes=(3,))
        write(admin, numbered(0, 5))
        cluster.act("kill", "n3")
        assert ask("snapshot", "save", home / "backup", "-c", home / "data")["not_kept"] == []
    ask("snapshot", "restore", home / "backup", "--data", home / "new", "-n", 2)
    with started(home / "new") as (_, admin):
        write(admin, numbered(5, 6))
        assert read(admin) == list(range(6))


@pytest.mark.long(3)
def test_a_backup_without_records_lets_no_group_or_archive_skip(tmp_path):
    old = unpack("a8dceb0", tmp_path) / "ledger.backup"
    told = ask("snapshot", "restore", old, "--data", tmp_path / "new")
    assert kinds(told) == {"records", "archive", "offset"}
    values = [b'{"price": %d}' % n for n in range(3)]
    with started(tmp_path / "new") as (cluster, admin):
        write(admin, map(Record, values), "orders")
        assert consumed(admin, "orders") == values
        assert len(Catalog(admin).tables()) == 1
        assert column(cluster, "SELECT price FROM orders ORDER BY 1") == [0, 1, 2]


@pytest.mark.long(3)
def test_a_restored_backup_has_its_records_and_names_its_losses(original, tmp_path):
    backup = Backup(original / "backup")
    spec = new_cluster(backup.spec, "new", tmp_path / "new", 1)
    restore_cluster(backup, spec)
    assert any("the open transaction of bank" in loss.text for loss in losses_of(backup, spec))
    assert_all_is_there(tmp_path / "new")


@pytest.mark.long(1)
def test_check_takes_the_name_of_a_cluster(original, home):
    made = ask("snapshot", "restore", original / "backup", "--name", "second", "-n", 1)
    assert ask("check", "second")["file"] == made["data_dir"]


@pytest.mark.long(3)
def test_check_does_not_pass_an_engine_that_it_has_not_read(home):
    with launched(home, 1, dlog_groups=1, engine="ledger"):
        told = ask("check", home / "data")
    assert "engine of n1" not in {x["name"] for x in told["checks"]}
    assert "engine of n1 is not checked" in told["warnings"][0]


@pytest.mark.long(3)
def test_schemas_keep_their_ids_and_versions(home):
    def register(cluster, *texts):
        with cluster.client() as client:
            return [subjects.register(client, "price", text) for text in texts]

    with launched(home, 1, dlog_groups=1) as (cluster, _):
        before = register(cluster, '"int"', '"long"')
        saving.save(cluster, home / "backup", WAIT_S)
    ask("snapshot", "restore", home / "backup", "--data", home / "new")
    with started(home / "new") as (cluster, _):
        third, *again = register(cluster, '"double"', '"int"', '"long"')
    assert again == before
    assert third.id > before[1].id


@pytest.mark.long(3)
def test_progress_names_its_phases(home):
    shown = []
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 1))
        write(admin, numbered(1, 2))
        saving.save(cluster, home / "backup", WAIT_S, show=shown.append)
    assert [x for x in shown if "records" in x] == [
        "reading the records of n1",
        *(f"{verb} the records, {n}%" for verb in ("writing", "verifying") for n in (50, 100)),
    ]


@pytest.mark.long(3)
def test_a_backup_fails_with_the_cause_of_a_failed_snapshot(home, call):
    with launched(home, 1, dlog_groups=1) as (cluster, _):
        for index in range(1, 50):  # a file cannot replace a directory
            (cluster.spec.node_dir(1) / f"snap/000000-{index:016d}.snap").mkdir(parents=True)
        code, _, error = call("snapshot", "save", home / "backup", "-c", home / "data")
    assert code
    assert "n1 cannot write a snapshot: " in error


@pytest.mark.long(3, core=True)
def test_a_process_that_is_paused_with_the_lock_hangs_no_command(home, call, monkeypatch, request):
    monkeypatch.setattr(hold, "WAIT_S", 0.1)
    with launched(home, 1, dlog_groups=1):
        (home / "data" / DIRECTORY).mkdir(exist_ok=True)
        descriptor = os.open(home / "data", os.O_RDONLY)
        request.addfinalizer(lambda: os.close(descriptor))
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        for words in (["snapshot", "save", home / "backup", "-c"], ["check"]):
            code, _, error = call(*words, home / "data")
            assert code
            assert "if a node is paused, resume it" in error
