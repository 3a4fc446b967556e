"""The part `hardware` of `bench replication`: its limits, its arithmetic, and what it says when a side is missing."""

import pytest

from cluster.bench.harness import run_bench
from cluster.bench.page import as_text
from cluster.bench.replication import hardware
from cluster.bench.replication.page import sections
from cluster.bench.replication.run import ReplicationBench
from cluster.bench.replication.traffic import Sample, operations_per_s
from cluster.common.exits import UsageError
from tests.support.homes import processes_naming

PAYLOAD = 1448 / 1500


@pytest.mark.parametrize(
    ("name", "limit", "formula"),
    [
        ("global-put", 86 + 1, "R + S"),
        ("far-gets", 200, "R"),
        ("card-large", 2 * PAYLOAD / 4, "C / 4"),
        ("card-gets", PAYLOAD, "C"),
        ("card-log", PAYLOAD / 2, "C / 2"),
        ("disk-log", 10, "D"),
    ],
)
def test_a_limit_follows_its_formula(name, limit, formula):
    assert hardware.SETTINGS[name].limit() == (pytest.approx(limit), formula)


def test_a_stall_lowers_the_rate():
    samples = [Sample(caller, *span) for caller in range(8) for span in ((0, 1), (1, 2), (2, 6))]
    assert operations_per_s(samples) == 24 / 6


def test_an_unknown_row_is_refused_with_a_suggestion(tmp_path):
    with pytest.raises(UsageError, match="disk-large"):
        ReplicationBench(tmp_path, ("hardware",), rows=("disk-lage",)).needs()


@pytest.mark.process
@pytest.mark.linux
@pytest.mark.long(10)
def test_a_row_without_etcd_says_so_and_stays_within_its_limit(home, monkeypatch):
    monkeypatch.setattr(hardware, "newest_etcd", lambda: None)
    bench = ReplicationBench(home, ("hardware",), rows=("global-put",), duration=1)
    report = run_bench(bench, print)
    assert 0 < report.rows[0]["ours"]["share"] < 1
    assert "etcd was not measured" in as_text(sections(report))
    assert not processes_naming(str(home))
