"""The documents' experiments on emulated machines: their formulas, the late host, and the words of their verdicts."""

import json

import pytest
from msgspec.structs import replace

from cluster.bench.claims import page
from cluster.bench.claims.claims import BY_MODEL, SHIPPED, judge, read_results, table
from cluster.bench.dlog.emulated import COORDINATOR, PER_PARTITION, PER_RECORD
from cluster.bench.fixed_work import Turn, completeness, measure_point
from cluster.bench.paper import tables
from cluster.bench.paper.emulated import SETTINGS
from cluster.bench.report import BenchReport
from dashboard.cli.main import main
from node.dlog.catalog import LogSpec
from node.dlog.quorums import Replication

CLAIMS = {claim.name: claim for claim in table().claim}
MB = 1_000_000


@pytest.mark.parametrize(
    ("turn", "rate"),
    [
        pytest.param(Turn(MB, 1, 0.3, 9), 1, id="a busy host, but at the formula"),
        pytest.param(Turn(MB, 2, 1.9, 9), 0.5, id="a busy host, but a full device"),
        pytest.param(Turn(MB, 2, 1, 0.1), 0.5, id="a slow protocol"),
        pytest.param(Turn(MB, 2, 1, 0.3), None, id="a late host"),
        pytest.param(Turn(MB, 1, 4, 0), 0.25, id="a spare copy takes longer"),
    ],
)
def test_a_turn_counts_unless_the_host_can_explain_its_time(turn, rate):
    assert measure_point(lambda: turn, 3, MB)["mb_per_s"] == rate


def test_a_point_with_too_few_turns_in_time_has_no_figure_and_exits_with_3():
    turns = iter([Turn(MB, 1, 1, 0), *20 * [Turn(MB, 2, 1, 1)]])
    row = measure_point(turns.__next__, 3, MB)
    assert (row["mb_per_s"], row["mb_per_s_rounds"]) == (None, [1])
    assert BenchReport("x", [row], completeness([row])).exit_code == 3


@pytest.mark.parametrize("run", ["smr-vs-wal-emulated", "dlog-emulated"])
def test_no_verdict_rests_on_late_points(run):
    stored = read_results(SHIPPED)[run]
    rows = [x if x.get("nodes") == 3 else x | {"mb_per_s": None} for x in stored.rows]
    found = [judge(x, replace(stored, rows=rows)) for x in CLAIMS.values() if x.run == run]
    assert {(x.outcome_text, "computer was too slow" in x.reason) for x in found} == {
        ("not measured", True)
    }


def test_a_verdict_says_that_it_is_emulated_and_no_finding():
    found = [judge(CLAIMS["wal-scales"], read_results(SHIPPED)["smr-vs-wal-emulated"])]
    assert "**reproduced on emulated hardware**" in page.as_markdown(found)
    assert all(x in page.as_text(found, 200) for x in ("on emulated hardware", BY_MODEL))
    (row,) = page.as_document(found)["claims"]
    assert (row["verdict"], row["emulated"], row["by_model"]) == ("reproduced", True, True)


@pytest.mark.parametrize(
    ("system", "claimed"), [("SMR", tables.SMR_CLAIMED), ("WAL", tables.WAL_CLAIMED)]
)
def test_the_formula_of_the_fitted_machines_has_the_shape_of_table_7(system, claimed):
    rates = [SETTINGS["fitted"].bytes_per_s(system, nodes) for nodes in tables.NODES]
    shape = [x / claimed[0][0] for x in claimed[0]]
    assert [x / rates[0] for x in rates] == pytest.approx(shape, rel=0.06)


@pytest.mark.parametrize("how", [PER_PARTITION, PER_RECORD, COORDINATOR], ids=lambda x: x.name)
def test_the_formula_of_a_log_counts_the_copies_that_real_placements_send(how):
    nodes, card = tuple(range(1, 11)), 1.25 * MB * 1_448 / 1_500
    log = LogSpec("x", (), Replication(copysets=how.rule), sequencer_stores=how.sequencer_stores)
    copysets = log.placement(7, nodes, 1, set(nodes)).copysets
    sent = sum(len(set(x) - {1}) for x in copysets) / len(copysets)
    assert how.bytes_per_s(10, 1) == pytest.approx(card / sent)
    assert how.bytes_per_s(10, 10) == pytest.approx(10 * card / (1 + sent))


@pytest.mark.parametrize(
    "words", ["smr-vs-wal --dash", "smr-vs-wal --programs", "dlog --only speed"]
)
def test_an_option_that_an_emulated_run_would_ignore_is_refused(words):
    assert main(["bench", *words.split(), "--emulated"]) == 2


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("words", "points"), [("smr-vs-wal --nodes 2", 6), ("dlog", 3)])
def test_no_real_turn_is_faster_than_its_formula(words, points, tmp_path, capfd):
    short = ["--emulated", "--quick", "--rounds", "1", "--seconds", "1", "--json"]
    files = ["--data", str(tmp_path), "--html", str(tmp_path / "page.html")]
    assert main(["bench", *words.split(), *short, *files]) in (0, 3)
    rows = [x for x in json.loads(capfd.readouterr().out)["rows"] if x["section"] != "predicted"]
    assert len(rows) == points
    for row in rows:
        by_chance = 1.1 if row.get("who") == "per record" else 1  # leaders may keep more copies
        fastest = max(row["mb_per_s_rounds"] + row["late_rounds"])
        assert 0 < fastest <= by_chance * row["formula_mb_per_s"], row
