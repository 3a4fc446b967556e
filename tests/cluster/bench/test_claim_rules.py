"""Results that are incomplete, empty or taken in the wrong place give no verdict, and never a wrong one."""

import copy
import json
import math

import pytest
from msgspec.structs import replace

from cluster.bench.claims.claims import (
    SHIPPED,
    ClaimVerdict,
    Undecided,
    encode_results,
    judge,
    read_results,
    table,
)
from cluster.bench.claims.page import summary, tally
from dashboard.cli.main import main
from dashboard.cli.measure.claims_run import lost_claims

CLAIMS = {claim.name: claim for claim in table().claim}
STORED = read_results(SHIPPED)
BOTH = {ClaimVerdict.REPRODUCED, ClaimVerdict.REFUTED}


def changed(name, change, **where):
    """Return the finding on a claim, after `change` has replaced each value of the rows that have `where`."""

    def deep(value):
        if isinstance(value, dict):
            return {key: x if key in where else deep(x) for key, x in value.items()}
        return change(value) if type(value) in (int, float) else value

    run = STORED[CLAIMS[name].run]
    rows = [deep(row) if where.items() <= row.items() else row for row in run.rows]
    return judge(CLAIMS[name], replace(run, rows=rows))


@pytest.mark.long(1)
@pytest.mark.parametrize("name", sorted(table().run))
def test_a_missing_row_never_reverses_a_verdict(name):
    run = STORED[name]
    for claim in (claim for claim in CLAIMS.values() if claim.run == name):
        whole = judge(claim, run).verdict
        for number, row in enumerate(run.rows):
            others = replace(run, rows=run.rows[:number] + run.rows[number + 1 :])
            assert {whole, judge(claim, others).verdict} != BOTH, (claim.name, row)


@pytest.mark.parametrize("unknown", [None, math.nan, math.inf])
def test_an_unknown_value_is_not_replaced_by_that_of_another_row(unknown):
    finding = changed("smr-falls", lambda _: unknown, nodes=11, section="cards")
    assert finding.verdict is ClaimVerdict.NOT_MEASURED
    finding = changed("tuning-latency", lambda _: unknown, case="balanced, 1 outstanding")
    assert finding.verdict is ClaimVerdict.NOT_MEASURED


@pytest.mark.parametrize(
    "name",
    [
        "split-and-merge", "wal-is-reliable", "fewer-syncs", "fewer-calls", "preallocation", "bloom-filters",
        "kubernetes-on-other-engines", "parallel-failover", "distributed-oracles", "no-duplicate-ids",
        "views-are-faster", "range-queries", "smr-is-consistent",
    ],
)  # fmt: skip
def test_a_run_that_counted_nothing_gives_no_verdict(name):
    assert changed(name, lambda _: 0).verdict is ClaimVerdict.NOT_MEASURED


def test_many_more_extents_refute_the_gain_of_preallocation():
    rows = [{"case": "growing", "extents": 2}, {"case": "pre-allocated", "extents": 200}]
    assert judge(CLAIMS["preallocation"], replace(STORED["wal"], rows=rows)).outcome == "refuted"


def test_files_in_memory_decide_only_scenarios():
    def in_memory(name):
        run = copy.deepcopy(STORED[CLAIMS[name].run])
        run.machine["file_system"] = "tmpfs"
        return judge(CLAIMS[name], run)

    assert in_memory("page-cache").undecided is Undecided.HARDWARE
    assert "--data" in in_memory("page-cache").reason
    assert in_memory("log-is-durable").verdict is ClaimVerdict.REPRODUCED


def test_a_full_run_without_a_peer_replaces_a_quick_run_with_it():
    full = STORED["engines"]
    alone = replace(full, rows=[row for row in full.rows if row.get("engine") != "badger"])
    assert lost_claims("engines", full, alone)
    assert not lost_claims("engines", replace(full, machine={"quick": True}), alone)


def test_an_older_run_without_claims_does_not_excuse_a_missing_one(tmp_path, capfd):
    runs = STORED | {"sim": replace(STORED["sim"], edition=1)}
    del runs["real-kafka"]
    (path := tmp_path / "results.json").write_bytes(encode_results(runs))
    assert main(["claims", "--results", str(path), "--json"]) == 3
    rows = {row["name"]: row for row in json.loads(capfd.readouterr().out)["claims"]}
    assert rows["kafka-failover"]["verdict"] == "not measured"


def test_an_empty_choice_says_so(capsys):
    assert main(["claims", "cwal", "--verdict", "not-built"]) == 0
    assert capsys.readouterr().out == "0 claims have this verdict.\n"


def shipped(name):
    return judge(CLAIMS[name], STORED[CLAIMS[name].run])


@pytest.mark.parametrize(
    ("rounds", "outcome"),
    [
        ([9_500, 10_000, 10_500], "reproduced"),
        ([9_500, 10_000, 15_000], "inconclusive"),
        ([3_000, 4_000, 4_500], "refuted"),
        ([3_000, 4_000, 6_000], "inconclusive"),
    ],
)
def test_a_verdict_needs_every_round_and_not_only_the_median(rounds, outcome):
    rows = [{"who": "Kafka", "failover_ms": rounds[1], "failover_ms_rounds": rounds}]
    finding = judge(CLAIMS["kafka-failover"], replace(STORED["real-kafka"], rows=rows))
    assert finding.outcome == outcome
    assert ("1 of 3 rounds" in finding.reason) == (outcome == "inconclusive")


def test_the_rounds_of_a_nested_field_count_too():
    rows = [{"a": {"rate": 5, "rate_rounds": [1, 5, 6]}}]
    claim = replace(CLAIMS["growth"], let={"x": "one('a.rate')"}, figure="", reproduced="x > 2")
    assert judge(claim, replace(STORED[claim.run], rows=rows)).outcome == "inconclusive"


@pytest.mark.parametrize(("kept", "outcome"), [(0.85, "inconclusive"), (0.95, "reproduced")])
def test_growth_must_come_within_a_tenth_of_the_document(kept, outcome):
    rows = [
        {"section": "growth", "who": "per record", "nodes": nodes, "mb_per_s": rate}
        for nodes, rate in ((5, 5), (10, 10 * kept), (15, 15 * kept))
    ]
    assert judge(CLAIMS["growth"], replace(STORED["dlog-emulated"], rows=rows)).outcome == outcome


@pytest.mark.parametrize(
    "name",
    [
        "ledger-amplification", "split-and-gossip", "batched-increment", "bloom-filters", "fewer-syncs",
        "fewer-calls", "hundred-thousand",
    ],
)  # fmt: skip
def test_a_result_that_depends_on_a_parameter_of_our_choice_is_inconclusive(name):
    assert shipped(name).outcome == "inconclusive"


@pytest.mark.parametrize("name", ["failover", "failover-beats-kafka"])
def test_a_failover_by_another_mechanism_is_inconclusive(name):
    assert shipped(name).outcome == "inconclusive"


@pytest.mark.parametrize(
    ("violations", "unreported", "outcome"),
    [(0, 0, "reproduced"), (0, 40, "inconclusive"), (1, 39, "refuted")],
)
def test_checksums_pass_only_if_a_damaged_read_gives_an_error(violations, unreported, outcome):
    counts = {"violations": violations, "unreported": unreported}
    rows = [x | counts if x.get("feature") == "checksums" else x for x in STORED["badger"].rows]
    assert judge(CLAIMS["badger-features"], replace(STORED["badger"], rows=rows)).outcome == outcome


def test_verdicts_that_follow_from_the_model_are_counted_apart():
    found = [shipped(name) for name in ("smr-is-consistent", "wal-scales", "wal-uses-disk")]
    found.append(judge(CLAIMS["smr-falls"], None))
    assert tally(found) == "1 reproduced, 2 decided by the model, 1 not measured"
    head, _, row = summary(found)
    assert head == "| document | reproduced | decided by the model | not measured |"
    assert row.endswith(" | 1 | 2 | 1 |")
