"""`raftdeck bench failover` end to end, with one round: the document, and nothing left."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from cluster.bench.failover.run import CASES, FailoverBench
from cluster.bench.harness import run_bench

pytestmark = pytest.mark.process


@pytest.mark.long(100)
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
