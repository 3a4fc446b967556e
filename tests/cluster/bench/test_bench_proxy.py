"""`bench etcd --only proxy`, `packets` and `watcher`, on a real etcd."""

import pytest

from cluster.bench.etcd.run import EtcdBench, sections
from cluster.bench.harness import run_bench
from tests.support.packets import needs_packets


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
@pytest.mark.parametrize(
    ("part", "sides", "ratios"),
    [
        ("proxy", ["direct", "proxied"], 3),
        pytest.param("watcher", ["unwatched", "watched"], 1, marks=pytest.mark.tracing),
        pytest.param("packets", ["proxied", "packets"], 1, marks=needs_packets),
    ],
)
def test_a_part_compares_both_sides_and_leaves_no_file(tmp_path, part, sides, ratios):
    report = run_bench(EtcdBench(tmp_path, [part], rounds=1, seconds=1), print)
    assert [row[0] for row in next(sections(report)).rows] == sides
    assert [ratio.value > 0 for ratio in report.ratios] == [True] * ratios
    assert not list(tmp_path.iterdir())
