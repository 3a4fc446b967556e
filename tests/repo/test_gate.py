"""The gate's own parts: what it installs, what it counts, and how long suites are chosen."""

import ast
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from scripts import _gate, _setup, _suites, _tools
from tests.support.paths import ROOT

LONG_TESTS = """
import pytest

def test_short(): pass

@pytest.mark.long(3, core=["a"])
@pytest.mark.parametrize("x", "ab")
def test_long(x): pass

@pytest.mark.long(30)
@pytest.mark.alone
def test_alone(): pass
"""


def run_pytest(directory, *arguments, tests=LONG_TESTS):
    (directory / "test_planted.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-v", "-rs", "-p", "tests.conftest"]
    options = ["-p", "no:cacheprovider", "-c", str(ROOT / "pyproject.toml")]
    return subprocess.run(
        [*command, *options, *arguments, str(directory)],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
        env={x: y for x, y in os.environ.items() if x != "TEST_INSTALL"},
    )


def passed(answer: subprocess.CompletedProcess[str]) -> set[str]:
    return set(re.findall(r"::(\S+) PASSED", answer.stdout))


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize(
    ("words", "tests"),
    [
        ("", "short"),
        ("--long=core", "long[a]"),
        ("--long=suite:3", "long[a] long[b] alone"),
        ("--long=core,share:1 --alone=none", "long[a] long[b]"),
        ("--long=all --alone=only", "alone"),
    ],
)
def test_a_selection_runs_exactly_its_tests(words, tests, tmp_path):
    assert passed(run_pytest(tmp_path, *words.split())) == {f"test_{x}" for x in tests.split()}


UNFINISHED_TESTS = """
import pytest

def test_good(): pass
def test_bad(): assert 0
def test_dirty(request): request.addfinalizer(lambda: 1 / 0)

@pytest.mark.needs("no-such-tool")
def test_unequipped(): pass
"""


@pytest.mark.long(3, core=True)
def test_a_continued_run_omits_only_what_has_passed(tmp_path):
    words = tmp_path, f"--passed={tmp_path}/passed"
    run_pytest(*words, "--setup-plan", tests=UNFINISHED_TESTS)
    assert "test_good" in passed(run_pytest(*words, tests=UNFINISHED_TESTS))
    second = run_pytest(*words, tests=UNFINISHED_TESTS).stdout
    assert "1 failed, 1 passed, 1 skipped, 1 deselected, 1 error" in second
    assert "not installed: no-such-tool" in second


def matrix(name, size, seconds, **marks):
    return [_suites.Cell(f"{name}[{number}]", seconds, **marks) for number in range(size)]


def test_consecutive_shares_have_each_function_once_and_the_same_cost():
    cells = [x for n in range(800) for x in matrix(f"f{n}", 5, 30, is_alone=n % 7 == 0)]
    shares = [_suites.share(cells, number) for number in range(5, 5 + _suites.SHARES)]
    functions = [cell.id.partition("[")[0] for share in shares for cell in share]
    assert sorted(functions) == sorted(f"f{n}" for n in range(800))
    costs = [sum(cell.weight for cell in share) for share in shares]
    assert max(costs) - min(costs) <= 2 * 90


@pytest.mark.parametrize(("seconds", "count"), [(1, 6), (3, 2), (300, 1)])
def test_consecutive_seeds_reach_every_cell_of_a_matrix(seconds, count):
    cells = matrix("f", 12, seconds)
    chosen = [_suites.rotating(cells, seed) for seed in range(7, 7 + 12 // count)]
    assert sorted(cell for some in chosen for cell in some) == sorted(cells)


@pytest.mark.parametrize("other", [_suites.Cell("f[x]", 0), _suites.Cell("f[x]", 30, is_core=True)])
def test_a_function_that_runs_anyway_gets_no_expensive_cell(other):
    assert _suites.rotating([other, *matrix("f", 3, 30)], 0) == []


def test_changed_tests_come_first_and_then_the_cheapest_of_changed_packages():
    names = "node/test_a", "node/test_b", "node/test_c", "node/raft/test_d", "wal/test_e"
    seconds = 300, 30, 3, 1, 100
    cells = [_suites.Cell(f"tests/{x}.py::f", y) for x, y in zip(names, seconds, strict=True)]
    found = _suites.of_changes(cells, ["node/config.py", "tests/wal/test_e.py", "README.md"])
    assert [cell.seconds for cell in found] == [100, 3, 30]


def test_the_manual_has_a_row_for_each_campaign():
    page = (ROOT / "docs/contributing/testing.md").read_text("utf-8").partition("## Campaigns")[2]
    assert set(re.findall(r"^\| `([a-z-]+)` \| \d", page, re.MULTILINE)) == {*_suites.CAMPAIGNS}


def test_an_interrupted_installation_is_repeated_and_a_complete_one_is_not(tmp_path, monkeypatch):
    def install(home):
        (home / "data").touch(exist_ok=False)
        if outcomes.pop():
            raise KeyboardInterrupt

    outcomes, tool = [False, True], _tools.Tool((install,), 'test -f "$TOY"', {"TOY": "d*"})
    monkeypatch.setitem(_tools.TOOLS, "toy", tool)
    monkeypatch.setattr(os, "environ", dict(os.environ))
    for module in ("_tools", "_servers"):
        monkeypatch.setattr(f"scripts.{module}.DIRECTORY", tmp_path)
    with pytest.raises(KeyboardInterrupt):
        _tools.provide("toy")
    assert not _tools.find("toy")
    _tools.provide("toy")
    _tools.provide("toy")
    assert os.environ["TOY"] == str(tmp_path / "toy/data")


@pytest.mark.long(30)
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


@pytest.mark.long(10, core=True)
def test_examples_are_new_only_outside_ci(tmp_path: Path) -> None:
    assert passed(run_pytest(tmp_path, tests=SEEDED_TESTS)) == {"test_fixed"}
    assert passed(run_pytest(tmp_path, "--long=seeds", tests=SEEDED_TESTS)) == {"test_new"}
    assert "seeds" not in _suites.resolve("guards")


@pytest.mark.long(3, core=True)
def test_a_test_that_needs_linux_is_skipped_elsewhere(tmp_path: Path) -> None:
    tests = "import sys, pytest\nsys.platform = 'darwin'\n@pytest.mark.linux\ndef test_it(): pass"
    assert ": needs Linux" in run_pytest(tmp_path, "-rs", tests=tests).stdout
    assert _gate.judge_skips([_gate.Case("test_it", 0, "needs Linux")]).failed == 0


@pytest.mark.long(3, core=True)
def test_the_long_suites_can_be_listed(tmp_path: Path) -> None:
    answer = run_pytest(tmp_path, "--long", "list")
    assert answer.returncode == 0, answer.stdout + answer.stderr
    assert "extended, badger, crashes" in answer.stdout
    assert not passed(answer)


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize(
    ("name", "edit", "error"),
    [
        ("share:0", ("", ""), "no long suite 'share:0'; choose all, core"),
        ("all", ("(30)", "('scale')"), "test_alone: give its seconds as one of"),
        ("core", ('"ab"', '"bc"'), "test_long[a], which does not exist"),
    ],
)
def test_a_name_or_marker_that_would_lose_tests_is_an_error(name, edit, error, tmp_path):
    answer = run_pytest(tmp_path, "--long", name, tests=LONG_TESTS.replace(*edit))
    assert answer.returncode == pytest.ExitCode.USAGE_ERROR
    assert error in answer.stderr


def test_every_campaign_names_tests_that_exist():
    assert _suites.holds("manual", "tests/repo/test_pages.py::test_it[a.py]", 30)
    assert not _suites.holds("kernel", "tests/cluster/external/tracer/test_model.py::test_it", 30)
    for path in " ".join(_suites.CAMPAIGNS.values()).split():
        assert (ROOT / "tests" / re.sub(r"(\w+)$", r"test_\1.py", path)).exists()
    assert all((ROOT / path).exists() for path in _suites.VERSION_DEPENDENT)


@pytest.mark.parametrize("why", ["not installed: etcd", "no git history with the release b343ef3"])
def test_a_guard_that_lacks_its_tool_fails_in_ci(why):
    cases = [_gate.Case("test_etcd", 0, why)]
    assert _gate.judge_skips(cases).failed == 0
    assert _gate.judge_skips(cases, _gate.GUARD_SKIPS).failed == 1


def test_only_long_suites_run_without_a_dump_of_stacks() -> None:
    """A dump reads the frames of threads that run; it ended an interpreter under full load."""
    for arguments in (["--long", "scale"], ["-s", "--long=scale"]):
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
  <skipped type="pytest.skip" message="not installed: tmux"/></testcase>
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
    assert "1  not installed: tmux" in printed
    assert "FAILED tests.b::test_lazy: unexpected skip: it is too hard" in printed


def test_a_failed_check_is_counted_and_shown(capsys: pytest.CaptureFixture[str]) -> None:
    assert _gate.count_checks([("ruff", ""), ("mypy", "exit 1")]) == _gate.Tally(1, 1)
    assert "mypy: exit 1" in capsys.readouterr().out


def test_a_stage_without_tests_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_gate, "_run_pytest", lambda arguments: (_gate.Tally(), 5, []))
    assert _gate.run_tests(["-q"], []) == _gate.Tally(failed=1)


@pytest.mark.parametrize(
    ("exit_codes", "expected"),
    [([5, 5, 0], 0), ([5, 5, 5], 1), ([5, 0, 0], 1)],
    ids=["all have passed", "none matches", "a test ends pytest"],
)
def test_a_continued_run_without_tests_is_green_only_if_they_have_passed(
    exit_codes, expected, tmp_path, monkeypatch
):
    codes = iter(exit_codes)
    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr(_tools, "COMMON", ())
    monkeypatch.setattr(_gate, "PASSED", tmp_path / "passed")
    monkeypatch.setattr(_gate, "_run_pytest", lambda _: (_gate.Tally(), next(codes), []))
    assert _gate.main(["--all", "-k", "name"]) == expected


@pytest.mark.long(3)
def test_the_skip_of_a_whole_file_has_its_reason(tmp_path):
    tests = "import pytest\npytest.importorskip('absent', reason='not installed: it')"
    run_pytest(tmp_path, f"--junitxml={tmp_path}/report", tests=tests)
    assert [case.skip for case in _gate.read_cases(tmp_path / "report")] == ["not installed: it"]


@pytest.mark.long(3)
def test_a_released_suite_outside_ci_draws_new_examples(tmp_path):
    answer = run_pytest(tmp_path, "--long=default,simulator", tests=SEEDED_TESTS)
    assert passed(answer) == {"test_new"}


@pytest.mark.long(1)
def test_shallow_clones_of_different_commits_get_different_shares(tmp_path, monkeypatch):
    monkeypatch.setattr(_setup, "ROOT", tmp_path)
    commit = "git -c user.name=a -c user.email=a@b commit -q --allow-empty -m a"
    line, shares = f"git init -q && {commit} && git rev-parse HEAD > .git/shallow", set()
    for _ in range(6):
        subprocess.run(["/bin/sh", "-c", line], cwd=tmp_path, check=True)
        shares.add(_gate.share_of_commit())
    assert len(shares) > 1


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


@pytest.mark.long(1, core=True)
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


@pytest.mark.long(1)
def test_every_tool_that_a_test_needs_has_a_source():
    text = "".join(path.read_text("utf-8") for path in (ROOT / "tests").rglob("*.py"))
    needed = set(re.findall(r'"([\w.+-]+)"', " ".join(re.findall(r"\bneeds?\(([^)]*)", text))))
    sources = {_tools.COMES_WITH.get(name, name) for name in needed}
    assert sources - _tools.TOOLS.keys() == {"no-such-tool", "nsenter", "unshare"}  # util-linux


@pytest.mark.long(3)
def test_the_marker_of_a_parameter_adds_it_to_the_core(tmp_path):
    values = '["a", "b", pytest.param("c", marks=pytest.mark.long(1, core=True))]'
    answer = run_pytest(tmp_path, "--long=core", tests=LONG_TESTS.replace('"ab"', values))
    assert passed(answer) == {"test_long[a]", "test_long[c]"}
