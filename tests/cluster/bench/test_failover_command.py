"""`raftdeck bench failover` end to end, with one round: the document, and nothing left."""

import json
from pathlib import Path

import pytest

from cluster.bench.failover import thesis
from cluster.bench.failover.run import CASES, FailoverBench
from cluster.bench.harness import run_bench

pytestmark = pytest.mark.process


@pytest.mark.long(3)
@pytest.mark.alone
def test_one_round_measures_every_case_and_leaves_nothing(home: Path) -> None:
    data = home / "data"
    data.mkdir()
    said: list[str] = []
    report = run_bench(FailoverBench(data, rounds=1), said.append)
    document = json.loads(json.dumps(report.document()))
    assert [row["case"] for row in document["rows"]] == list(CASES)
    for row in document["rows"]:
        assert row["who"] == "ours"
        parts = row["detection_ms"] + row["election_ms"] + row["commit_ms"]
        assert parts == pytest.approx(row["total_ms"], abs=0.3)
        assert min(row["detection_ms"], row["election_ms"], row["commit_ms"]) >= 0
    assert len(said) == 1
    assert not list(data.iterdir())


@pytest.mark.long(30)
def test_in_the_thesis_s_experiment_only_timers_replace_a_frozen_leader(home, monkeypatch):
    monkeypatch.setattr(thesis, "CASES", [thesis.CASES[1], thesis.CASES[-1]])
    report = run_bench(thesis.ThesisBench(home, rounds=4), print)
    frozen, killed = report.rows
    assert len(frozen["every_ms"]) == len(killed["every_ms"]) == 4
    assert frozen["median_ms"] >= thesis.LEAST_MS - thesis.HEARTBEAT_MS + 2 * frozen["sync_ms"]
    assert killed["median_ms"] >= 2 * killed["sync_ms"]
    assert "on emulated hardware" in thesis.sections(report)[0].title
