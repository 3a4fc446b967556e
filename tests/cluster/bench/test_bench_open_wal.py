"""`bench wal --library`."""

from pathlib import Path

import pytest

from cluster.bench.wal.library import CASES
from cluster.bench.wal.run import WalBench


@pytest.mark.long(1)
def test_the_library_part_compares_each_case_and_removes_its_files(tmp_path: Path) -> None:
    found = WalBench(tmp_path, quick=True, rounds=1, library=True).measure(lambda _: None)
    assert [ratio.name for ratio in found.ratios] == [f"open_wal_vs_log, {x.name}" for x in CASES]
    assert all(row["ours_per_s"] > 0 < row["bare_per_s"] for row in found.rows)
    assert not list(tmp_path.iterdir())
