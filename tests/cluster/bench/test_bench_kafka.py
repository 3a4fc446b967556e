"""`bench kafka`, with little data."""

from __future__ import annotations

import pytest

from cluster.bench.harness import run_bench
from cluster.bench.kafka import client
from cluster.bench.kafka.run import KafkaBench, sections
from cluster.system.exits import CommandError, Exit

pytestmark = pytest.mark.long("scale")


def test_every_part_has_figures_and_none_has_a_goal(home, tmp_path):
    report = run_bench(
        KafkaBench(tmp_path, rounds=1, records=2_000, seconds=0.2, partitions=20, least_s=0), print
    )
    assert [row["section"] for row in report.rows] == 2 * ["records"] + 2 * ["idle"] + ["metadata"]
    assert report.section("metadata")[0]["partitions"] == 20
    assert [(x.name, x.value > 0, x.goal) for x in report.ratios] == [
        ("produce_vs_dlog", True, None),
        ("consume_vs_dlog", True, None),
    ]
    assert len(list(sections(report))) == 3
    assert report.exit_code is Exit.HELD


def test_a_lost_record_fails_the_bench(home, tmp_path, monkeypatch):
    monkeypatch.setattr(client, "consume", lambda *_: (9, 9_216, 1.0))
    with pytest.raises(CommandError, match="a wrong result") as caught:
        run_bench(KafkaBench(tmp_path, parts=["records"], records=10), print)
    assert caught.value.exit_code is Exit.FAILED
