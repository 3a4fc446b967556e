"""`bench etcd --only proxy`, `packets` and `watcher`, on a real etcd."""

import pytest

from cluster.bench.etcd.run import EtcdBench, sections
from cluster.bench.harness import run_bench
from node.disk.support import refusal
from tests.support.packets import needs_packets


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
def test_the_bench_of_the_proxy_has_every_figure_and_leaves_no_file(tmp_path):
    report = run_bench(EtcdBench(tmp_path, ["proxy"], rounds=1, seconds=1), print)
    assert [row[0] for row in next(sections(report)).rows] == ["direct", "proxied"]
    assert [ratio.value > 0 for ratio in report.ratios] == [True] * 3
    assert not list(tmp_path.iterdir())


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
@pytest.mark.skipif(bool(refusal()), reason="needs the watcher of disks")
def test_the_bench_of_the_watcher_compares_both_sides_and_leaves_no_file(tmp_path):
    report = run_bench(EtcdBench(tmp_path, ["watcher"], rounds=1, seconds=1), print)
    assert [row[0] for row in next(sections(report)).rows] == ["unwatched", "watched"]
    assert [ratio.value > 0 for ratio in report.ratios] == [True]
    assert not list(tmp_path.iterdir())


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
@needs_packets
def test_the_bench_of_packets_compares_both_sides_and_leaves_no_file(tmp_path):
    report = run_bench(EtcdBench(tmp_path, ["packets"], rounds=1, seconds=1), print)
    assert [row[0] for row in next(sections(report)).rows] == ["proxied", "packets"]
    assert [ratio.value > 0 for ratio in report.ratios] == [True]
    assert not list(tmp_path.iterdir())
