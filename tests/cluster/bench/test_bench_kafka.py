"""`bench kafka`, with little data."""

import pytest

from cluster.bench.harness import run_bench
from cluster.bench.kafka import client
from cluster.bench.kafka.run import KafkaBench, sections
from cluster.common.exits import CommandError, Exit

pytestmark = [pytest.mark.long(30), pytest.mark.alone]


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


def test_the_real_part_is_refused_without_a_kafka(tmp_path, monkeypatch):
    monkeypatch.delenv("KAFKA_HOME", raising=False)
    with pytest.raises(CommandError, match="KAFKA_HOME is not set") as caught:
        run_bench(KafkaBench(tmp_path, parts=["real"]), print)
    assert caught.value.exit_code is Exit.UNFIT


@pytest.mark.long(100)
def test_a_real_kafka_and_our_brokers_both_get_figures(pinned_kafka, home, tmp_path):
    bench = KafkaBench(tmp_path, parts=["real"], rounds=1, seconds=0.1, partitions=20)
    report = run_bench(bench, print)
    assert [row["who"] for row in report.rows] == ["Kafka", "raftdeck"]
    assert report.rows[0]["transactions_per_s"] > 0
    for row in report.rows:
        assert all(row[f"{x}_per_s"] > 0 for x in ("write", "small", "read"))
        assert row["failover_ms"] > 0
    assert len(list(sections(report))) == 1
