"""scripts/performance.py: the page of measured figures, and the command that renews it."""

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from cluster.bench.claims import claims
from cluster.bench.claims.claims import SHIPPED, read_results
from cluster.system.exits import CommandError
from dashboard.cli.measure.claims_run import Runner
from scripts import performance
from tests.repo.command_lines import parse


def test_the_pages_show_the_stored_measurements():
    wanted = performance.pages(read_results(SHIPPED))
    stale = [path.name for path, text in wanted.items() if path.read_text("utf-8") != text]
    assert not stale, f"run: {performance.COMMAND}"


def test_every_command_accepts_the_arguments_that_the_runner_gives_it(tmp_path, monkeypatch):
    def call(_runner, words):
        parse(words)
        return 0, b'{"rows": [], "ratios": [], "machine": {}}', ""

    monkeypatch.setattr(Runner, "_call", call)
    runs = performance.runs_named(["all", "claims"])
    assert set(runs) == {*performance.page().run, *claims.table().run}
    for run in runs.values():
        assert Runner(tmp_path, None, True, print).measure(run).command.startswith(run.command)


def test_a_figure_that_a_bench_no_longer_prints_is_an_error():
    stored = read_results(SHIPPED)
    stored["cwal"] = replace(stored["cwal"], rows=[{"what": "no sync", "syncs": 0}])
    with pytest.raises(CommandError, match="has no us_per_entry"):
        performance.pages(stored)


def test_a_renewal_replaces_the_good_run_and_keeps_the_failed_one(tmp_path, monkeypatch):
    before = read_results(SHIPPED)
    row = {"what": "a made-up method", "seconds": 12.5}

    def measure(_runner, run):
        if "cwal" in run.command:
            raise CommandError(performance.Exit.UNFIT, "no disk")
        return replace(before["cwal"], command=run.command, rows=[row])

    (tmp_path / "docs/reference").mkdir(parents=True)
    (tmp_path / "README.md").write_text(
        "a\n<!-- headline: begin -->\nold\n<!-- headline: end -->\n"
    )
    (tmp_path / "results.json").write_bytes(SHIPPED.read_bytes())
    monkeypatch.setattr(claims, "SHIPPED", tmp_path / "results.json")
    monkeypatch.setattr(performance, "ROOT", tmp_path)
    monkeypatch.setattr(Runner, "measure", measure)
    words = ["check", "cwal", "--data", str(tmp_path)]
    assert CliRunner().invoke(performance.main, words).exit_code == 3
    after = read_results(tmp_path / "results.json")
    assert (after["check"].rows, after["cwal"]) == ([row], before["cwal"])
    page = (tmp_path / "docs/reference/performance.md").read_text("utf-8")
    assert "| a made-up method | 12.5 |" in page
    assert (tmp_path / "README.md").read_text("utf-8").splitlines()[2] == "| what | measured |"


def test_an_unknown_run_is_refused_before_any_work():
    with pytest.raises(CommandError, match="there are: headline, all, claims, replication"):
        performance.runs_named(["wal", "nothing"])
