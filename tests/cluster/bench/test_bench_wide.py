"""`bench wide` has a row for each case, with its costs at both sizes."""

import json
import sys
from pathlib import Path

import pytest

from cluster.bench import wide
from cluster.bench.harness import run_bench
from cluster.bench.page import as_text
from cluster.bench.report import BenchReport
from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import list_runs
from dashboard.cli.main import main
from dashboard.cli.measure.bench import wide_command

pytestmark = pytest.mark.process


def run_part(monkeypatch, directory, cases, **settings):
    monkeypatch.setitem(wide.PARTS, "own", wide.Part(4, "MB", cases))
    return run_bench(wide.WideBench(directory, ("own",), **settings), lambda _: None)


def test_only_offers_every_part():
    (option,) = (x for x in wide_command.params if x.name == "parts")
    assert list(option.type.choices) == list(wide.PARTS)


def test_a_row_has_the_costs_of_both_sizes_and_of_the_tool(tmp_path, monkeypatch):
    fill = wide.Case("""py 'b"x" * N * 10**6'""", tool="nothing", tool_run="true")
    cases = {"fill": fill, "absent": wide.Case("false", needs="no-such-program")}
    report = run_part(monkeypatch, tmp_path, cases, python=Path(sys.executable))
    row, absent = report.rows
    assert list(row["usual"]) == ["cpu_s", "peak_mb", "cluster_cpu_s"]
    assert row["tenfold"]["peak_mb"] > row["usual"]["peak_mb"] + 20 > row["tool_tenfold"]["peak_mb"]
    assert row["growth"] == round(row["tenfold"]["cpu_s"] / row["usual"]["cpu_s"], 1)
    assert (absent["growth"], report.exit_code) == (None, Exit.HELD)
    text = as_text(wide.sections(report))
    assert all(x in text for x in ("CPU s", "PEAK MB", "GROWTH", "nothing", "no-such-program"))


def test_a_failed_case_shows_its_error_and_fails_the_bench(tmp_path, monkeypatch):
    report = run_part(monkeypatch, tmp_path, {"broken": wide.Case("echo no luck >&2; false")})
    assert (report.rows[0]["error"], report.exit_code) == ("tenfold: no luck", Exit.FAILED)


def test_the_cases_after_a_failed_one_say_why_they_did_not_run(tmp_path, monkeypatch):
    cases = {"broken": wide.Case("false"), "later": wide.Case("true")}
    text = as_text(wide.sections(run_part(monkeypatch, tmp_path, cases)))
    assert "later: skipped after the failure of broken." in text


@pytest.mark.parametrize("script", ["exit 0", "echo No module named raftdeck >&2; exit 1"])
def test_a_python_without_raftdeck_is_a_usage_error(script, tmp_path, monkeypatch):
    python = tmp_path / "python"
    python.write_text(f"#!/bin/sh\n{script}\n")
    python.chmod(0o700)
    with pytest.raises(CommandError, match=r"--python .* cannot run raftdeck") as caught:
        run_part(monkeypatch, tmp_path, {"any": wide.Case("true")}, python=python)
    assert caught.value.exit_code == Exit.USAGE


def test_each_part_is_one_table_at_80_columns_with_the_tool_below_its_case():
    def costs(cluster_s):
        usual = {"cpu_s": 1.0, "peak_mb": 50, "cluster_cpu_s": cluster_s}
        return usual, usual | {"cpu_s": 9.0, "peak_mb": 500}

    rows = []
    for name, part in wide.PARTS.items():
        usual, tenfold = costs(None if part.up is None else 1.0)
        for what, case in part.cases.items():
            row = {"part": name, "case": what, "size": part.size, "unit": part.unit, "growth": 0.7}
            row |= {"usual": usual, "tenfold": tenfold}
            if case.tool:
                row |= {"tool": case.tool, "tool_usual": usual, "tool_tenfold": tenfold}
            rows.append(row)
    text = as_text(wide.sections(BenchReport("wide", rows, [], {}, "")), 80)
    assert text.count("CASE") == len(wide.PARTS)
    assert max(map(len, text.splitlines())) <= 80
    lines = [" ".join(line.split()) for line in text.splitlines()]
    at = lines.index("wal: 20,000 → 200,000 records")
    assert lines[at + 1 : at + 4] == [
        "CASE CPU s PEAK MB GROWTH",
        "Wal.append_many 1.00 → 9.00 50 → 500 0.7",
        "SQLite 1.00 → 9.00 50 → 500 9.0",
    ]


@pytest.mark.long(30)
@pytest.mark.parametrize("part", wide.PARTS)
def test_every_case_succeeds_and_nothing_is_left(part, tmp_path, capfd):
    for name in ("aetcd", "datafusion", "kafka"):
        pytest.importorskip(
            name, reason="not installed: the extras `etcd`, `analytics` and `kafka`"
        )
    words = ["--only", part, "--scale", "0.01", "--data", str(tmp_path), "--json"]
    code = main(["bench", "wide", *words])
    rows = json.loads(capfd.readouterr().out)["rows"]
    assert ([row["error"] for row in rows if "error" in row], code) == ([], 0)
    assert [row["case"] for row in rows] == list(wide.PARTS[part].cases)
    for row in (row for row in rows if "note" not in row):
        assert (row["tenfold"]["cluster_cpu_s"] is None) == (wide.PARTS[part].up is None)
    assert (list_runs(), list(tmp_path.iterdir())) == ([], [])
