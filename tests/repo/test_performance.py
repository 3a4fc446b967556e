"""scripts/performance.py: the page of measured figures, and the command that renews it."""

import sys
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from cluster.bench.claims import claims
from cluster.bench.claims.claims import SHIPPED, read_results
from cluster.common.exits import CommandError
from dashboard.cli.measure.claims_run import Runner
from scripts import documents, performance
from tests.repo.command_lines import parse


def renewed(name, rows):
    old, command = read_results(SHIPPED)[name], performance.page().run[name].command
    return replace(old, command=command, machine=old.machine | {performance.BUSY: 0}, rows=rows)


@pytest.mark.long(1, core=True)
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
    stored["cwal"] = renewed("cwal", [{"what": "no sync", "syncs": 0}])
    with pytest.raises(CommandError, match=r"has no .*us_per_entry"):
        performance.pages(stored)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("trouble", "code"),
    [(CommandError(performance.Exit.UNFIT, "no disk"), 3), (KeyboardInterrupt, 1)],
)
def test_a_renewal_replaces_the_good_run_and_keeps_the_failed_one(
    trouble, code, tmp_path, monkeypatch
):
    before = read_results(SHIPPED)
    row = {"what": "a made-up method", "seconds": 12.5}

    def measure(_runner, run):
        if "cwal" in run.command:
            raise trouble
        return replace(before["cwal"], command=run.command, rows=[row])

    for folder in ("reference", "explanation", "pictures"):
        (tmp_path / "docs" / folder).mkdir(parents=True)
    (tmp_path / "README.md").write_text(
        "a\n<!-- headline: begin -->\nold\n<!-- headline: end -->\n"
    )
    (tmp_path / "results.json").write_bytes(SHIPPED.read_bytes())
    monkeypatch.setattr(claims, "SHIPPED", tmp_path / "results.json")
    monkeypatch.setattr(performance, "ROOT", tmp_path)
    monkeypatch.setattr(Runner, "measure", measure)
    waits = [0.0, 0.0]
    monkeypatch.setattr(performance, "wait_for_quiet", waits.pop)
    words = ["check", "cwal", "--data", str(tmp_path)]
    result = CliRunner().invoke(performance.main, words)
    assert (result.exit_code, waits) == (code, [])
    assert "not renewed: cwal\n" in result.stderr
    after = read_results(tmp_path / "results.json")
    assert (after["check"].rows, after["cwal"]) == ([row], before["cwal"])
    page = (tmp_path / "docs/reference/performance.md").read_text("utf-8")
    assert "| a made-up method | 12.5 |" in page
    assert (tmp_path / "README.md").read_text("utf-8").splitlines()[
        2
    ] == "| what | measured | machine |"


def test_a_headline_has_its_spread_and_is_provisional_after_a_short_or_unchecked_run():
    run = renewed("sim", [{"profile": "lite", "every_round": [180, 200, 260]}])
    assert "| 200 ±20% per minute and core |" in performance.headline({"sim": run})
    for poorer in replace(run, command=f"{run.command} --quick"), replace(run, machine={}):
        assert "core (provisional) |" in performance.headline({"sim": poorer})


def test_quick_is_refused_for_a_headline_figure(monkeypatch):
    monkeypatch.setattr(performance, "wait_for_quiet", lambda: pytest.fail("it has started"))
    result = CliRunner().invoke(performance.main, ["--quick", "check", "wal"])
    assert result.exit_code == 2
    assert "without --quick: wal" in result.stderr


@pytest.mark.parametrize(("version", "code"), [("3.5.1", 4), (performance.ETCD_VERSION, 0)])
def test_a_run_with_etcd_starts_only_with_the_pinned_version(version, code, tmp_path, monkeypatch):
    (tmp_path / "etcd").write_text(f"#!/bin/sh\necho etcd Version: {version}\n")
    (tmp_path / "etcd").chmod(0o755)
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(performance, "ETCD_HOME", tmp_path)
    monkeypatch.setattr(performance, "wait_for_quiet", sys.exit)
    result = CliRunner().invoke(performance.main, ["failover"])
    assert (result.exit_code, "scripts/servers etcd" in result.stderr) == (code, bool(code))
    assert performance.page().with_etcd <= performance.runs_named(["all", "claims"]).keys()


def test_a_run_waits_for_idle_cores_but_not_forever(monkeypatch):
    idle = iter([0, 70, 95])
    monkeypatch.setattr("os.sync", lambda: None)
    monkeypatch.setattr(
        "psutil.cpu_times_percent", lambda *_, **__: 2 * [SimpleNamespace(idle=next(idle, 0))]
    )
    assert performance.wait_for_quiet() == 0.1
    with pytest.raises(CommandError, match="stop its other work"):
        performance.wait_for_quiet()


def test_an_unknown_run_is_refused_before_any_work():
    with pytest.raises(CommandError, match="there are: headline, all, claims, replication"):
        performance.runs_named(["wal", "nothing"])


@pytest.mark.parametrize("document", documents.overview().document, ids=lambda x: x.run)
def test_the_words_on_a_document_fit_its_measurement(document):
    assert documents.values(document, read_results(SHIPPED))["holds"]


@pytest.mark.parametrize(
    ("value", "ends", "holds", "words"),
    [
        ("2098", (7, 11), "True", "x is 2098, but its sentence is true only from 7 to 11"),
        ("[8, 1]", (7, 11), "True", "only from 7 to 11"),
        ("8", None, "True", "x has no range"),
        ("8", (7, float("inf")), "True", "x has no range"),
        ("8", (7, 11), "x > 9", "it is not true that x > 9"),
    ],
)
def test_no_page_is_made_from_a_figure_that_its_sentence_does_not_cover(value, ends, holds, words):
    document = documents.Document(
        title="T", claim="", run="cwal", let={"x": value}, panel=[], result="{x} is no gain.",
        range={"x": ends} if ends else {}, holds=holds,
    )  # fmt: skip
    with pytest.raises(CommandError, match=words):
        documents.values(document, read_results(SHIPPED))
