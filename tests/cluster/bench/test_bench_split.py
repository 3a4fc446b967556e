"""The part `split` of `bench dlog`."""

import pytest

from cluster.bench.dlog.run import DlogBench, sections
from cluster.bench.dlog.split import KEYS, mistakes
from cluster.bench.harness import run_bench


@pytest.mark.parametrize(
    ("numbers", "wrong"),
    [([0, 1], {}), ([], {"lost": 2}), ([0, 1, 1], {"duplicated": 1}), ([1, 0], {"reordered": 1})],
)
def test_each_kind_of_mistake_in_one_key_is_counted(numbers, wrong):
    read = [(key, n) for key in KEYS for n in (numbers if key == KEYS[0] else (0, 1))]
    assert mistakes(read, 2) == {"lost": 0, "duplicated": 0, "reordered": 0} | wrong


@pytest.mark.long(30)
@pytest.mark.alone
def test_a_producer_follows_splits_and_merges_without_a_mistake(home, tmp_path):
    report = run_bench(DlogBench(tmp_path, parts=["split"], rounds=2, seconds=0.4), print)
    (row,) = report.rows
    assert [row[name] for name in ("changes", "lost", "duplicated", "reordered")] == [4, 0, 0, 0]
    assert row["partitions"] > 1
    assert len(list(sections(report))) == 1
