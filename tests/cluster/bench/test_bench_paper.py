"""The throughput paper: its tables, verdicts and programs, its page, and the table of claims."""

import asyncio
from functools import partial

import pytest

from cluster.bench.claims.page import as_section
from cluster.bench.page import as_text
from cluster.bench.paper import programs, tables
from cluster.bench.paper.run import CASES, Point
from cluster.bench.replication.contestants import Sample, take_turns
from cluster.bench.replication.run import head_of
from cluster.bench.report import BenchReport
from dashboard.presenter.pages.paper import paper_rows
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import Size
from dashboard.screen.app import Look
from dashboard.screen.paper import PaperApp


def rows_with(sums):
    rows = []
    for nodes, logs in zip(tables.NODES, sums, strict=True):
        speeds = {"logs": logs, "per_entry": 2.0, "grouped": 111.0} | (
            {"fewest_logs": sums[0]} if nodes == 11 else {}
        )
        sides = {name: partial(Sample, 1, speed) for name, speed in speeds.items()}
        rows += [
            take_turns(head_of("measured", nodes, case), sides, 1, lambda _: None) for case in CASES
        ]
    return rows


@pytest.mark.parametrize(
    ("sums", "held"),
    [
        ((300, 500, 700, 900, 1100), [True, True, False, True]),
        (tables.WAL_CLAIMED[0], [True, True, False, True]),
        ((300, 600, 900, 1200, 1500), [True, True, True, True]),
        ((800, 1200, 900, 950, 1000), [True, True, False, False]),
        ((800, 801, 802, 803, 804), [False, True, False, False]),
        ((800, 700, 600, 500, 400), [False, False, False, False]),
    ],
)
def test_the_verdicts_follow_the_measurement(sums, held):
    rows = [
        {"section": name, "system": "WAL", "nodes": nodes, "mb_per_s": speed}
        for name in ("disks", "cards", "fitted")
        for nodes, speed in zip(tables.NODES, sums, strict=True)
    ]
    texts = as_section("smr-vs-wal-emulated", BenchReport("smr-vs-wal", rows, ()), "").paragraphs
    sentences = (
        "consistent scalability",
        "significant performance",
        "I/O utilization",
        "steady increase",
    )
    found = [next(text for text in texts if sentence in text) for sentence in sentences]
    assert [text.startswith("REPRODUCED") for text in found] == held
    shared = as_section("smr-vs-wal", BenchReport("smr-vs-wal", rows_with(sums), ()), "")
    assert not any(x in str(shared) for x in sentences), "one disk cannot judge scaling"


def test_a_report_judges_what_follows_from_the_numbers_of_its_own_paper_only():
    def text(run):
        return " ".join(as_section(run, BenchReport(run, [], ()), "").paragraphs)

    assert "Tables 5 and 6 are identical" in text("engines")
    assert "Tables 5 and 6 are identical" not in text("smr-vs-wal")


def test_nine_tables_have_claimed_beside_measured():
    found = tables.sections(BenchReport("smr-vs-wal", rows_with([777.0] * 5), ()))
    nine = [section for section in found if section.title.startswith("Table")]
    assert [section.title[:7] for section in nine] == [f"Table {n}" for n in range(1, 10)]
    assert as_text(nine[8:]).split()[-7:] == ["11", "320", "1,050", "2.00", "111", "1,221", "777"]


@pytest.mark.long(1, core=True)
def test_the_first_program_prints_lines_per_second_and_the_second_bytes(tmp_path):
    first = next(programs.smr(tmp_path))
    assert (first.size, round(first.printed * first.seconds)) == (8_890, 1_000)
    second = next(programs.wal(tmp_path))
    assert second.printed * second.seconds * 2**20 == pytest.approx(second.size)
    assert second.size > 5 * 10_000 * 128
    assert second.sync_seconds > 0
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("size", [Size(80, 24), Size(120, 36), Size(20, 5)])
def test_the_page_fills_the_width_and_no_curve_hides_another(size):
    rows = paper_rows([Point(system, 3, 128, 7.0) for system in tables.SYSTEMS], 0, "", size)
    assert {width_of(row) for row in rows} == {size.width}
    if size.width >= 80:
        assert (len(rows), "".join(map(plain, rows)).count("abc")) == (size.height, 2)


def test_the_screen_follows_the_bench_until_a_size_is_chosen():
    async def titles():
        app = PaperApp(Look())
        app.add(Point("logs", 3, 1 << 20, 7.0))
        async with app.run_test() as pilot:
            before = plain(app.canvas.rows[0])
            await pilot.press("1")
            return before, plain(app.canvas.rows[0])

    before, after = asyncio.run(titles())
    assert "1 MiB" in before
    assert "128 B" in after
