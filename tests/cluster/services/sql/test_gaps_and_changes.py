"""The archiver and views under changed settings, new logs, lost records and wrong clocks."""

import contextlib
import json
import time
from functools import partial

import pytest
from raftdeck import GroupConsumer, Record, Warehouse

from cluster.client.dlog.groups import Offset, Progress, key_of
from cluster.client.types import ClientError
from cluster.services.sql.archiver import Archiver
from cluster.services.sql.catalog import DIRECTORY, Catalog, View
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.views import Runner, create_view, drop_view, state_of
from tests.cluster.services.sql.orders import drain, numbers, on_nodes, orders
from tests.support.dlog import WAIT_S, launched, settled_leaders, write
from tests.support.waiting import until

pytestmark = pytest.mark.process

append = partial(write, partition=0)


@pytest.mark.long(10)
def test_an_archiver_with_outdated_settings_does_not_trim(cluster, admin):
    log, outdated = admin.log("log"), archive(admin, "log", {"n": "int"}, segment_s=0, trim=True)
    archive(admin, "log", trim=False)
    append(admin, orders(0, 10))
    frozen = Archiver(admin, cluster.spec.data_dir / DIRECTORY)
    while frozen.step(log, outdated):
        pass
    assert on_nodes(admin) == 10


@pytest.mark.long(3)
def test_a_trim_that_arrives_after_no_trim_deletes_nothing(admin, work, monkeypatch):
    archive(admin, "log", segment_s=0, trim=True)
    append(admin, orders(0, 10))
    delayed = []
    with monkeypatch.context() as patch:
        patch.setitem(vars(admin), "trim", lambda *request: delayed.append(request))
        drain(work)
    append(admin, orders(10, 15))
    archive(admin, "log", trim=False)
    before = on_nodes(admin)
    admin.trim(*delayed[0])
    assert on_nodes(admin) == before == 5


@pytest.mark.long(3)
def test_a_group_holds_trimming_back_before_its_first_commit(admin, work):
    archive(admin, "log", segment_s=0, trim=True)
    append(admin, orders(0, 10))
    with GroupConsumer(admin.endpoints, "log", "slow", session_s=WAIT_S) as consumer:
        drain(work)
        assert on_nodes(admin) == 10
        until(consumer.poll)
        consumer.commit()
    drain(work)
    assert on_nodes(admin) == 0


@pytest.mark.long(30)
def test_records_trimmed_before_the_archiver_came_are_reported(
    cluster, admin, work, warehouse, said
):
    append(admin, orders(0, 3))
    admin.trim("log", 0, 3)  # before the archive begins, so this is no gap
    archive(admin, "log", {"n": "int"}, segment_s=0, trim=True)
    view = create_view(admin, View("counts", "tumble", ("log",), 1_000))
    for turn in range(1, 9):  # the last one merges the segments
        append(admin, orders(3 * turn, 3 * turn + 3))
        admin.trim("log", 0, 3 * turn + 2)
        for _ in ("tail", "segments"):
            assert len(numbers(warehouse)) == turn
            assert f"(offsets: {2 * turn}, first: partition 0, 3 to 4)" in str(warehouse.warnings)
            drain(work)
    (table,) = json.loads(said("archive ls --json"))["tables"]
    assert (table["segments"], table["missed"], state_of(admin, view).missed) == (1, 16, 16)
    assert len([*(cluster.spec.data_dir / DIRECTORY).glob(f"log-{view.ids[2]}-*.parquet")]) == 1


@pytest.mark.long(3)
@pytest.mark.parametrize(("age_ms", "ahead_ms"), [(10**9, 10**9), (0, 10**9), (0, 70_000)])
def test_a_future_timestamp_makes_no_record_late(admin, work, age_ms, ahead_ms):
    view = create_view(admin, View("counts", "tumble", ("log",), 1_000))
    for shift_ms in (-age_ms, ahead_ms, -age_ms):
        append(admin, [Record(b"{}", time_ms=int(1000 * time.time()) + shift_ms)])
        drain(work)
    state = state_of(admin, view)
    assert (state.late, "in the future" in str(state.warnings(view))) == (0, True)


@pytest.mark.long(3)
@pytest.mark.parametrize(("size_ms", "ahead_ms"), [(1_000, 30_000), (3_600_000, 3_602_000)])
def test_a_record_a_little_ahead_closes_the_last_window(admin, work, warehouse, size_ms, ahead_ms):
    create_view(admin, View("counts", "tumble", ("log",), size_ms))
    now_ms = int(1000 * time.time())
    append(admin, [Record(b"{}", time_ms=now_ms + x) for x in (0, 0, ahead_ms)])
    drain(work)
    assert warehouse.sql("SELECT count FROM counts")[0].to_pylist() == [2]
    assert not warehouse.warnings


@pytest.mark.long(3)
def test_a_view_of_release_0_2_still_follows_future_timestamps(admin, work, warehouse):
    create_view(admin, View("counts", "tumble", ("log",), 1_000))
    key = f"/archive/{admin.endpoints.cluster_id.hex()}/views/counts".encode()
    stored = json.loads(admin.map.get(key).item.value)
    del stored["ahead_ms"], stored["starts"]
    admin.map.put(key, json.dumps(stored).encode())
    tomorrow_ms = int(1000 * time.time()) + 86_400_000
    append(admin, [Record(b"{}", time_ms=tomorrow_ms + x) for x in (0, 0, 5_000)])
    drain(work)
    assert warehouse.sql("SELECT count FROM counts")[0].to_pylist() == [2]


@pytest.mark.long(3)
def test_a_view_of_an_earlier_release_goes_on_after_late_records_and_warns(admin, work):
    create_view(admin, View("counts", "tumble", ("log",), 1_000))
    key = f"/archive/{admin.endpoints.cluster_id.hex()}/views/counts".encode()
    stored = json.loads(admin.map.get(key).item.value)
    del stored["drops_late"]
    admin.map.put(key, json.dumps(stored).encode())
    view = Catalog(admin).view("counts")
    for times in ((1_000, 86_403_000, 2_000), (90_000_000, 3_000)):
        append(admin, [Record(b"{}", time_ms=x) for x in times])
        drain(work)
    (warning,) = state_of(admin, view).warnings(view)
    assert "86,400.000 s older than offset 1 in partition 0 of log" in warning


@pytest.mark.long(3)
def test_a_group_that_joins_before_a_trim_is_decided_prevents_it(admin, work, monkeypatch):
    archive(admin, "log", segment_s=0, trim=True)
    append(admin, orders(0, 10))
    decide = Catalog.decide_trim
    with contextlib.ExitStack() as stack:

        def join_first(*request, **options):
            stack.enter_context(GroupConsumer(admin.endpoints, "log", "quick", session_s=WAIT_S))
            return decide(*request, **options)

        monkeypatch.setattr(Catalog, "decide_trim", join_first)
        drain(work)
        assert on_nodes(admin) == 10


@pytest.mark.long(3)
def test_a_group_that_joins_after_a_trim_is_decided_begins_behind_it(admin, work, monkeypatch):
    archive(admin, "log", segment_s=0, trim=True)
    append(admin, orders(0, 10))
    monkeypatch.setitem(vars(admin), "trim", lambda *_: None)  # the request is delayed
    drain(work)
    append(admin, orders(10, 12))
    with GroupConsumer(admin.endpoints, "log", "tardy", session_s=WAIT_S) as consumer:
        assert [x.offset for x in until(consumer.poll)] == [10, 11]


@pytest.mark.long(1)
def test_a_transaction_of_another_group_prevents_no_trim(admin):
    run, shared = admin.session.run, admin.session.map_of(admin.map)
    run(admin.groups.commit, Progress("copier", None, {1: Offset(0)}))
    guards = run(admin.groups.no_new_readers)
    admin.map.put(key_of("copier", "staged/7"), b"[1]")
    assert run(shared.change, guards, [])
    run(admin.groups.commit, Progress("copier", None, {2: Offset(0)}))
    assert not run(shared.change, guards, [])


@pytest.mark.long(3)
def test_future_timestamps_close_windows_if_the_view_expects_them(admin, work, warehouse, said):
    said("view create counts --from log --window 1s --ahead 2d")
    tomorrow_ms = int(1000 * time.time()) + 86_400_000
    append(admin, [Record(b"{}", time_ms=tomorrow_ms + x) for x in (0, 0, 5_000)])
    drain(work)
    assert warehouse.sql("SELECT count FROM counts")[0].to_pylist() == [2]


@pytest.mark.long(3)
def test_a_removed_view_writes_nothing_into_a_new_one_of_its_name(cluster, admin):
    append(admin, orders(0, 30))
    view = create_view(admin, View("counts", "tumble", ("log",), 1_000))
    with Runner(admin, cluster.spec.data_dir / DIRECTORY, view) as frozen:
        drop_view(admin, "counts")
        create_view(admin, View("counts", "tumble", ("log",), 60_000))
        with pytest.raises(ClientError, match="removed and created again"):
            frozen.step()
    assert not admin.offsets("counts")[0]


@pytest.mark.long(1)
def test_removing_a_view_spares_a_new_log_of_its_name(admin):
    create_view(admin, View("counts", "tumble", ("log",), 1_000))
    admin.allowing_reserved().remove("counts")
    admin.create("counts")
    drop_view(admin, "counts")
    assert [log.name for log in admin.logs()] == ["log", "counts"]


@pytest.mark.long(30)
@pytest.mark.parametrize("reader", ["archive", "view", "group and query"])
def test_no_reader_skips_the_records_after_an_accepted_loss(home, reader):
    """The sequencer dies with the only copy, usually before its next periodic checkpoint."""
    with contextlib.ExitStack() as stack:
        cluster, admin = stack.enter_context(launched(home, dlog_groups=1))
        (directory := cluster.spec.data_dir / DIRECTORY).mkdir()
        work = stack.enter_context(contextlib.closing(Work(admin, directory, pytest.fail)))
        warehouse = stack.enter_context(Warehouse(cluster, timeout=WAIT_S))
        admin.create("first")
        (victim,) = settled_leaders(cluster, admin, "first")
        admin.create("log", nodes=(victim,))
        member = stack.enter_context(GroupConsumer(admin.endpoints, "log", "g", timeout=WAIT_S))
        if reader == "archive":
            archive(admin, "log", {"n": "int"}, segment_s=0, trim=False)
        elif reader == "view":
            view = create_view(admin, View("counts", "tumble", ("log",), 60_000))
        append(admin, orders(0, 5))
        drain(work)
        until(member.poll)
        member.commit()
        member.rewind()
        assert numbers(warehouse) == [*range(5)]
        cluster.node.kill(f"n{victim}")
        cluster.node.replace(f"n{victim}", logs="stop")
        admin.seal("log", accept_loss=True)
        append(admin, orders(5, 12))
        drain(work)
        assert numbers(warehouse, where="n >= 5") == [*range(5, 12)]
        assert [json.loads(x.value)["n"] for x in until(member.poll)] == [*range(5, 12)]
        if reader == "view":
            assert state_of(admin, view).windows["[]"][0].rows == 12
            # An archive and a view that begin now meet the lost records.
            late = create_view(admin, View("late", "tumble", ("log",), 60_000))
            drain(work)
            archive(admin, "log", segment_s=0, trim=True)
            drain(work)
            assert (numbers(warehouse), state_of(admin, late).missed) == ([*range(5, 12)], 5)
            assert "offsets: 5, first: partition 0, 0 to 4" in str(warehouse.warnings)
