"""`raftdeck bench wal`: what it counts and compares, and its charts; on logs of a few records."""

import json
import os
import zlib
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from xml.etree import ElementTree

import click
import pytest
from click.testing import CliRunner

from cluster.bench.harness import Turns
from cluster.bench.page import as_text
from cluster.bench.report import BenchReport, Ratio
from cluster.bench.wal import bare as wal_bare
from cluster.bench.wal import fragments, workshop
from cluster.bench.wal import raw as wal_raw
from cluster.bench.wal.claims import ARTICLE, WORKSHOP, article_rows, workshop_rows
from cluster.bench.wal.peers import PEERS, peers
from cluster.bench.wal.run import WalBench, ratios
from cluster.bench.wal.strace import counted
from cluster.bench.wal.tables import sections
from cluster.bench.wal.variants import ALL_TOGETHER, NAIVE, VARIANTS, Variant, WriteCase, run
from cluster.common.exits import Exit
from dashboard.cli.main import main
from dashboard.cli.measure.execution import conclude
from tests.support.commands import run_raftdeck
from tests.support.refusals import need_strace
from wal import SyncPolicy

SMALL = WriteCase(40, 100, 10)
BY_NAME = {variant.name: variant for variant in VARIANTS}
QUIET = 1.1
BUSY = 9.0


# ---- what is measured ------------------------------------------------------------------------


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("name", "writes", "syncs"),
    [
        (NAIVE, 40, 40),
        ("buffered, no sync", 40, 0),
        ("group by count", 4, 4),
        ("group by bytes", 4, 4),
        ("one append per batch", 4, 4),
        ("recycle", 40, 40),
        ("o_direct", 40, 40),
        (ALL_TOGETHER, 4, 4),
    ],
)
def test_a_variant_makes_the_system_calls_that_it_is_there_to_show(
    name: str, writes: int, syncs: int, tmp_path: Path
) -> None:
    sample = run(tmp_path / "log", BY_NAME[name], SMALL, SMALL.payloads())
    assert (sample.writes, sample.syncs, sample.records) == (writes, syncs, 40)
    assert sample.others == 0, "nothing but writes and syncs is in the time"
    assert not list(tmp_path.iterdir()), "nothing is left behind"


def test_a_repeated_turn_has_the_counts_and_the_time_of_one_pass(tmp_path, monkeypatch) -> None:
    times = iter([0.25, 0.5, 0.75])
    monkeypatch.setattr("cluster.bench.wal.variants.timed", lambda f, *x: (next(times), f(*x)))
    sample = run(tmp_path / "log", BY_NAME["one append per batch"], SMALL, SMALL.payloads(), 1.0)
    assert (sample.writes, sample.syncs, sample.per_s) == (4, 4, 80)


def test_o_dsync_needs_no_call_of_its_own(tmp_path: Path) -> None:
    sample = run(tmp_path / "log", BY_NAME["o_dsync"], SMALL, SMALL.payloads())
    assert sample.missing or (sample.writes, sample.syncs) == (40, 0)


def test_a_flush_after_each_period_is_a_sync(tmp_path: Path) -> None:
    variant = Variant("", "naive,commit=buffered", "periods")
    sample = run(tmp_path / "log", variant, SMALL, SMALL.payloads())
    assert (sample.writes, sample.syncs) == (40, 4)


@pytest.mark.parametrize("variant", VARIANTS, ids=lambda variant: variant.name)
def test_every_variant_is_a_policy_that_can_be_made(variant: Variant) -> None:
    for batch in (1, 10, 1000):
        assert isinstance(variant.policy_for(WriteCase(10, 1 << 14, batch)), SyncPolicy)


def test_a_slow_disk_delays_each_measured_sync_but_not_the_warm_up(tmp_path, monkeypatch) -> None:
    delays: list[float] = []
    monkeypatch.setattr("time.sleep", delays.append)
    variant, _ = workshop.PARTS["method"]["naive, slow syncs"]
    run(tmp_path / "log", variant, SMALL, SMALL.payloads())
    assert delays.count(0.004) == SMALL.records


def test_the_default_preset_groups_the_workshops_single_appends_by_the_hundred(tmp_path) -> None:
    variant, shape = workshop.PARTS["method"]["balanced, this disk"]
    patient = Variant("", f"{variant.policy},gather_us=10000000,prepare=append", variant.giving)
    sample = run(tmp_path / "log", patient, shape, shape.payloads())
    assert (sample.writes, sample.syncs) == (10, 10)


@pytest.mark.linux
def test_a_file_with_two_holes_has_three_extents(tmp_path: Path) -> None:
    with (tmp_path / "file").open("wb") as file:
        for number in range(3):
            file.seek(number << 24)
            file.write(b"x")
    if (count := fragments.extents(tmp_path / "file")) is None:
        pytest.skip("the file system has no map of extents")
    assert count == 3


@pytest.mark.linux
def test_files_are_filled_with_and_without_preallocation_and_removed(tmp_path: Path) -> None:
    rows = fragments.compare(tmp_path, Turns(1), 2 * fragments.BLOCK_BYTES)
    assert [row["case"] for row in rows] == ["growing", "pre-allocated"]
    assert all(0 < row["wait_p50_us"] <= row["wait_p99_us"] for row in rows)
    assert not list(tmp_path.iterdir())


def test_variants_have_names_of_their_own() -> None:
    assert len(BY_NAME) == len(VARIANTS)


def test_rounds_end_when_their_time_is_over_but_one_is_taken() -> None:
    turns = Turns(5, 0.0)
    assert list(turns) == [1]
    assert list(Turns(5, 1e9)) == [1, 2, 3, 4, 5]


@pytest.mark.long(3)
def test_preparations_and_cost_are_measured_on_logs_that_exist(tmp_path: Path) -> None:
    told: list[str] = []
    rows = wal_raw.preparations(tmp_path, Turns(1, 0), 5, told.append)
    assert [row["case"] for row in rows] == ["4KiB", "64KiB"]
    assert all(row[prepare] > 0 for row in rows for prepare in wal_raw.PREPARATIONS)
    assert len(told) == 2
    cost = wal_raw.append_cost(tmp_path, Turns(1, 0))
    assert 0 < cost["us_per_entry"] < cost["us_per_frame"]
    assert not list(tmp_path.iterdir())


def test_recovery_reads_what_was_written(tmp_path: Path) -> None:
    rows = wal_raw.recovery(tmp_path, Turns(1, 0), 4 << 20, lambda text: None)
    assert [row["frames"] for row in rows] == sorted(row["frames"] for row in rows)
    assert rows[0]["frames"] > 16
    assert all(row["bytes"] >= 1 << 19 for row in rows)
    assert not list(tmp_path.iterdir())


@pytest.mark.long(1, core=True)
@pytest.mark.linux
def test_a_large_log_is_scanned_by_a_process_of_its_own(tmp_path: Path) -> None:
    row = wal_raw.scan(tmp_path, 4 << 20, lambda text: None)
    assert row["exit_code"] == 0
    assert 5 < row["rss_mb"] < 200


@pytest.mark.long(30)
@pytest.mark.linux
def test_four_gib_are_scanned_in_64_mb(tmp_path: Path) -> None:
    import shutil

    if shutil.disk_usage(tmp_path).free < 5 << 30:
        pytest.skip("less than 5 GiB are free")
    row = wal_raw.scan(tmp_path, 4 << 30, lambda text: None)
    assert row["exit_code"] == 0
    assert row["rss_mb"] <= 64


# ---- the bare loops --------------------------------------------------------------------------


def test_the_bare_loops_write_records_that_could_be_read_back() -> None:
    encoded = wal_bare.encode(b"123456789")
    assert encoded[:8] == (9).to_bytes(8, "little")
    assert encoded[8:-4] == b"123456789"
    assert int.from_bytes(encoded[-4:], "little") in (0xE3069283, zlib.crc32(b"123456789"))


@pytest.mark.linux
def test_the_bare_loops_make_the_calls_that_they_count(tmp_path: Path, monkeypatch) -> None:
    calls = Mock(wraps=os, O_RDWR=os.O_RDWR, O_CREAT=os.O_CREAT, O_EXCL=os.O_EXCL)
    monkeypatch.setattr(wal_bare, "os", calls)
    payloads = SMALL.payloads()
    naive = wal_bare.naive(tmp_path / "a", payloads)
    assert (
        (naive.writes, naive.syncs) == (calls.write.call_count, calls.fsync.call_count) == (40, 40)
    )
    calls.reset_mock()
    grouped = wal_bare.grouped(tmp_path / "b", payloads, 10)
    assert (grouped.writes, grouped.syncs) == (4, calls.fdatasync.call_count) == (4, 4)
    assert calls.pwrite.call_count == 4 + 1, "and one that made the zeros"
    calls.reset_mock()
    ring = wal_bare.Ring(tmp_path / "c", 1 << 20)
    for _ in range(3):
        assert ring.write([b"x" * 100_000, b"y" * 28], 7) > 0
    assert (calls.pwritev.call_count, calls.fdatasync.call_count) == (21, 21)
    assert (tmp_path / "c").stat().st_size == 1 << 20, "round and round"
    ring.close()
    assert not list(tmp_path.iterdir())


def test_the_raw_loop_writes_what_the_log_writes() -> None:
    feed = wal_raw.Feed(4096, 1)
    (record,) = feed.records(1)
    buffers = feed.buffers()
    assert sum(map(len, buffers)) == 4096
    assert buffers[0][32:36] == record.header[:4]
    assert feed.index == 2


# ---- strace ----------------------------------------------------------------------------------


def test_a_trace_is_counted_by_calls_on_segments() -> None:
    trace = """\
12 pwritev(5</x/00000001.wal>, [{iov_base="a", iov_len=1}], 1, 0) = 1
12 fdatasync(5</x/00000001.wal>) = 0
13 fdatasync(5</x/00000001.wal> <unfinished ...>
13 <... fdatasync resumed>) = 0
12 write(1</dev/pts/0>, "x", 1) = 1
12 fsync(6</x>) = 0
12 pwrite64(7</x/LOCK>, "12", 2, 0) = 2
12 pwrite64(5</x/00000002.wal>, "12", 2, 0) = 2
"""
    assert counted(trace) == {"writes": 2, "syncs": 2}


@pytest.mark.long(30)
def test_the_logs_own_counts_are_those_of_the_kernel(tmp_path: Path) -> None:

    from cluster.bench.wal.strace import cross_check

    need_strace()
    rows = cross_check(tmp_path)
    assert [row["agree"] for row in rows] == [True, True], rows
    assert rows[0]["own"]["syncs"] >= 1_000
    assert rows[1]["own"]["syncs"] < 200


# ---- claims ----------------------------------------------------------------------------------


def test_the_claims_are_those_of_the_documents() -> None:
    naive, optimised = WORKSHOP["writes per second"]
    assert round(optimised / naive) == 75, "74.8 by the times: 4,191 ms over 56 ms"
    assert WORKSHOP["fsyncs"] == (1_000, 10)
    assert [claim.ms for claim in ARTICLE] == [2931, 3556, 107601, 63919, 98265, 101750]


def test_what_is_measured_stands_beside_what_is_claimed() -> None:
    side = {"ops_per_s": 10.0, "ms_per_record": 100.0, "fsyncs": 1000, "calls": 2000}
    fast = {"ops_per_s": 500.0, "ms_per_record": 2.0, "fsyncs": 10, "calls": 20}
    rows = workshop_rows({"naive": side, "optimised": fast})
    assert [row["measured"]["ratio"] for row in rows] == [50.0, 50.0, 100.0, 100.0]
    assert rows[0]["claimed"] == {"naive": 238.0, "optimised": 17857.0, "ratio": 75.0}
    four = article_rows([2.0, 4.0, 400.0, 40.0, 20.0, 60.0])
    assert [row["measured_vs_flush"] for row in four] == [0.5, 1.0, 100.0, 10.0, 5.0, 15.0]
    assert four[2]["claimed_vs_flush"] == 30.26, "the seed's text says 35 %"


# ---- peers -----------------------------------------------------------------------------------


def test_peers_that_are_installed_write_all_records(tmp_path: Path) -> None:
    import sqlite3

    module, sqlite = PEERS["SQLite WAL"]
    assert module == "sqlite3"
    assert sqlite(tmp_path, SMALL.payloads(), 10) > 0
    database = sqlite3.connect(tmp_path / "log.db")
    assert database.execute("SELECT count(*), sum(length(data)) FROM log").fetchone() == (40, 4000)
    assert database.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    database.close()


@pytest.mark.parametrize("name", ["LMDB", "RocksDB"])
def test_other_peers_write_all_records(name: str, tmp_path: Path) -> None:
    _, peer = PEERS[name]
    assert peer(tmp_path, SMALL.payloads(), 10) > 0


@pytest.mark.long(1)
def test_peers_that_are_not_installed_are_named(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(PEERS, "Nobody", ("no_such_module", lambda *_: 0.0))
    told: list[str] = []
    rows = peers(tmp_path, Turns(1, 0), SMALL, lambda *_: 1.0, told.append)
    assert "Nobody; install raftdeck's extra [engines]" in told[-1]
    assert {(row["case"], row["batch"]) for row in rows} >= {("ours", 1), ("SQLite WAL", 10)}
    assert not [row for row in rows if row["case"] == "Nobody"]
    assert not list(tmp_path.iterdir())


# ---- ratios ----------------------------------------------------------------------------------


def rows_of(**changes: float) -> list[dict[str, Any]]:
    """Return the rows of a run in which every goal holds, but for what is changed."""
    figures = {
        "naive": 100.0, "optimised": 9000.0, "bare": 10_000.0, "spread": QUIET, "calls": 20,
        "raw": 95.0, "cost": 1.0, "recovered": 80.0, "rss": 60.0, "agree": 1,
    } | changes  # fmt: skip

    def speed(name: str, per_s: float, calls: float) -> dict[str, Any]:
        return {
            "section": "case", "case": name, "ops_per_s": per_s, "fsyncs": calls / 2, "writes": 1,
            "calls": calls, "spread": figures["spread"], "wait_p50_us": 9.0, "ms_per_record": 0.1,
            "record_bytes": 1024, "batch": 100, "missing": ["o_direct"],
        }  # fmt: skip

    rows: list[dict[str, Any]] = [
        speed(NAIVE, figures["naive"], 2000),
        speed(ALL_TOGETHER, figures["optimised"], figures["calls"]),
        speed("bare loop, naive", 100.0, 2000),
        speed("bare loop, grouped", figures["bare"], 20),
    ]
    rows += workshop_rows({"naive": rows[0], "optimised": rows[1]})
    rows += [row | {"section": section} for row in rows[:2] for section in ("policies", "shapes")]
    for name in ("4KiB", "64KiB", "1MiB"):
        rows.append(
            {
                "section": "raw", "case": name, "ours_per_s": figures["raw"], "bare_per_s": 100.0,
                "spread": figures["spread"],
            }
        )  # fmt: skip
    for name in ("4KiB", "64KiB"):
        prepared = {"append": 10.0, "fallocate": 10.0, "zero_fill": 20.0, "recycle": 20.0}
        rows.append({"section": "prepare", "case": name, **prepared})
    rows += article_rows([1.0, 2.0, 90.0, 9.0, 3.0, 8.0])
    rows.append({"section": "cost", "us_per_entry": figures["cost"], "us_per_frame": 3.0, "case": "", "spread": figures["spread"]})  # fmt: skip
    for case in ("256 KiB batches", "64 KiB batches", "1 KiB batches"):
        rows.append(
            {
                "section": "recovery", "case": case, "ours_mb_per_s": figures["recovered"],
                "bare_mb_per_s": 100.0, "spread": figures["spread"],
            }
        )  # fmt: skip
    rows.append({"section": "strace", "case": NAIVE, "agree": bool(figures["agree"])})
    rows.append({"section": "scan", "case": "4 GiB", "rss_mb": figures["rss"]})
    peer = {"section": "peers", "batch": 100, "record_bytes": 1024}
    rows += [peer | {"case": "ours", "ops_per_s": 50.0}, peer | {"case": "LMDB", "ops_per_s": 10.0}]
    return rows


def judged(**changes: float) -> dict[str, Ratio]:
    return {ratio.name: ratio for ratio in ratios(rows_of(**changes))}


def test_a_run_in_which_every_goal_holds() -> None:
    found = judged()
    assert {name for name, ratio in found.items() if ratio.holds is not None} == {
        "optimised_vs_naive", "optimised_vs_naive_of_bare", "fsyncs_naive_vs_optimised",
        "syscalls_naive_vs_optimised", "wal_vs_raw_64KiB", "wal_vs_raw_1MiB",
        "append_us_per_100B_record_in_a_batch", "recovery_vs_read_and_checksum", "scan_4GiB_rss_MB",
        "counts_agree_with_strace, naive",
    }  # fmt: skip
    assert all(ratio.holds is not False for ratio in found.values())
    assert found["optimised_vs_naive"].value == 90
    assert found["optimised_vs_naive_of_bare"].value == 0.9
    assert found["recycle_vs_append_4KiB"].value == 2
    assert found["vs_LMDB"].value == 5


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ({"optimised": 2900.0}, "optimised_vs_naive"),
        ({"bare": 20_000.0}, "optimised_vs_naive_of_bare"),
        ({"calls": 24}, "syscalls_naive_vs_optimised"),
        ({"raw": 84.0}, "wal_vs_raw_64KiB"),
        ({"raw": 89.0}, "wal_vs_raw_1MiB"),
        ({"cost": 2.1}, "append_us_per_100B_record_in_a_batch"),
        ({"recovered": 69.0}, "recovery_vs_read_and_checksum"),
        ({"rss": 65.0}, "scan_4GiB_rss_MB"),
        ({"agree": 0}, "counts_agree_with_strace, naive"),
    ],
)
def test_a_goal_that_is_missed_is_called_so(change: dict[str, float], name: str) -> None:
    assert judged(**change)[name].holds is False


def test_what_is_missed_while_the_disk_was_shared_proves_nothing() -> None:
    found = judged(raw=50.0, optimised=1000.0, recovered=10.0, cost=5.0, spread=BUSY)
    unknown = {name for name, ratio in found.items() if ratio.goal and ratio.holds is None}
    assert unknown == {
        "optimised_vs_naive", "optimised_vs_naive_of_bare", "wal_vs_raw_64KiB", "wal_vs_raw_1MiB",
        "append_us_per_100B_record_in_a_batch", "recovery_vs_read_and_checksum",
    }  # fmt: skip
    assert judged(spread=BUSY)["wal_vs_raw_1MiB"].holds, "but what holds then holds"
    rows = rows_of(raw=50.0)
    assert {ratio.name: ratio for ratio in ratios(rows, is_busy=True)}[
        "wal_vs_raw_1MiB"
    ].holds is None


def test_what_else_the_machine_does_is_told_apart_from_the_bench(monkeypatch) -> None:
    import psutil

    from cluster.bench.wal import run as wal

    readings = iter([(10.0, 1.0, 50.0), (14.0, 2.0, 52.0)])
    now = [50.0]

    def read(company: wal.Company) -> tuple[float, float]:
        busy_s, own_s, now[0] = next(readings)
        return busy_s, own_s

    with monkeypatch.context() as patch:
        patch.setattr(wal.Company, "_read", read)
        patch.setattr("cluster.bench.wal.run.time.monotonic", lambda: now[0])
        assert wal.Company().cores() == 1.5, "3 s of others in 2 s"
    busy_s, own_s = wal.Company()._read()
    assert 0 < own_s < busy_s
    assert busy_s < sum(psutil.cpu_times()[:3]) + 5, "neither idle nor waiting counts"


# ---- for a person ----------------------------------------------------------------------------


def report() -> BenchReport:
    rows = rows_of()
    return BenchReport("wal", rows, ratios(rows), {"cpu": "x"}, "abc")


def test_the_times_of_cwals_article_stand_in_their_true_unit():
    lines = as_text(list(sections(report())), 110).splitlines()
    assert next(line for line in lines if "sync, period 1 " in line).split()[3] == "108"


def test_the_charts_show_every_section() -> None:
    text = as_text(list(sections(report())), 110)
    for words in (
        "The workshop's case", "claimed, and measured here", "Each optimisation alone", "CWal's table",
        "30 times as much", "Beside the raw disk", "Blocks prepared in four ways", "Recovery, MB/s",
        "Peers", "no o_direct", "█",
    ):  # fmt: skip
        assert words in text, words
    assert "\x1b" not in text
    assert max(map(len, text.splitlines())) <= 110


def test_bars_are_green_on_a_terminal_unless_colours_are_off() -> None:
    show = click.command()(lambda: conclude(report(), list(sections(report())), {"as_json": False}))
    for no_color in (None, "1"):
        text = CliRunner().invoke(show, color=True, env={"NO_COLOR": no_color}).stdout
        assert ("█" in text, "\x1b[32m█" in text) == (True, no_color is None)


def test_the_svg_is_whole_and_needs_nothing_from_a_network(tmp_path: Path) -> None:
    path = tmp_path / "wal.svg"
    conclude(report(), list(sections(report())), {"as_json": True, "svg": path})
    text = path.read_text()
    root = ElementTree.fromstring(text)
    assert root.tag.endswith("svg")
    assert "Each" in text
    assert text.count("http") == text.count("http://www.w3.org/2000/svg") == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--policy", "fast"], "unknown log policy 'fast'"),
        (["--policy", "io=mmap"], "is not one of"),
        (["--rounds", "0"], "not in the range"),
        (["--svg", "/no/such/directory/x.svg"], "its directory does not exist"),
    ],
)
def test_what_makes_no_sense_is_a_usage_error(arguments, message, capsys) -> None:
    assert main(["bench", "wal", *arguments]) == Exit.USAGE
    assert message in capsys.readouterr().err


@pytest.mark.linux
def test_a_disk_without_room_is_unfit(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=1000))
    assert main(["bench", "wal", "--quick", "--data", str(tmp_path)]) == Exit.UNFIT
    assert "give --data a directory on another disk" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_quick_settings_write_less_than_full_ones() -> None:
    quick, full = WalBench(Path("/"), quick=True), WalBench(Path("/"))
    assert quick.needs().disk_bytes < full.needs().disk_bytes
    assert quick.scanned_bytes == 0
    assert len(quick.shapes) < len(full.shapes)


@pytest.mark.long(100)
@pytest.mark.linux
def test_the_quick_bench_covers_every_section(tmp_path: Path) -> None:
    done = run_raftdeck("bench", "wal", "--quick", "--json", "--data", tmp_path, timeout=600)
    document = json.loads(done.stdout)
    assert document["schema"] == "raftdeck.bench/1"
    assert document["bench"] == "wal"
    assert {row["section"] for row in document["rows"]} >= {
        "case",
        "policies",
        "raw",
        "cwal",
        "method",
        "tuning",
        "slow tuning",
        "fragments",
    }
    assert not list(tmp_path.iterdir())


def test_the_pipeline_writes_during_a_sync_and_covers_those_writes_with_the_next(tmp_path):
    slow = replace(BY_NAME["pipeline"], sync_delay_us=50_000)
    sample = run(tmp_path / "log", slow, SMALL, SMALL.payloads())
    assert sample.syncs < 20 <= sample.writes
