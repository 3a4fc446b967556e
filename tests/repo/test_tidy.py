"""The style that a machine can check, after TigerBeetle's `tidy`: each rule is a failing test.

A rule is a function from a source file to its complaints. Every rule is shown red on a planted
snippet first, so that none of them can rot into a check that never fails.
"""

import ast
import re
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from scripts._gate import EXPECTED_SKIPS
from tests.repo.habits import loop_as_condition, packed_statement, times_condition
from tests.support.installing import PROJECT
from tests.support.paths import ROOT
from tests.support.sources import statements_of

PACKAGES = ("cluster", "node", "wal", "dashboard")
VERSION = PROJECT["version"]
FUNCTION_LINES_MAX = 70
PARAMETERS_MAX = 5
ADR_LINES_MAX = 40
CHANGELOG_SECTIONS = {"Added", "Changed", "Deprecated", "Removed", "Fixed", "Security"}

UNFINISHED = re.compile(r"\b(FIXME|TODO|XXX)\b")  # this file is not searched for them
MACHINE_PATH = re.compile(r"(?<![\w.~-])/(root|home|work|tmp|Users|opt)/")
TEST_MODULE = re.compile(r"^\w+ (tests\b.*|\..*)?\b(test_\w+|conftest)\b")
# "is no voter" is a statement in the files of lessons.
STILTED = re.compile(r"(?<![Tt]here )\b(is|are) no (?!longer|voter)|whole number|exists already")
OUTSIDE = re.compile(r"\.\./shared|ROOT\.parent|ROOT / \"\.\.|/ \"shared\" /")
SKIP = re.compile(r"\b(skip|skipif|importorskip)\(")
WARNS = (
    'warnings.warn(f"raftdeck: {idle}", stacklevel=4)',
    'warnings.warn(f"raftdeck: {too_short}", stacklevel=4)',
)
"""Each came in the same release as the settings that cause it, so users' tests may expect it."""

Function = ast.FunctionDef | ast.AsyncFunctionDef
Rule = Callable[[str], Iterator[str]]


def long_function(source: str) -> Iterator[str]:
    for function in functions(source):
        count = (function.end_lineno or 0) - function.lineno + 1
        if count > FUNCTION_LINES_MAX:
            yield f"{place(function)}: {count} lines, at most {FUNCTION_LINES_MAX}"


def many_parameters(source: str) -> Iterator[str]:
    """Count what can be passed by position, without self and cls; keyword-only extras are free."""
    for function in functions(source):
        names = [a.arg for a in (*function.args.posonlyargs, *function.args.args)]
        count = len(names) - (names[:1] in (["self"], ["cls"], ["mcs"]))
        if count > PARAMETERS_MAX:
            yield f"{place(function)}: {count} parameters, at most {PARAMETERS_MAX}; use `*`"


def unfinished(source: str) -> Iterator[str]:
    if not any(word in source for word in ("FIXME", "TODO", "XXX")):  # faster than the pattern
        return
    for number, line in enumerate(source.splitlines(), 1):
        if UNFINISHED.search(line):
            yield f"line {number}: finish it, or remove the note: {line.strip()}"


def bare_except(source: str) -> Iterator[str]:
    for node in statements_of(source):
        if isinstance(node, ast.ExceptHandler) and node.type is None:
            yield f"line {node.lineno}: name what is caught"


def silent_except(source: str) -> Iterator[str]:
    for node in statements_of(source):
        if isinstance(node, ast.ExceptHandler) and all(map(is_nothing, node.body)):
            yield f"line {node.lineno}: handle it, or write contextlib.suppress and say why"


def import_of_tests(source: str) -> Iterator[str]:
    for node in statements_of(source):
        is_import = isinstance(node, ast.Import | ast.ImportFrom)
        if is_import and TEST_MODULE.search(ast.unparse(node)):
            yield f"line {node.lineno}: move what tests share into tests/support or a module beside them"


def outside_input(source: str) -> Iterator[str]:
    for found in OUTSIDE.finditer(source):
        yield f"{found[0]}: other clones lack what is beside this checkout; let the test make its input"


def sleep(source: str) -> Iterator[str]:
    for node in ast.walk(statements_of(source)[0]) if "sleep" in source else ():
        if isinstance(node, ast.Attribute) and ast.unparse(node) == "time.sleep":
            yield f"line {node.lineno}: wait for the event, not for time"
        if isinstance(node, ast.ImportFrom) and any(name.name == "sleep" for name in node.names):
            yield f"line {node.lineno}: wait for the event, not for time"


def unknown_skip(source: str) -> Iterator[str]:
    """The gate fails such a skip, but only on the machines where it happens."""
    for call in ast.walk(statements_of(source)[0]) if SKIP.search(source) else ():
        if isinstance(call, ast.Call) and SKIP.match(getattr(call.func, "attr", "") + "("):
            reason = reason_of_skip(call)
            if not re.search("|".join(EXPECTED_SKIPS), reason):
                yield f"line {call.lineno}: EXPECTED_SKIPS lacks {reason!r}; see tests/support/refusals.py"


def reason_of_skip(call: ast.Call) -> str:
    """Return the literal text of the reason, with `…` for each part that is computed."""
    given = [word.value for word in call.keywords if word.arg == "reason"]
    if not given and call.func.attr == "importorskip":
        return "could not import …"
    reason = (given or call.args or [None])[-1]
    parts = reason.values if isinstance(reason, ast.JoinedStr) else [reason]
    return "".join(str(x.value) if isinstance(x, ast.Constant) else "…" for x in parts)


def stilted_message(source: str) -> Iterator[str]:
    """Search all strings but docstrings and the texts of assertions, which users do not see."""
    if not re.search(r"\bno |whole|exists", source):  # visiting every expression is slow
        return
    statements = statements_of(source)
    unseen = {node.value for node in statements if isinstance(node, ast.Expr)}
    for node in statements:
        if isinstance(node, ast.Assert) and node.msg:
            unseen.update(ast.walk(node.msg))
    for node in ast.walk(statements[0]):
        is_text = isinstance(node, ast.Constant) and isinstance(node.value, str)
        if is_text and node not in unseen and (found := STILTED.search(node.value)):
            yield f'line {node.lineno}: {found[0]!r}; write "is not a", "integer" or "already exists"'


def python_warning(source: str) -> Iterator[str]:
    """With `-W error`, a new warning ends a program that has worked. `WARNS` lists the released exceptions."""
    for found in re.finditer(r"\bwarnings\.(warn|deprecated)\w*.*|from warnings import.*", source):
        if found[0] not in WARNS:
            yield f"{found[0]}: advice belongs in the log, the status or the result"


def undocumented(source: str) -> Iterator[str]:
    tree = statements_of(source)[0]
    if source.strip() and ast.get_docstring(tree) is None:
        yield "the module has no docstring"
    yield from undocumented_members(tree, "")


def undocumented_members(owner: ast.Module | ast.ClassDef, prefix: str) -> Iterator[str]:
    for node in owner.body:
        if not isinstance(node, Function | ast.ClassDef) or node.name.startswith("_"):
            continue
        if ast.get_docstring(node) is None and not is_exempt(node):
            yield f"line {node.lineno}: {prefix}{node.name} has no docstring"
        if isinstance(node, ast.ClassDef):
            yield from undocumented_members(node, f"{node.name}.")


def is_exempt(node: Function | ast.ClassDef) -> bool:
    """Overloads and overrides have their docstring elsewhere; a property's setter too."""
    names = {ast.unparse(decorator).rsplit(".", 1)[-1] for decorator in node.decorator_list}
    return bool(names & {"overload", "override", "setter", "deleter"})


def machine_path(source: str) -> Iterator[str]:
    for number, line in enumerate(source.splitlines(), 1):
        if MACHINE_PATH.search(line):
            yield f"line {number}: names a path of one machine: {line.strip()}"


def address(source: str) -> Iterator[str]:
    for number, line in enumerate(source.splitlines(), 1):
        if "://" in line or "--index-url" in line or "--find-links" in line:
            yield f"line {number}: names a registry: {line.strip()}"


def unkept_changelog(source: str) -> Iterator[str]:
    lines = source.splitlines()
    if lines[:1] != ["# Changelog"]:
        yield "the first line is not `# Changelog`"
    versions = [line for line in lines if line.startswith("## ")]
    if not "".join(versions).startswith(f"## [{VERSION}]"):
        yield f"the first version is not `## [{VERSION}]`, as in pyproject.toml"
    for line in versions:
        if not re.fullmatch(r"## \[\d+\.\d+\.\d+\] - \d{4}-\d\d-\d\d( \[YANKED\])?", line):
            yield f"not `## [1.2.3] - 2030-12-31`: {line}"
    for line in lines:
        if line.startswith("### ") and line.removeprefix("### ") not in CHANGELOG_SECTIONS:
            yield f"{line} is none of {sorted(CHANGELOG_SECTIONS)}"


def long_decision(source: str) -> Iterator[str]:
    if len(source.splitlines()) > ADR_LINES_MAX:
        yield f"more than {ADR_LINES_MAX} lines"


def functions(source: str) -> Iterator[Function]:
    return (node for node in statements_of(source) if isinstance(node, Function))


def place(function: Function) -> str:
    return f"line {function.lineno}: {function.name}"


def is_nothing(node: ast.stmt) -> bool:
    ellipsis = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return isinstance(node, ast.Pass) or ellipsis


@cache
def python_files(*tops: str) -> list[Path]:
    """Find the Python files below the named directories, programs without a suffix included."""
    found = []
    for top in tops:
        for path in sorted((ROOT / top).rglob("*")):
            if "__pycache__" in path.parts or not path.is_file():
                continue
            if path.suffix == ".py" or (path.suffix == "" and is_python_program(path)):
                found.append(path)
    return found


def is_python_program(path: Path) -> bool:
    with path.open("rb") as file:
        first = file.readline(80)
    return first.startswith(b"#!") and b"python" in first


def text_files() -> list[Path]:
    notes = [*ROOT.glob("*.md"), *ROOT.glob("*.toml"), *(ROOT / "docs").rglob("*.md")]
    files = [*python_files(*EVERYWHERE), *sorted(notes), ROOT / ".ci" / "run"]
    return [path for path in files if path != Path(__file__).resolve()]


EVERYWHERE = (*PACKAGES, "scripts", "tests")
RULES: list[tuple[Rule, Callable[[], list[Path]]]] = [
    (long_function, lambda: python_files(*EVERYWHERE)),
    (many_parameters, lambda: python_files(*EVERYWHERE)),
    (unfinished, text_files),
    (bare_except, lambda: python_files(*EVERYWHERE)),
    (silent_except, lambda: python_files(*EVERYWHERE)),
    # The random programs are input for the adapters, and compare their sleeps with real ones.
    (sleep, lambda: [x for x in python_files("tests") if x.parent.name != "random_programs"]),
    (import_of_tests, lambda: python_files("tests", "scripts")),
    (
        outside_input,
        lambda: [path for path in python_files("tests") if not path.samefile(__file__)],
    ),
    (unknown_skip, lambda: python_files("tests")),
    (stilted_message, lambda: python_files(*PACKAGES)),
    (python_warning, lambda: python_files(*PACKAGES)),
    (undocumented, lambda: python_files(*PACKAGES)),
    (packed_statement, lambda: python_files(*PACKAGES, "scripts")),
    (loop_as_condition, lambda: python_files(*PACKAGES, "scripts")),
    (times_condition, lambda: python_files(*PACKAGES, "scripts")),
    (machine_path, lambda: [ROOT / "requirements.lock", ROOT / "pyproject.toml"]),
    (address, lambda: [ROOT / "requirements.lock"]),
    (unkept_changelog, lambda: [ROOT / "CHANGELOG.md"]),
    (long_decision, lambda: sorted((ROOT / "docs" / "contributing" / "adr").glob("*.md"))),
]

KEPT = f"# Changelog\n## [{VERSION}] - 2030-01-01\n"
SIX = "a, b, c, d, e, f"
PLANTED: list[tuple[Rule, str, str]] = [
    (long_function, "def f():\n" + "    g()\n" * 70, "def f():\n" + "    g()\n" * 69),
    (many_parameters, f"def f({SIX}): ...", f"def f({SIX[:-3]}, *, g, h): ..."),
    (many_parameters, f"class A:\n  def f(self, {SIX}): ...", f"def f(self, {SIX[:-3]}): ..."),
    (unfinished, "x = 1  # FIXME: why?", "x = 1  # fixed"),
    (unfinished, "# TODO", "todos = 1"),
    (bare_except, "try: f()\nexcept: g()", "try: f()\nexcept OSError: g()"),
    (silent_except, "try: f()\nexcept OSError: pass", "try: f()\nexcept OSError: g()"),
    (silent_except, "try: f()\nexcept OSError: ...", "try: f()\nexcept OSError: return_(1)"),
    (sleep, "import time\ntime.sleep(1)", "import time\ntime.monotonic()"),
    (sleep, "from asyncio import sleep", "from asyncio import Event"),
    (sleep, "from time import sleep", "from time import monotonic"),
    (import_of_tests, "from tests.wal.test_open import a", "from tests.wal.support import a"),
    (import_of_tests, "def f():\n  from tests import conftest", "from cluster import test_node"),
    (import_of_tests, "import test_open", "import latest_open"),
    (outside_input, 'ROOT.parents[1] / "data"', 'ROOT / "data"'),
    (outside_input, 'open("../shared/data")', 'admin.create("shared")'),
    (unknown_skip, 'pytest.skip("Linux only")', 'pytest.skip("needs Linux")'),
    (unknown_skip, "pytest.skip(why)", 'pytest.skip(f"no tracing: {why}")'),
    (unknown_skip, 'mark.skipif(x, reason="slow")', 'mark.skipif(x, reason="needs Linux")'),
    (unknown_skip, 'pytest.importorskip("a", reason="no a")', 'pytest.importorskip("a")'),
    (stilted_message, 'fail(f"{x} is no number")', 'fail(f"{x} is not a number")'),
    (stilted_message, 'fail("a whole number")', '"""A whole number."""'),
    (stilted_message, 'fail("it is no log")', 'fail("there is no log"); assert x, "it is no log"'),
    (python_warning, "warnings.warn(text)", "warnings.append(text)"),
    (python_warning, "from warnings import warn", "history.warn(text)"),
    (undocumented, "x = 1", '"""Why."""\nx = 1'),
    (undocumented, '"""M."""\ndef f(): ...', '"""M."""\ndef _f(): ...'),
    (undocumented, '"""M."""\nclass A:\n  "A."\n  def f(self): ...', '"""M."""\nclass A: "A."'),
    (packed_statement, "x = f(\n  1, 2,\n)  # fmt: skip", "X = (\n  1, 2,\n)  # fmt: skip"),
    (packed_statement, "def f():\n  x = [\n  1,\n]  # fmt: skip", "X = set({\n1,\n})  # fmt: skip"),
    (packed_statement, "def f():\n  # fmt: off\n  g()", "# fmt: off\nX = 1"),
    (loop_as_condition, "for a in b if c else (): f()", "for a in b if c else d: f()"),
    (loop_as_condition, "[a for a in ([] if c else b)]", "[a for a in b if not c]"),
    (times_condition, '" " * (a > b)', '" " * (a - b)'),
    (times_condition, '" (quiescent)" * state.quiescent', '"-" * state.width'),
    (times_condition, "is_late * [a]", "count * [a]"),
    (machine_path, "--find-links /opt/wheels", "a/opt/b"),
    (address, "--extra-index-url https://registry/simple", "zstandard==1.0"),
    (unkept_changelog, KEPT.replace("Changelog", "Changes"), KEPT),
    (unkept_changelog, "# Changelog\n## [0.0.1] - 2030-01-01", KEPT),
    (unkept_changelog, KEPT + "## [Unreleased]", KEPT + "## [0.0.1] - 2030-01-01"),
    (unkept_changelog, KEPT + "### News", KEPT + "### Added"),
    (long_decision, "a\n" * 41, "a\n" * 40),
]


@pytest.mark.parametrize(("rule", "bad", "good"), PLANTED)
def test_a_rule_is_red_on_a_planted_snippet_and_green_without_it(
    rule: Rule, bad: str, good: str
) -> None:
    assert list(rule(bad)), f"{rule.__name__} lets this pass:\n{bad}"
    assert not list(rule(good)), f"{rule.__name__} refuses this:\n{good}"


def test_every_rule_has_been_seen_red() -> None:
    assert {rule for rule, _ in RULES} == {rule for rule, _, _ in PLANTED}


def test_the_repository_is_tidy() -> None:
    checked = [(rule, set(files())) for rule, files in RULES]
    assert all(paths for _, paths in checked), "a rule finds no file to check"
    complaints = [
        f"{path.relative_to(ROOT)}: {complaint}"
        for path in sorted({path for _, paths in checked for path in paths})
        for source in [path.read_text(encoding="utf-8")]
        for rule, paths in checked
        if path in paths
        for complaint in rule(source)
    ]
    assert not complaints, "\n".join(complaints)


def test_programs_without_a_suffix_are_checked_too() -> None:
    assert ROOT / "scripts" / "test" in python_files("scripts")


def test_no_directory_of_tests_is_a_package() -> None:
    """Else pytest imports `tests/node` as `node`, which then hides the product."""
    assert not list((ROOT / "tests").rglob("__init__.py"))


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_tells_type_checkers_that_it_is_typed(package: str) -> None:
    assert (ROOT / package / "py.typed").is_file()
