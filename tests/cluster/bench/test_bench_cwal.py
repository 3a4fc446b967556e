"""`raftdeck bench cwal`: the rows, and what they must agree with."""

import json
import os

import pytest

from cluster.bench.harness import run_bench
from cluster.bench.page import as_text
from cluster.bench.wal.cwal import VARIANTS, CwalBench, sections
from cluster.bench.wal.stream import Stream

ENTRIES = 60


@pytest.mark.long(1, core=True)
def test_every_variant_is_measured_and_nothing_is_left_behind(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.bench.wal.cwal.ENTRIES", ENTRIES)
    report = run_bench(
        CwalBench(tmp_path, rounds=1, read_megabytes=2, least_s=0), lambda text: None
    )
    rows = {row["what"]: row for row in report.rows}
    assert len(rows) == len(VARIANTS) + 3
    assert rows["no sync"]["syncs"] == 0
    assert rows["sync per entry"]["syncs"] == ENTRIES
    assert rows["sync per 10"]["syncs"] == ENTRIES // 10
    assert rows["overwrite 31, sync per entry"]["syncs"] == ENTRIES
    assert 1 <= rows["asynchronous"]["syncs"] < ENTRIES
    assert all(row["us_per_entry"] > 0 for row in report.rows)
    assert list(tmp_path.iterdir()) == []
    assert json.loads(json.dumps(report.document()))["bench"] == "cwal"
    assert "CLAIMED" in as_text(sections(report))
    names = {ratio.name: ratio.value for ratio in report.ratios}
    assert names["sync_cost_claimed"] == 36.7114, "not 35 %: 3,571 % more"


@pytest.mark.parametrize(
    ("stream", "sizes"),
    [
        (Stream(sync_every=1), [0, 0, 0, 0]),
        (Stream(flush_every=1, sync_every=2), [200, 400]),
        (Stream(sync_every=1, overwrite_every=1), [0, 100, 100, 100]),
    ],
)
def test_a_sync_by_cwals_method_covers_only_what_left_the_stream(
    stream, sizes, tmp_path, monkeypatch
):
    seen = []
    monkeypatch.setattr(
        "cluster.bench.wal.stream.sync_path", lambda x: seen.append(os.path.getsize(x))
    )
    assert stream.write([str(tmp_path / "log")], [bytes(88)] * 4) == len(sizes)
    assert seen == sizes
