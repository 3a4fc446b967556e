"""The gate's own parts: what it installs, what it counts, and how long suites are chosen."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from scripts import _gate, _setup, _suites
from tests.support.paths import ROOT

LONG_TESTS = """
import pytest

def test_short(): pass

@pytest.mark.long("crashes")
def test_restart(): pass

@pytest.mark.long("crashes", "scale")
def test_both(): pass
"""


def run_pytest(directory, *arguments, tests=LONG_TESTS):
    (directory / "test_planted.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.conftest"]
    options = ["-p", "no:cacheprovider", "-c", str(ROOT / "pyproject.toml")]
    return subprocess.run(
        [*command, *options, *arguments, str(directory)],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
    )


def passed(answer: subprocess.CompletedProcess[str]) -> set[str]:
    return set(re.findall(r"::(\w+) PASSED", answer.stdout))


@pytest.mark.long("extended")
def test_long_tests_do_not_run_by_default(tmp_path: Path) -> None:
    answer = run_pytest(tmp_path)
    assert passed(answer) == {"test_short"}, answer.stdout + answer.stderr


@pytest.mark.long("packaging")
def test_a_long_suite_runs_exactly_its_tests(tmp_path: Path) -> None:
    assert passed(run_pytest(tmp_path, "--long", "crashes")) == {"test_restart", "test_both"}
    assert passed(run_pytest(tmp_path, "--long", "scale")) == {"test_both"}


@pytest.mark.long("packaging")
def test_ids_depend_neither_on_the_clock_nor_on_chance() -> None:
    """If two workers collect different ids, xdist runs no test at all."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider"]
    outputs = (
        subprocess.check_output(
            command, text=True, cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": x}
        )
        for x in "12"
    )
    first, second = ([line for line in text.splitlines() if "::" in line] for text in outputs)
    assert first
    assert first == second


SEEDED_TESTS = """
from hypothesis import given, settings, strategies

@given(strategies.none())
def test_fixed(x): assert settings().derandomize

@given(strategies.none())
def test_new(x): assert not settings().derandomize
"""


@pytest.mark.long("extended")
def test_examples_are_new_only_outside_ci(tmp_path: Path) -> None:
    assert passed(run_pytest(tmp_path, tests=SEEDED_TESTS)) == {"test_fixed"}
    assert passed(run_pytest(tmp_path, "--long=seeds", tests=SEEDED_TESTS)) == {"test_new"}
    assert "seeds" not in _suites.resolve("guards")


@pytest.mark.long("extended")
def test_a_test_that_needs_linux_is_skipped_elsewhere(tmp_path: Path) -> None:
    tests = "import sys, pytest\nsys.platform = 'darwin'\n@pytest.mark.linux\ndef test_it(): pass"
    assert ": needs Linux" in run_pytest(tmp_path, "-rs", tests=tests).stdout
    assert _gate.judge_skips([_gate.Case("test_it", 0, "needs Linux")]).failed == 0


@pytest.mark.long("extended")
def test_the_long_suites_can_be_listed(tmp_path: Path) -> None:
    answer = run_pytest(tmp_path, "--long", "list")
    assert answer.returncode == 0, answer.stdout + answer.stderr
    assert "crashes: 2 tests, in CI; " in answer.stdout
    assert "scale: 1 tests; " in answer.stdout
    assert not passed(answer)


@pytest.mark.long("extended")
def test_an_unknown_long_suite_is_an_error_that_names_the_known_ones(tmp_path: Path) -> None:
    answer = run_pytest(tmp_path, "--long", "restrat")
    assert answer.returncode == pytest.ExitCode.USAGE_ERROR
    assert "no long suite 'restrat'" in answer.stderr
    assert "the suites are extended, crashes, faults, " in answer.stderr


@pytest.mark.long("extended")
def test_a_test_in_an_unknown_suite_is_an_error_because_nothing_would_run_it(tmp_path):
    answer = run_pytest(tmp_path, tests=LONG_TESTS.replace('"scale"', '"sacle"'))
    assert answer.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_both: name one of the suites" in answer.stderr


def test_every_former_name_leads_to_suites_that_exist():
    assert _suites.resolve("docs") == {"manual"}
    assert _suites.resolve("guards") == _suites.GUARDS.keys()
    assert all(_suites.resolve(name) <= _suites.SUITES.keys() for name in _suites.FORMER_NAMES)


def test_a_guard_that_lacks_its_tool_fails_in_ci():
    cases = [_gate.Case("test_etcd", 0, "not installed: etcd")]
    assert _gate.judge_skips(cases).failed == 0
    assert _gate.judge_skips(cases, _gate.GUARD_SKIPS).failed == 1


def test_only_long_suites_run_without_a_dump_of_stacks() -> None:
    """A dump reads the frames of threads that run; it ended an interpreter under full load."""
    for arguments in (["--long", "idle"], ["-s", "--long=idle"]):
        assert _gate.long_options(arguments) == ["-o", "faulthandler_timeout=0"]
    assert _gate.long_options(["-k", "long"]) == []


def test_a_long_suite_may_be_called_like_a_directory():
    assert _gate.with_suite(["-x", "--long", "dashboard", "-q"]) == ["-x", "--long=dashboard", "-q"]
    assert _gate.with_suite(["--long"]) == ["--long"]


@pytest.mark.parametrize(
    ("tally", "line"),
    [
        (_gate.Tally(12, 0, 0), "12 passed, 0 failed"),
        (_gate.Tally(1, 2, 3), "1 passed, 2 failed, 3 skipped"),
        (_gate.Tally(1, 1, 0) + _gate.Tally(2, 0, 1), "3 passed, 1 failed, 1 skipped"),
    ],
)
def test_the_closing_line_counts_everything(tally: _gate.Tally, line: str) -> None:
    assert str(tally) == line


def test_a_report_counts_errors_as_failures(tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    report.write_text('<a><testsuite tests="9" errors="1" failures="2" skipped="3"/></a>')
    assert _gate.read_report(report, 1) == _gate.Tally(3, 3, 3)


@pytest.mark.parametrize("text", [None, "", '<a><testsuite tests="5"/></a>'])
def test_a_run_that_ended_badly_never_counts_as_a_success(text: str | None, tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    if text is not None:
        report.write_text(text)
    assert _gate.read_report(report, pytest.ExitCode.INTERNAL_ERROR).failed == 1


def test_a_run_without_tests_counts_nothing(tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    report.write_text('<a><testsuite tests="0" errors="0" failures="0" skipped="0"/></a>')
    assert _gate.read_report(report, pytest.ExitCode.NO_TESTS_COLLECTED) == _gate.Tally()


REPORT = """<a><testsuite>
<testcase classname="tests.a" name="test_fast" time="0.1"/>
<testcase classname="tests.a" name="test_slow" time="9.5"/>
<testcase classname="tests.b" name="test_tool" time="0.2">
  <skipped type="pytest.skip" message="tmux is not on PATH"/></testcase>
<testcase classname="tests.b" name="test_lazy" time="0.3">
  <skipped type="pytest.skip" message="it is too hard"/></testcase>
<testcase classname="tests.b" name="test_known_bug" time="0.4">
  <skipped type="pytest.xfail" message="not repaired yet"/></testcase>
</testsuite></a>"""


def test_the_slowest_tests_come_first_and_only_unexpected_skips_fail(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    report = tmp_path / "report.xml"
    report.write_text(REPORT)
    cases = _gate.read_cases(report)
    assert _gate.slowest(cases)[0] == "    9.5 s  tests.a::test_slow"
    assert _gate.judge_skips(cases) == _gate.Tally(0, 1, -1), "a failure, and no longer a skip"
    printed = capsys.readouterr().out
    assert "1  tmux is not on PATH" in printed
    assert "FAILED tests.b::test_lazy: unexpected skip: it is too hard" in printed


def test_a_failed_check_is_counted_and_shown(capsys: pytest.CaptureFixture[str]) -> None:
    assert _gate.count_checks([("ruff", ""), ("mypy", "exit 1")]) == _gate.Tally(1, 1)
    assert "mypy: exit 1" in capsys.readouterr().out


def test_a_stage_without_tests_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_gate, "_run_pytest", lambda arguments: (_gate.Tally(), 5, []))
    assert _gate.run_tests(["-q"], []) == _gate.Tally(failed=1)


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo '7 passed, 2 failed, 1 skipped'; exit 1", _gate.Tally(7, 2, 1)),
        ("test -f scripts/test -a ! -e .venv && echo '7 passed, 0 failed'", _gate.Tally(7)),
        ("echo '7 passed, 0 failed'; exit 4", _gate.Tally(7, 1)),
        ("echo '7 passed, 0 failed'; echo more", _gate.Tally(failed=1)),
        (None, _gate.Tally(failed=1)),
    ],
)
def test_another_python_counts_by_its_closing_line_and_its_exit_code(
    script, expected, tmp_path, monkeypatch
):
    checkout, python = tmp_path / "checkout", tmp_path / "python"
    for name in ("scripts/test", ".venv/bin/python"):
        (checkout / name).parent.mkdir(parents=True)
        (checkout / name).touch()
    monkeypatch.setattr(_setup, "ROOT", checkout)
    monkeypatch.setattr(_setup, "VENV", checkout / ".venv")
    if script:
        python.write_text(f"#!/bin/sh\n{script}\n")
        python.chmod(0o700)
    assert _gate.run_with(str(python)) == expected


def test_children_store_bytecode_and_search_no_other_path(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PYTHONDONTWRITEBYTECODE", "PYTHONPATH"):
        monkeypatch.setenv(name, "1")
        assert name not in _setup.child_environment()


def test_a_lock_is_split_by_name_with_markers_and_hashes() -> None:
    text = "# head\na==1 ; os_name == 'nt' \\\n    --hash=x\n    # via b\nB-c==2 \\\n    --hash=y\n"
    assert _setup.lock_entries(text) == {
        "a": "a==1 ; os_name == 'nt' \\\n    --hash=x\n",
        "b-c": "B-c==2 \\\n    --hash=y\n",
    }


def test_every_locked_package_is_pinned_and_hashed() -> None:
    entries = _setup.lock_entries(_setup.LOCK.read_text(encoding="utf-8"))
    assert set(_setup.BUILD_BACKENDS) < set(entries)
    for name, entry in entries.items():
        assert re.match(r"[A-Za-z0-9._-]+==\S+", entry), name
        assert "--hash=sha256:" in entry, name


def test_the_lock_holds_whatever_the_project_declares() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    declared = [*project["project"]["dependencies"], *project["dependency-groups"]["dev"]]
    names = {re.split(r"[^A-Za-z0-9.-]", requirement)[0] for requirement in declared}
    locked = _setup.lock_entries(_setup.LOCK.read_text(encoding="utf-8"))
    assert names <= set(locked), "run scripts/lock"


def test_a_library_of_which_private_modules_are_imported_has_an_upper_bound() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    imports = re.compile(r"^\s*(?:from|import) (\w+)(?:\.\w+)*\._[a-z]", re.MULTILINE)
    found: set[str] = set()
    for package in ("cluster", "node", "wal", "dashboard"):
        for path in (ROOT / package).rglob("*.py"):
            found.update(imports.findall(path.read_text(encoding="utf-8")))
    assert imports.findall("from rich._export_format import X") == ["rich"]
    for name in found:
        [declared] = [each for each in project["dependencies"] if each.startswith(name)]
        assert re.search(r",<\d+$", declared), declared


def test_set_up_parses_on_the_pythons_that_it_must_refuse() -> None:
    """It has to run there, to say which Python is needed."""
    for name in ("_setup.py", "__init__.py", "demo", "test", "workshop"):
        path = ROOT / "scripts" / name
        ast.parse(path.read_text(encoding="utf-8"), feature_version=(3, 6))
