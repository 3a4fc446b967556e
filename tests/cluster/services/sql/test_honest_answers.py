"""An answer is complete and current, or it says why it may not be. The logs of a view are guarded."""

import contextlib
import fcntl
import json
import signal
import subprocess
import sys
import threading

import pytest
from msgspec.structs import replace
from raftdeck import Producer, Record, TransactionalProducer

from cluster.client.dlog.archived import archive_prefix
from cluster.client.dlog.errors import LogError, QueryError, ReservedLogError
from cluster.services.sql import freshness
from cluster.services.sql.catalog import DIRECTORY, LOCK, Catalog, View, is_archiver_frozen
from cluster.services.sql.main import Work
from cluster.services.sql.source import read_log
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view, create_view, drop_view
from dashboard.cli.main import main
from tests.cluster.services.sql.orders import drain, orders, records_of, warned, write_values
from tests.support.dlog import WAIT_S, write
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long(10)
COUNT = "SELECT count(*) AS n FROM log"


@pytest.fixture
def directory(cluster):
    return cluster.spec.data_dir / DIRECTORY


@pytest.fixture
def archiver_lock(directory):
    """Readers believe that an archiver runs."""
    with (directory / LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock


@pytest.mark.usefixtures("archiver_lock")
def test_a_stuck_view_and_the_view_that_reads_it_name_the_cause(admin, directory, work, warehouse):
    write(admin, orders(0, 5))
    archive(admin, "log", segment_s=0, trim=True)
    drain(work)
    for segment in directory.glob("log-*.parquet"):
        segment.unlink()
    create_sql_view(admin, "v", COUNT)
    create_view(admin, View("w", "tumble", ("v",), 10))
    with contextlib.closing(Work(admin, directory, [].append)) as stuck:
        stuck.turn()
    for name in ("v", "w"):
        assert "v: it is out of date, because the archiver is stuck" in warned(warehouse, name)
        assert ".parquet is missing" in warehouse.warnings[0]
    assert freshness.warnings_of(admin, directory, admin.log("w")) == warehouse.warnings


def test_a_reader_names_a_frozen_archiver_and_waits_for_one_that_works(
    admin, directory, archiver_lock, *, work, warehouse, monkeypatch
):
    monkeypatch.setattr(freshness, "CATCH_UP_S", 4 * WAIT_S)
    write(admin, orders(0, 3))
    create_sql_view(admin, "v", COUNT)
    work.turn()
    write(admin, orders(3, 5))
    with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as child:
        try:
            print(child.pid, file=archiver_lock, flush=True)
            child.send_signal(signal.SIGSTOP)
            assert wait_until(lambda: is_archiver_frozen(directory), WAIT_S)
            assert "stopped by a signal (offsets behind: 2)" in warned(warehouse, "v")
        finally:
            child.kill()
    (late := threading.Timer(0.2, drain, [work])).start()
    assert warehouse.sql("SELECT n FROM v").to_pylist() == [{"n": 5}]
    late.join()
    assert not warehouse.warnings


def test_only_records_of_others_behind_an_open_transaction_cause_a_warning(admin, work, warehouse):
    create_sql_view(admin, "v", COUNT)
    with TransactionalProducer(admin.endpoints, "t", expire_s=600, timeout=WAIT_S) as producer:
        with producer.transaction():
            producer.send("log", b"open", partition=0).result()
            assert not warned(warehouse, "log") + warned(warehouse, "v")
            write(admin, [Record(b"acknowledged")], partition=0)
            for name in ("log", "v"):
                assert "wait for an open transaction" in warned(warehouse, name)
        drain(work)
    assert not warned(warehouse, "log") + warned(warehouse, "v")


def test_tables_and_later_views_name_trimmed_and_compacted_records(admin, work, warehouse):
    admin.create("prices", compact=True)
    write(admin, [Record(b"{}", key) for key in (b"a", b"b", b"b", b"b")], "prices")
    admin.compact("prices")
    admin.trim("prices", 0, 1)
    create_view(admin, View("v", "tumble", ("prices",), 10))
    drain(work)
    for name in ("prices", "v"):
        assert "removed by retention or a trim (offsets: 1)" in warned(warehouse, name)
        assert "compaction" in warned(warehouse, name)


def test_a_reader_keeps_one_range_for_a_run_of_compacted_records(admin):
    log, gaps = admin.create("prices", compact=True), []
    with Producer(admin.endpoints, "prices", timeout=WAIT_S) as producer:
        for keys in ([b"a"] + [b"b"] * 500, [b"b"] * 500, [b"c", b"b", b"c"]):
            producer.send_many([Record(b"{}", key) for key in keys]).result()
    admin.compact("prices")
    rows, _ = read_log(admin, log, 0, range(2, 1_004), compacted=gaps)
    assert (rows["offset"].to_pylist(), gaps) == ([1_002, 1_003], [(2, 1_002)])


def test_a_time_beyond_the_range_of_the_engine_is_refused(admin, directory, warehouse):
    write(admin, [Record(b"{}", time_ms=1 << 60)])
    create_sql_view(admin, "v", "SELECT max(time) FROM log")
    create_sql_view(admin, "timeless", COUNT)
    with contextlib.closing(Work(admin, directory, [].append)) as work:
        drain(work)
    for name in ("log", "v"):
        with pytest.raises(QueryError, match="after the year 2255"):
            warned(warehouse, name)
    for query in (COUNT, "SELECT n FROM timeless"):
        assert warehouse.sql(query).to_pylist() == [{"n": 1}]


def test_a_ratio_fails_as_its_query_does_and_recovers_in_a_new_archiver(
    admin, directory, warehouse
):
    query = "SELECT 100 * count(*) FILTER (WHERE n > 0) / sum(n) AS percent FROM log"
    create_sql_view(admin, "v", query, {"n": "int"})
    create_sql_view(admin, "of_none", "SELECT 100 / count(*) FROM log")
    for n, percent in ((1, 100), (-1, None), (4, 50)):
        write_values(admin, {"n": n})
        with contextlib.closing(Work(admin, directory, pytest.fail)) as work:
            drain(work)
        if percent is None:
            for each in (query, "SELECT * FROM v"):
                with pytest.raises(QueryError, match="Divide by zero"):
                    warehouse.sql(each)
            assert "fails on its present groups" in warehouse.warnings[0]
        else:
            assert warehouse.sql("SELECT * FROM v").to_pylist() == [{"percent": percent}]
            assert not warehouse.warnings
            assert records_of(admin, "v")[-1] == (b"[]", {"percent": percent})


def test_the_logs_of_a_view_refuse_harm_and_logs_with_such_names_do_not(admin):
    create_sql_view(admin, "v", COUNT)
    for name in ("mine", "mine.state"):
        admin.create(name)
    harms = [
        lambda name: admin.alter(name, retain_s=1),
        lambda name: admin.update(name, lambda log: replace(log, compact=not log.compact)),
        lambda name: admin.trim(name, 0, 0),
        lambda name: Producer(admin.endpoints, name, timeout=WAIT_S).close(),
        admin.remove,
    ]
    for harm in harms:
        for name in ("v", "v.state"):
            with pytest.raises(ReservedLogError, match="raftdeck view rm v"):
                harm(name)
        harm("mine.state")
        harm("mine")
    with pytest.raises(ReservedLogError, match="one partition"):
        admin.split("v.state", 0)
    with pytest.raises(ReservedLogError, match="log cannot be compacted, because the view v"):
        admin.update("log", lambda log: replace(log, compact=True))
    admin.allowing_reserved().update("log", lambda log: replace(log, compact=True))
    assert "it is compacted" in str(freshness.warnings_of(admin, None, admin.log("v")))
    for log in admin.logs():  # the source comes first, which ends the view
        admin.remove(log)


def test_the_results_of_windows_have_their_columns_at_once_and_may_expire(admin, warehouse):
    create_view(admin, View("v", "tumble", ("log",), 10, 0, ("dish",), (("sum", "n"),)))
    assert not len(warehouse.sql("SELECT start_ms, dish, count, sum_n FROM v"))
    assert admin.alter("v", retain_s=60).retain_s == 60
    assert admin.trim("v", 0, 0) == 0


def test_broken_views_hide_no_other_and_warn_their_readers(cluster, admin, work, warehouse, capfd):
    write(admin, orders(0, 3))
    for name in ("garbled", "intact", "stateless", "trimmed"):
        create_sql_view(admin, name, COUNT)
    drain(work)
    careless = admin.allowing_reserved()
    careless.trim("trimmed.state", 0, admin.offsets("trimmed.state")[0].stop)
    careless.remove("stateless.state")
    admin.map.put(archive_prefix(admin) + b"views/garbled", b"mine")
    assert main(["view", "ls", "--json", "-c", cluster.spec.name]) == 1
    listed = json.loads(capfd.readouterr().out)
    found = {x["view"]: (x["behind"], len(x["warnings"])) for x in listed["views"]}
    broken = dict.fromkeys(("garbled", "stateless", "trimmed"), ("–", 1))
    assert found == broken | {"intact": (0, 0)}
    assert listed["problems"].keys() == {f"view {name}" for name in broken}
    assert not warned(warehouse, "intact")
    assert "was overwritten" in warned(warehouse, "garbled")
    for name in ("stateless", "trimmed"):
        with pytest.raises(QueryError, match="lost its groups"):
            warned(warehouse, name)
    with pytest.raises(LogError, match="is removed"):
        drop_view(admin, "garbled")
    assert "garbled" not in Catalog(admin).listed_views()
