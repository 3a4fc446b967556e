"""`bench wide` has a row for each case, with its costs at both sizes."""

import json
import sys
from pathlib import Path

import pytest

from cluster.bench import wide
from cluster.bench.harness import run_bench
from cluster.bench.page import as_text
from cluster.common.exits import Exit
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
