"""Each row of the tables in docs/how-to/findings.md, with the servers and libraries that are installed."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from cluster.testing.chaos.scenario.files import load
from tests.planted import verdict_rows, verdicts
from tests.planted.verdict_rows import RIGHT, UNTESTABLE, WRONG
from tests.planted.verdicts import EXAMPLES, NEEDS, copy_examples, missing
from tests.support.commands import call_raftdeck
from tests.support.packets import needs_packets
from tests.support.paths import ROOT
from tests.support.suites import sized

PAGE = (ROOT / "docs/how-to/findings.md").read_text("utf-8")
ROWS = re.findall(r"^\| (\w+) \| [\d.]+ \| `(.*?)` \| (pass|fail)(?:: `(.*?)`)?", PAGE, re.M)


def test_the_table_uses_every_example_and_each_client_is_short():
    named = {x for _, command, *_ in ROWS for x in command.split() if x.endswith((".py", ".toml"))}
    assert named - {"../zookeeper.toml"} == {
        path.name for path in EXAMPLES.iterdir() if path.is_file()
    }
    assert {system for system, _, verdict, _ in ROWS if verdict == "fail"} == NEEDS.keys()
    assert all(len(x.read_text("utf-8").splitlines()) <= 31 for x in EXAMPLES.glob("*.py"))
    assert all(load(str(x)).step for x in EXAMPLES.glob("*cut*.toml"))


def require(system, request):
    """Skip unless a real server can run."""
    if system in ("etcd", "Kafka"):
        request.getfixturevalue(f"pinned_{system.lower()}")
    if why := missing(system):
        pytest.skip(f"not installed: {why}")


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.parametrize(
    "row", [verdicts.on(x[0], x) for x in ROWS], ids=lambda row: f"{row[0]}-{row[2]}"
)
def test_a_command_of_the_table_has_its_result(row, home, request):
    system, command, verdict, anomaly = row
    require(system, request)
    python = shutil.which("python3")
    program, *words = shlex.split(command)
    done = subprocess.run(
        [Path(sys.executable).with_name(program), *words, "--client-python", python],
        cwd=copy_examples(home),
        capture_output=True,
        text=True,
        check=False,
    )
    said = done.stdout + done.stderr
    assert done.returncode == (verdict == "fail"), said
    assert not anomaly or re.search(rf": fail: .*{anomaly}", said), said


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.timeout(2 * (verdicts.RUN_S_MAX + 60))
@pytest.mark.parametrize(
    "name", [verdicts.on(x.system, x.name) for x in verdict_rows.ROWS.values()]
)
def test_a_wrong_server_fails_and_a_right_one_passes(name, request, tmp_path):
    """The short form ends after one right verdict. A wrong one counts among the five."""
    if system := verdict_rows.ROWS[name].system:
        require(system, request)
    words = [name, "--jobs", "3", "--out", str(tmp_path)]
    if verdicts.main([*words, *sized(["--seeds", "1"], [])]):
        assert len(list(tmp_path.rglob("verdict.txt"))) == 1, (
            "a run had no verdict, or all five ran"
        )
        assert verdicts.main(words) == 0


@needs_packets
@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("zookeeper", "clients")
def test_the_example_for_a_search_runs_and_shows_its_sign_of_a_cut_log(
    request, tmp_path, monkeypatch
):
    require("ZooKeeper", request)
    monkeypatch.setenv("ZOOKEEPER", os.environ["ZOOKEEPER_HOME"])
    recipe = EXAMPLES.parent / "search/zookeeper.toml"
    search = tomllib.loads(recipe.read_text("utf-8"))["search"]
    [(name, value)] = search["settings"]["frequent-snapshots"]["properties"].items()
    done = call_raftdeck(
        "test", "--server", recipe, "--client", recipe.with_name("zookeeper_set.py"),
        "--client-python", shutil.which("python3"), "--property", f"{name}={value}",
        "--time-limit", 10, "--rate", 200, "--out", tmp_path,
    )  # fmt: skip
    assert done.returncode == 0, done
    [log] = tmp_path.glob("*/logs/n1.log")
    assert len(re.findall(search["log_cut"]["sign"], log.read_text("utf-8"))) > 2  # 2 at a start


def test_enough_servers_are_measured_and_half_of_the_planted_mistakes_have_a_report():
    truths = [row.truth for row in verdict_rows.STAND_INS]
    assert truths.count(WRONG) >= 12
    assert truths.count(RIGHT) >= 6
    assert 2 * sum(bool(row.report) for row in verdict_rows.STAND_INS) >= truths.count(WRONG)
    assert {row.system for row in verdict_rows.REAL} == NEEDS.keys()
    assert len(verdicts.TABLE.findall(PAGE)) == 1


@pytest.mark.parametrize(
    ("truth", "runs", "is_met"),
    [
        (WRONG, "fail fail fail fail unknown", True),
        (WRONG, "fail fail fail unknown unknown", False),
        (WRONG, "fail fail fail fail pass", False),
        (WRONG, "fail fail fail fail endless", False),
        (RIGHT, "pass pass pass pass pass", True),
        (RIGHT, "pass pass pass pass unknown", False),
        (RIGHT, "", False),
        (UNTESTABLE, "unknown fail", True),
        (UNTESTABLE, "unknown pass", False),
        (UNTESTABLE, "unknown error", False),
    ],
)
def test_a_row_meets_its_target_only_with_enough_right_verdicts(truth, runs, is_met):
    assert verdicts.meets_target(truth, runs.split()) is is_met


def test_a_server_that_is_not_installed_is_named_and_not_counted(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert verdicts.main(["mongodb-*", "--out", str(tmp_path)]) == 3
    assert capsys.readouterr().out.count("0 | 0 | 0 | **not run**: mongod is not on PATH") == 2


@pytest.mark.long(1, core=True)
def test_a_stopped_measurement_continues_with_its_kept_results(tmp_path, capsys):
    run = tmp_path / verdicts.fingerprint(ROOT) / "no-sync-1"
    run.mkdir(parents=True)
    (run / "verdict.txt").write_text("pass")
    assert verdicts.main(["no-sync", "--seeds", "1", "--out", str(tmp_path)]) == 1
    assert "| buggy | 0 | 0 | 1 | **missed** |" in capsys.readouterr().out


def test_a_row_with_few_runs_says_that_the_other_seeds_were_not_run():
    table = verdicts.table({"no-sync": ["fail"]}, {})
    assert "| 1 | 0 | 0 | met so far; seeds not run: 4 |" in table


def test_writing_renews_the_measured_rows_and_keeps_the_others():
    page = verdicts.renewed(PAGE, {"no-sync": ["unknown"] * 5, "etcd-default": []})
    changed = set(page.splitlines()) ^ set(PAGE.splitlines())
    assert [line.split("`")[1] for line in changed] == ["no-sync"] * 2
    assert "synced | buggy | 0 | 5 | 0 | **missed** |" in page
