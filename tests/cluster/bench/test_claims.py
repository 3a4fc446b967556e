"""`raftdeck claims`: the table, its rules, its page, and what a failed run does."""

import dataclasses
import json
import os
import re
import signal
import subprocess
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from cluster.bench.claims.claims import (
    EDITION,
    SHIPPED,
    ClaimVerdict,
    Run,
    Undecided,
    encode_results,
    judge,
    read_results,
    table,
)
from cluster.common.exits import CommandError
from dashboard.cli.main import main
from dashboard.cli.measure.claims_run import PROGRAM, Runner, lost_claims, measure_all
from tests.support.children import child_process
from tests.support.paths import ROOT

CLAIMS = {claim.name: claim for claim in table().claim}


def printed(capfd):
    return {row["name"]: row for row in json.loads(capfd.readouterr().out)["claims"]}


def with_rows(rows):
    return replace(read_results(SHIPPED)["ids"], rows=rows)


def without_badger():
    engines = read_results(SHIPPED)["engines"]
    rows = [row for row in engines.rows if row.get("engine") != "badger"]
    return replace(engines, rows=rows, edition=EDITION)


def test_the_page_is_what_the_shipped_results_give_and_every_claim_has_a_verdict(tmp_path, capfd):
    assert main(["claims", "--markdown", str(tmp_path / "page.md")]) == 0
    assert f"{len(CLAIMS)} claims: " in capfd.readouterr().out
    is_current = (tmp_path / "page.md").read_bytes() == (
        ROOT / "docs/reference/claims.md"
    ).read_bytes()
    assert is_current, "run: raftdeck claims --markdown docs/reference/claims.md"


def test_every_row_is_complete():
    sources = (ROOT / "docs/reference/sources.md").read_text()
    assert len(CLAIMS) == len(table().claim)
    assert {claim.run for claim in CLAIMS.values()} - {""} == set(table().run)
    for claim in CLAIMS.values():
        assert f"| {claim.source} |" in sources
        assert claim.reproduced or "two rules" not in claim.beyond, f"{claim.name}: tell why"
        assert not claim.run or "{" in claim.figure, f"{claim.name}: show the figure"


def test_every_command_and_flag_exists(capfd):
    for run in table().run.values():
        assert main([*f"{run.command} {run.quick} {run.optional}".split()[1:], "--help"]) == 0


@pytest.mark.parametrize(
    ("source", "word", "count"),
    [
        ("the throughput paper", "tables", 9),
        ("the throughput paper", "graphs", 9),
        ("the write-amplification paper", "tables", 12),
        ("the write-amplification paper", "graphs", 36),
    ],
)
def test_every_table_and_graph_of_the_papers_has_a_row(source, word, count):
    places = ";".join(x.place.lower() for x in CLAIMS.values() if x.source == source)
    spans = re.findall(rf"{word} (?:and graphs )?(\d+) to (\d+)", places)
    assert {n for a, b in spans for n in range(int(a), int(b) + 1)} == set(range(1, count + 1))


def test_a_measured_row_names_its_command_machine_commit_and_date(capfd):
    assert main(["claims", "cwal", "--json"]) == 0
    rows = printed(capfd).values()
    assert {row["source"] for row in rows} == {"CWal"}
    assert all(row[x] for row in rows for x in ("figure", "command", "machine", "commit", "date"))


@pytest.mark.parametrize(
    ("ms", "verdict"),
    [
        (2.08, ClaimVerdict.REPRODUCED),
        (2.3, ClaimVerdict.OUT_OF_REACH),
        (3.0, ClaimVerdict.REFUTED),
    ],
)
def test_figure_and_verdict_follow_the_measurement(ms, verdict):
    rows = [{"who": "plain", "p50_ms": 2.0}, {"who": "idempotent", "p50_ms": ms}]
    finding = judge(CLAIMS["idempotence-is-cheap"], with_rows(rows))
    assert (finding.verdict, f"{ms:.2f} ms with it" in finding.figure) == (verdict, True)


def test_a_run_without_rows_gives_no_verdict():
    empty = with_rows([])
    verdicts = {judge(claim, empty).verdict for claim in CLAIMS.values() if claim.run}
    assert verdicts == {ClaimVerdict.NOT_MEASURED}


def test_a_missing_peer_leaves_only_its_own_rows_empty(tmp_path, capfd):
    path = tmp_path / "results.json"
    path.write_bytes(encode_results(read_results(SHIPPED) | {"engines": without_badger()}))
    assert main(["claims", "--results", str(path), "--json"]) == 3
    empty = {name: x for name, x in printed(capfd).items() if x["verdict"] == "not measured"}
    assert all(name.startswith("badger") and "Go 1.27" in x["reason"] for name, x in empty.items())
    assert lost_claims("engines", read_results(SHIPPED)["engines"], without_badger()) == list(empty)


@pytest.mark.long(3)
def test_a_failed_or_poorer_run_gives_no_verdict_and_keeps_the_earlier_result(
    tmp_path, capfd, monkeypatch
):
    monkeypatch.setitem(table().run, "torn-tail", Run("raftdeck test no-such-scenario"))
    monkeypatch.setitem(table().run, "cwal", Run("raftdeck bench smr-vs-wal --programs"))
    out = tmp_path / "results.json"
    out.write_bytes(SHIPPED.read_bytes())
    words = ["claims", "--run", "cwal", "--out", str(out), "--data", str(tmp_path), "--json"]
    assert main(words) == 3
    output, progress = capfd.readouterr()
    rows = json.loads(output)["claims"]
    assert {row["verdict"] for row in rows} == {"not measured"}
    assert "no-such-scenario" in rows[0]["reason"]
    assert progress.count("keeps the earlier result") == 2
    assert (out.read_bytes(), list(tmp_path.iterdir())) == (SHIPPED.read_bytes(), [out])


def shell_runner(directory, script):
    return Runner(directory, "abc", True, lambda _: None, ("sh", "-c", script, "sh"))


def test_a_command_runs_without_its_optional_flags_if_the_peer_is_missing(tmp_path):
    script = """case "$*" in *--peers*) exit 4;; esac
        echo '{"rows": [{"a": 1}], "ratios": [], "machine": {}}'"""
    run = Run("raftdeck bench x", quick="--quick", optional="--peers")
    measured = shell_runner(tmp_path, script).measure(run)
    assert (measured.command, measured.rows[0]) == ("raftdeck bench x --quick", {"a": 1})


@pytest.mark.parametrize(
    ("document", "code", "is_stored"),
    [
        ({"rows": [], "ratios": [], "machine": {}}, 1, False),
        ({"rows": [], "ratios": [], "machine": {}}, 3, True),  # only some figures are missing
        ({"verdict": "fail", "runs": []}, 1, True),  # a failed scenario can refute a claim
    ],
)
def test_the_figures_of_a_bench_with_a_wrong_result_are_not_stored(
    tmp_path, document, code, is_stored
):
    runner = shell_runner(tmp_path, f"echo '{json.dumps(document)}'; exit {code}")
    stored, out = {}, tmp_path / "results.json"
    runs, failures = measure_all(runner, {"x": Run("raftdeck bench x")}, stored, out)
    assert ("x" in runs, "x" in stored, out.exists()) == (is_stored,) * 3
    assert ("found a wrong result" in failures.get("x", "")) != is_stored


def test_a_scenario_that_proves_nothing_is_no_measurement(tmp_path):
    runner = shell_runner(tmp_path, """echo '{"verdict": "unknown", "runs": []}'; exit 3""")
    with pytest.raises(CommandError, match="could not check"):
        runner.measure(Run("raftdeck test x"))


@pytest.mark.parametrize(
    "words",
    ["nothing", "--quick", "--results gone", "--results text", "--run --out text", "--run --out a --markdown a"],
)  # fmt: skip
def test_wrong_arguments_are_refused_before_any_work(words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("text").write_text("mine")
    assert main(["claims", *words.split()]) == 2
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


@pytest.mark.long(30)
def test_a_quick_run_measures_a_document_and_its_results_can_be_shown_again(tmp_path, capfd):
    out = str(tmp_path / "results.json")
    assert main(["claims", "--run", "--quick", "cwal", "--out", out, "--data", str(tmp_path), "--json"]) == 0  # fmt: skip
    measured = printed(capfd)
    assert measured["log-is-durable"]["verdict"] == "reproduced"
    assert main(["claims", "cwal", "--results", out, "--json"]) == 0
    assert printed(capfd) == measured


@pytest.mark.long(30)
def test_ctrl_c_ends_the_nodes_and_removes_the_files(tmp_path):
    words = [*PROGRAM, "claims", "--run", "cwal", "--data", str(tmp_path)]
    with child_process(words, stderr=subprocess.PIPE, text=True, process_group=0) as child:
        assert child.stderr is not None
        next(line for line in child.stderr if re.match(r"\s+[\d.]+ s ", line))  # the first step
        family = psutil.Process(child.pid).children(recursive=True)
        os.killpg(child.pid, signal.SIGINT)
        assert child.wait(120) == 130
    assert len(family) > 3
    assert not psutil.wait_procs(family, 30)[1]
    assert not list(tmp_path.iterdir())


def test_a_verdict_selects_its_rows(capsys):
    assert main(["claims", "cwal", "--verdict", "refuted"]) == 0
    output = capsys.readouterr().out
    assert "\n  refuted " in output
    assert "reproduced" not in output


def test_no_shipped_verdict_rests_on_a_quick_run():
    stored = read_results(SHIPPED)
    assert [name for name in table().run if stored[name].is_quick] == []


@pytest.mark.parametrize(
    "mark", [{"command": "raftdeck bench x --quick"}, {"machine": {"quick": True}}]
)
def test_a_quick_run_shows_its_figure_and_gives_no_verdict(mark):
    rows = [{"who": "plain", "p50_ms": 2.0}, {"who": "idempotent", "p50_ms": 3.0}]
    finding = judge(CLAIMS["idempotence-is-cheap"], replace(with_rows(rows), **mark))
    assert (finding.verdict, finding.undecided) == ("out of reach here", "inconclusive")
    assert "3.00 ms" in finding.figure
    assert "would mean: refuted" in finding.reason


def test_a_quick_run_does_not_replace_a_full_one(tmp_path):
    runner = shell_runner(tmp_path, """echo '{"rows": [], "ratios": [], "machine": {}}'""")
    stored = {"x": (full := with_rows([]))}
    runs, _ = measure_all(runner, {"x": Run("raftdeck bench x", quick="--rounds 1")}, stored, None)
    assert (runs["x"].is_quick, stored) == (True, {"x": full})


def test_a_run_in_memory_does_not_replace_one_on_a_disk(tmp_path):
    runner = shell_runner(tmp_path, """echo '{"rows": [], "ratios": [], "machine": {}}'""")
    runner = dataclasses.replace(runner, facts={"file_system": "tmpfs"})
    stored = {"x": (on_disk := with_rows([]))}
    runs, _ = measure_all(runner, {"x": Run("raftdeck bench x")}, stored, None)
    assert (runs["x"].lacks_disk, stored) == (True, {"x": on_disk})


@pytest.mark.parametrize("kind", list(Undecided))
def test_a_row_without_a_verdict_keeps_its_json_value_and_says_why(kind, capfd):
    assert main(["claims", "--verdict", kind.replace(" ", "-"), "--json"]) == 0
    found = {(row["verdict"], row["undecided"]) for row in printed(capfd).values()}
    assert found == {("out of reach here", kind)}
