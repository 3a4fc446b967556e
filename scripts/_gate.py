"""The gate: static checks and tests, in CI also long tests and the wheel, counted into one closing line.

Every tool runs as a child in the locked environment; this module itself needs only the standard
library. A failing stage does not stop the later ones. The closing line is the last line printed:
`N passed, N failed`, or with `, N skipped` when something was skipped. Above it are the slowest
tests, the failed ones, and the reason of every skip. A skip for a reason that `EXPECTED_SKIPS` does not hold fails.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import override
from xml.etree import ElementTree

from scripts import _setup, _suites, _tools, _wheel

PYTEST_NOTHING_COLLECTED = 5
SLOWEST_SHOWN = 30
RECENT_COMMITS = 20
TAMPERING = ("PYTEST_ADDOPTS", "RAFTDECK_GOLDENS", "RAFTDECK_REWRITE", "TEST_FULL")
"""Variables that would choose other tests, or let tests rewrite what they compare with."""
GUARD_SKIPS = (
    r"^needs Linux( on x86-64( or ARM64)?)?$",
    r"^no (tracing|namespaces|loop mounts|second user): ",
    r"^no /dev/(full|shm)$",
    r"^the file system has no (extended attributes|birth times|unnamed files|map of extents)",
    r"^less than 5 GiB are free",
    r"^the hard limit of descriptors is too low",
    r"^(rocksdict|Ray) has no build for this Python",
    r"^this test is process 1 itself",
)
"""Patterns of what a machine may lack or refuse, even in a run that installs its tools."""
EXPECTED_SKIPS = (
    *GUARD_SKIPS,
    r"^(not installed: |could not import )",  # optional programs and libraries, such as kcat
    r"^no git history ",  # a shallow clone, or an unpacked archive
    r"^pip reaches no package index",
    r"^the host is too busy",
)
"""What other runs may also lack. Any other skip fails, and tests/repo/test_tidy.py finds it in the source."""
INSTALLING = ("--ci", "--share", "--suite", "--all")
PASSED = _setup.ROOT / "build" / "passed-tests.txt"
"""The progress of `--all`."""
STATIC_CHECKS = {
    "ruff check": ["ruff", "check", "."],
    "ruff format": ["ruff", "format", "--check", "."],
    "import contracts": ["lint-imports", "--no-logo"],
    "mypy": ["mypy"],
}
CI_CHECKS = {
    "mypy for macOS": ["mypy", "--platform", "darwin", "--cache-dir", ".mypy_cache/darwin"],
}
_CLOSING_LINE = re.compile(r"(\d+) passed, (\d+) failed(?:, (\d+) skipped)?")
_MADE = re.compile(r"\.venv.*|\.\w+_cache|\.hypothesis|build|dist|runs|raftdeck-(runs|sim)")


@dataclass(frozen=True, slots=True)
class Case:
    """One test of a JUnit report; `skip` is the reason if it was skipped."""

    name: str
    seconds: float
    skip: str = ""
    failed: bool = False


@dataclass(frozen=True, slots=True)
class Tally:
    """What a stage counted; an error counts as a failure, an expected failure as skipped."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0

    def __add__(self, other: Tally) -> Tally:
        """Return both stages together."""
        return Tally(
            self.passed + other.passed, self.failed + other.failed, self.skipped + other.skipped
        )

    @override
    def __str__(self) -> str:
        """Return the closing line."""
        text = f"{self.passed} passed, {self.failed} failed"
        return f"{text}, {self.skipped} skipped" if self.skipped else text


def main(arguments: Sequence[str]) -> int:
    """Run the gate, or with arguments only pytest; return 0 if nothing failed.

    With arguments the exit code is pytest's own: a filter that matches nothing is no success.
    """
    started, exit_code = time.monotonic(), 0
    cases: list[Case] = []
    mode, *rest = arguments or [""]
    modes = {
        "": _run_default,
        "--ci": _run_ci,
        "--share": _run_share,
        "--suite": _run_suite,
        "--all": _run_all,
        "--version-dependent": _run_version_dependent,
    }
    if mode in modes:
        for name in TAMPERING:
            os.environ.pop(name, None)
        total = modes[mode](rest, cases)
        total += judge_skips(cases, GUARD_SKIPS if mode in INSTALLING else EXPECTED_SKIPS)
        _summarize(cases, time.monotonic() - started)
    else:
        total, exit_code, _ = _run_pytest(with_suite(arguments))
    sys.stderr.flush()
    print(total, flush=True)
    return exit_code or (1 if total.failed else 0)


def run_with(python: str) -> Tally:
    """Run the tests that depend on the version with another Python, in a copy of the checkout."""
    found = shutil.which(python)
    if found is None:
        return count_checks([(python, "this Python is not installed")])
    if os.path.samefile(found, _setup.interpreter_of(_setup.VENV)):
        return Tally()
    _headline(f"scripts/test with {found}")
    with tempfile.TemporaryDirectory(prefix="raftdeck-python-") as directory:
        copy = Path(directory) / "checkout"
        shutil.copytree(_setup.ROOT, copy, symlinks=True, ignore=_made_by_tools)
        last = ""
        command = [found, "scripts/test", "--version-dependent"]
        with subprocess.Popen(command, cwd=copy, stdout=subprocess.PIPE, text=True) as gate:
            for last in gate.stdout or ():
                print(f"| {last}", end="", flush=True)
    counts = _CLOSING_LINE.fullmatch(last.strip())
    tally = Tally(*map(int, counts.groups("0"))) if counts else Tally(failed=1)
    return tally + Tally(failed=1) if gate.returncode and not tally.failed else tally


def _made_by_tools(directory: str, names: list[str]) -> list[str]:
    is_top = Path(directory) == _setup.ROOT
    return [name for name in names if name == "__pycache__" or (is_top and _MADE.fullmatch(name))]


def long_options(arguments: Sequence[str]) -> list[str]:
    """Return what a long suite needs: no dump of all stacks after some minutes (pyproject.toml).

    For a short test that is a sign of trouble; in a long one it is noise, and it reads the frames
    of threads that run: under full load it ended the interpreter.
    """
    is_long = any(part == "--long" or part.startswith("--long=") for part in arguments)
    return ["-o", "faulthandler_timeout=0"] if is_long else []


def with_suite(arguments: Sequence[str]) -> list[str]:
    """Join `--long SUITE` to one word: pytest takes a suite for the directory of that name."""
    words = list(arguments)
    if "--long" in words[:-1]:
        place = words.index("--long")
        words[place : place + 2] = [f"--long={words[place + 1]}"]
    return words


def read_report(report: Path, exit_code: int) -> Tally:
    """Count the outcomes in a JUnit report; a run that wrote none counts by its exit code.

    A run that ends badly without a failing test (a crash, a usage error, an internal error) counts
    as one failure: nothing that pytest calls an error may close as a success.
    """
    try:
        suites = list(ElementTree.parse(report).getroot().iter("testsuite"))  # noqa: S314 - our own
    except OSError, ElementTree.ParseError:
        return Tally(failed=0 if exit_code == 0 else 1)
    tests, errors, failures, skipped = (
        sum(int(suite.get(name, "0")) for suite in suites)
        for name in ("tests", "errors", "failures", "skipped")
    )
    failed = errors + failures
    if exit_code not in (0, PYTEST_NOTHING_COLLECTED):
        failed = max(failed, 1)
    return Tally(max(tests - errors - failures - skipped, 0), failed, skipped)


def read_cases(report: Path) -> list[Case]:
    """Return the tests in a JUnit report; none if the run wrote no report."""
    try:
        cases = list(ElementTree.parse(report).getroot().iter("testcase"))  # noqa: S314 - our own
    except OSError, ElementTree.ParseError:
        return []
    found = []
    for case in cases:
        name = f"{case.get('classname')}::{case.get('name')}"
        failed = any(child.tag in ("failure", "error") for child in case)
        found.append(Case(name, float(case.get("time", "0")), _reason_of_skip(case), failed))
    return found


def _reason_of_skip(case: ElementTree.Element) -> str:
    skip = case.find("skipped")
    if skip is None or skip.get("type") == "pytest.xfail":
        return ""
    of_whole_file = re.search(r"Skipped: (.+)['\"]\)$", skip.text or "")
    return of_whole_file[1] if of_whole_file else skip.get("message") or "no reason"


def slowest(cases: Sequence[Case]) -> list[str]:
    """Return a line for each of the slowest tests, the slowest first."""
    ordered = sorted(cases, key=lambda case: case.seconds, reverse=True)
    return [f"{case.seconds:7.1f} s  {case.name}" for case in ordered[:SLOWEST_SHOWN]]


def run_tests(arguments: Sequence[str], cases: list[Case], *, may_be_empty: bool = False) -> Tally:
    """Run a stage of tests and add them to `cases`; a stage that finds no test fails."""
    tally, exit_code, found = _run_pytest(arguments)
    cases += found
    if tally != Tally() or (may_be_empty and exit_code == PYTEST_NOTHING_COLLECTED):
        return tally
    return count_checks([("pytest", "it has reported no test")])


def judge_skips(cases: Sequence[Case], allowed: Sequence[str] = EXPECTED_SKIPS) -> Tally:
    """Print why tests were skipped; each unexpected skip counts as a failure as well."""
    _headline("skipped tests")
    for reason, count in Counter(case.skip for case in cases if case.skip).most_common():
        print(f"{count:4}  {reason}", flush=True)
    unexpected = _unexpected_skips(cases, allowed)
    for case in unexpected:
        print(f"FAILED {case.name}: unexpected skip: {case.skip}", flush=True)
    return Tally(failed=len(unexpected), skipped=-len(unexpected))


def _unexpected_skips(cases: Sequence[Case], allowed: Sequence[str]) -> list[Case]:
    return [case for case in cases if case.skip and not re.search("|".join(allowed), case.skip)]


def workers() -> list[str]:
    """Return the options of xdist. Many tests wait for processes, so a core serves more than one worker.

    With two for each core, the clusters on a slow machine starve each other, and clients' sessions time out.
    """
    cores = os.cpu_count() or 1
    if sys.platform == "linux":
        cores = len(os.sched_getaffinity(0))  # noqa: TID251 - this runs outside the environment
    return ["-n", str(round(cores * 1.5)), "--dist", "worksteal"]


def share_of_commit() -> int:
    """Return the share that CI runs. Consecutive commits take turns, and an amended one keeps its share."""
    if _git("rev-parse", "--is-shallow-repository") == "true":  # its count never changes
        return int(_git("rev-parse", "HEAD")[:4], 16) + 1
    return int(_git("rev-list", "--count", "HEAD") or 0) + 1


def changed_files() -> list[str]:
    """Return the files that the last `RECENT_COMMITS` have changed."""
    return _git("log", f"-{RECENT_COMMITS}", "--format=", "--name-only").splitlines()


def _git(*words: str) -> str:
    return _wheel.run(["git", *words], _setup.ROOT, _setup.VENV)[1].strip()


def _run_default(options: Sequence[str], cases: list[Case]) -> Tally:
    return _stage("tests", [*workers(), *options], _static_checks(STATIC_CHECKS), cases)


def _run_version_dependent(options: Sequence[str], cases: list[Case]) -> Tally:
    return run_tests(["-q", *workers(), *_suites.VERSION_DEPENDENT, *options], cases)


def _run_ci(pythons: Sequence[str], cases: list[Case]) -> Tally:
    share = share_of_commit()
    repeat = f"share {share}; to repeat it: scripts/test --share {share}"
    _headline(repeat)
    total = _install() + _run_default([], cases)
    total += _run_long(f"changed,core,share:{share}", [], _further_checks(), cases)
    total += _run_with_others(pythons)
    _headline(repeat)
    return total


def _run_share(words: Sequence[str], cases: list[Case]) -> Tally:
    share, *options = words or [str(share_of_commit())]
    if problem := _suites.problem_with(f"share:{share}"):
        return count_checks([("--share", problem)])
    return _install() + _run_long(f"share:{share}", options, iter(()), cases)


def _run_suite(words: Sequence[str], cases: list[Case]) -> Tally:
    seed, *options = words or [str(share_of_commit())]
    if not seed.isdecimal():
        return count_checks([("--suite", f"expected a seed such as 7, got {seed!r}")])
    repeat = f"the suite with seed {seed}; to repeat it: scripts/test --suite {seed}"
    _headline(repeat)
    total = _install() + _run_default(options, cases)
    total += _run_long(f"suite:{seed}", options, iter(()), cases)
    _headline(repeat)
    return total


def _run_all(options: Sequence[str], cases: list[Case]) -> Tally:
    """Run what has not passed yet. With arguments for pytest, run only long tests."""
    passed = PASSED.with_stem("passed-in-full") if "--full" in options else PASSED
    passed.parent.mkdir(exist_ok=True)
    if passed.exists():
        _headline(f"continuing; to begin anew, delete {passed}")
    total, continued = _install(), [f"--passed={passed}", *options]
    if set(options) - {"--full"}:
        total += _run_long("all", continued, iter(()), cases)
        if not cases and _run_pytest(["--long=all", "--collect-only", "-qq", *options])[1]:
            total += count_checks([("--all", "no long test matches")])
        _headline("only long tests were chosen; --all without arguments runs everything")
        return total
    total += _run_long("all", continued, _further_checks(), cases)
    total += _run_default(options, cases) + _run_with_others([])
    if not total.failed and not _unexpected_skips(cases, GUARD_SKIPS):
        passed.unlink()
    return total


def _run_long(
    name: str, options: Sequence[str], checks: Iterator[tuple[str, str]], cases: list[Case]
) -> Tally:
    """Run the tests that can share the machine, and then the others one by one."""
    chosen, first = [f"--long={name}", *options], len(cases)
    total = _stage(name, ["--alone=none", *workers(), *chosen], checks, cases, may_be_empty=True)
    alone = [*chosen, "--alone=only", "-n0"]
    total += _stage(f"{name}, alone", alone, iter(()), cases, may_be_empty=True)
    if len(cases) == first and name != "all":  # there, all may have passed already
        total += count_checks([(name, "no test has run")])
    return total


def _run_with_others(pythons: Sequence[str]) -> Tally:
    if not pythons and (failure := _provide("newest-python")):
        return count_checks([("the newest Python", failure)])
    return sum(map(run_with, pythons or [os.environ["NEWEST"]]), Tally())


def _further_checks() -> Iterator[tuple[str, str]]:
    return chain(_static_checks(CI_CHECKS), _wheel.checks())


def _install() -> Tally:
    """Install the common tools, and let the tests install the others. A failure does not end the run."""
    os.environ["TEST_INSTALL"] = "1"
    os.environ.setdefault("PYTHONHASHSEED", "0")  # so that a result can be repeated
    return count_checks([("tools", os.linesep.join(filter(None, map(_provide, _tools.COMMON))))])


def _provide(tool: str) -> str:
    try:
        _tools.provide(tool)
    except (_setup.SetupError, OSError) as error:
        return f"cannot install {tool}: {error}"
    return ""


def _summarize(cases: Sequence[Case], seconds: float) -> None:
    _headline(f"the {SLOWEST_SHOWN} slowest tests")
    print(*slowest(cases), sep="\n", flush=True)
    _headline(f"all stages: {seconds:.1f} s")
    for case in cases:
        if case.failed:
            print(f"FAILED {case.name}", flush=True)


def _static_checks(commands: Mapping[str, list[str]]) -> Iterator[tuple[str, str]]:
    """Yield each check with its error message, which is empty if it passed."""
    for name, (program, *arguments) in commands.items():
        command = [str(_setup.VENV / "bin" / program), *arguments]
        yield name, _wheel.run(command, _setup.ROOT, _setup.VENV)[0]


def _stage(
    name: str,
    options: Sequence[str],
    checks: Iterator[tuple[str, str]],
    cases: list[Case],
    *,
    may_be_empty: bool = False,
) -> Tally:
    """Run pytest once, and the checks beside it."""
    _headline(name)
    started = time.monotonic()
    with ThreadPoolExecutor(1) as beside:
        checked = beside.submit(lambda: list(checks))
        tally = run_tests(["-q", *options], cases, may_be_empty=may_be_empty)
    tally += count_checks(checked.result())
    _headline(f"{name}: {tally} in {time.monotonic() - started:.1f} s")
    return tally


def _headline(text: str) -> None:
    print(f"== {text}", flush=True)


def count_checks(checks: Sequence[tuple[str, str]]) -> Tally:
    """Print and count checks, each given with its error message."""
    total = Tally()
    for name, failure in checks:
        print(f"{name}: {failure or 'ok'}", flush=True)
        total += Tally(failed=1) if failure else Tally(passed=1)
    return total


def _run_pytest(arguments: Sequence[str]) -> tuple[Tally, int, list[Case]]:
    with tempfile.TemporaryDirectory(prefix="raftdeck-test-") as directory:
        report = Path(directory) / "report.xml"
        python = str(_setup.interpreter_of(_setup.VENV))
        command = [python, "-m", "pytest", f"--junitxml={report}"]
        command += [*long_options(arguments), *arguments]
        exit_code = _exit_code(command)
        return read_report(report, exit_code), exit_code, read_cases(report)


def _exit_code(command: Sequence[str]) -> int:
    answer = subprocess.run(command, cwd=_setup.ROOT, env=_setup.child_environment(), check=False)
    return answer.returncode
