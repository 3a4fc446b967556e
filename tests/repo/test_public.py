"""The package `raftdeck`: what it exports, and what a type checker sees of it."""

import ast
import builtins
import inspect
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import get_type_hints

import pytest
import raftdeck

from cluster.common.release import VERSION
from dashboard.public._exports import BY_TASK, HOMES
from scripts import _typed_exports, _typed_verbs, reference
from tests.support.installing import PROJECT
from tests.support.paths import ROOT

PACKAGES = ("cluster", "node", "wal", "dashboard")
EXPORTED = {*raftdeck.__all__, "Warehouse"}
PAGES = [
    page
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"))
    if "contributing" not in page.relative_to(ROOT).parts
]


def python(*arguments: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=cwd, env=variables, capture_output=True, text=True, check=False
    )


def imports(source: str) -> Iterator[tuple[str, str]]:
    for statement in ast.walk(ast.parse(source)):
        if isinstance(statement, ast.ImportFrom):
            yield from ((statement.module, alias.name) for alias in statement.names)
        elif isinstance(statement, ast.Import):
            for alias in statement.names:
                used = re.findall(rf"\b{alias.name}\.(\w+)", source)
                yield from ((alias.name, name) for name in used or [""])


def test_the_examples_import_only_what_raftdeck_exports():
    sources = [path.read_text("utf-8") for path in (ROOT / "docs").rglob("*.py")]
    for page in PAGES:
        sources += re.findall(r"^```python\n(.*?)^```", page.read_text("utf-8"), flags=re.M | re.S)
    found = {pair for source in sources for pair in imports(source)}
    assert {module for module, _ in found if module.partition(".")[0] in PACKAGES} == set()
    assert {"LocalCluster"} <= {name for module, name in found if module == "raftdeck"} <= EXPORTED


def test_every_error_that_a_guide_names_is_exported():
    texts = [page.read_text("utf-8") for page in PAGES]
    named = {name for text in texts for name in re.findall(r"`([A-Z]\w+Error)\b", text)}
    assert "DefiniteError" in named
    assert named - EXPORTED - set(dir(builtins)) == set()


def test_a_program_gets_the_names_that_a_type_checker_sees():
    assert _typed_exports.PATH.read_text("utf-8") == _typed_exports.source(), (
        f"run: {reference.COMMAND}"
    )
    typed = import_module("dashboard.public._typed")
    assert set(typed.__all__) == EXPORTED, "run: scripts/setup"
    for name in EXPORTED:
        assert getattr(raftdeck, name) is getattr(typed, name)
    assert not hasattr(raftdeck, "LocalClutser")


def test_no_name_is_exported_twice():
    assert sum(len(words.split()) for rows in BY_TASK.values() for _, words in rows) == len(HOMES)


def test_importing_raftdeck_loads_none_of_its_implementation(tmp_path: Path):
    loaded = python("-c", "import raftdeck, sys; print(*sys.modules)", cwd=tmp_path).stdout.split()
    assert {"raftdeck", *PACKAGES} & set(loaded) == {"raftdeck"}


def test_the_version_is_that_of_the_installation():
    assert import_module("dashboard.public").__version__ == version("raftdeck")
    assert PROJECT["version"] == VERSION


def test_without_its_extra_warehouse_gives_the_hint(monkeypatch):
    monkeypatch.delitem(vars(raftdeck), "Warehouse", raising=False)
    monkeypatch.setitem(sys.modules, "datafusion", None)
    with pytest.raises(ImportError, match=r"extra \[analytics\]: .*datafusion"):
        from raftdeck import Warehouse  # noqa: F401


@pytest.mark.long(1, core=True)
def test_the_program_imports_nothing_from_the_working_directory(tmp_path: Path):
    for name in ("cluster", "click"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('it was imported')\n")
    assert python("-m", "raftdeck", "--version", cwd=tmp_path).stdout.startswith("raftdeck ")


def test_the_signatures_of_the_faults_are_current():
    assert _typed_verbs.PATH.read_text("utf-8") == _typed_verbs.source(), (
        f"run: {reference.COMMAND}"
    )


PROGRAM = """\
from raftdeck import LEASE, LocalCluster, Warehouse
from raftdeck import LocalClutser  # attr-defined

cluster = LocalCluster.attach()
nodes: tuple[int, ...] = cluster.net.delay("leader", by="50ms", seconds=2).nodes
cluster.node.kill([1, 2], seed=7)
cluster.disk.slow(2, on="sync")
cluster.client().get(b"key", mode=LEASE)
Warehouse(cluster).sql("SELECT 1")
cluster.client().get(b"key", mode="lease")  # arg-type
cluster.net.dealy("leader")  # attr-defined
cluster.net.delay("leader", bye="50ms")  # call-arg
cluster.net.delay("leader", seconds=[2])  # arg-type
cluster.disk.slow("leader", on="snyc")  # arg-type
cluster.disk.at("leader", action="kill")  # call-arg
"""


@pytest.mark.long(30)
def test_mypy_finds_the_mistakes_in_a_users_program(tmp_path: Path):
    (tmp_path / "mine.py").write_text(PROGRAM)
    said = python("-m", "mypy", "--strict", "mine.py", cwd=tmp_path).stdout
    found = re.findall(r"^(\S+): error: .*\[([a-z-]+)\]$", said, flags=re.M)
    lines = enumerate(PROGRAM.splitlines(), 1)
    assert found == [(f"mine.py:{n}", line.split("# ")[1]) for n, line in lines if "#" in line], (
        said
    )


@pytest.mark.parametrize(
    ("owner", "methods"),
    [
        (raftdeck.LocalCluster, "launch launch_detached frame events faults messages guest_report"),
        (raftdeck.LocalCluster, "last_frame mark wait_for wait_ready"),
        (raftdeck.AsyncClient, "put_nowait submit"),
        (import_module("cluster.emulator.status.selectors"), "select"),
        (import_module("wal.compression"), "compress decompress"),
    ],
)
def test_annotations_resolve_although_their_modules_are_imported_late(owner, methods):
    for name in methods.split():
        assert "return" in get_type_hints(getattr(owner, name))


def test_the_signature_of_every_public_callable_can_be_read():
    """Older tools, such as pytest 8.3, evaluate the annotations. A name that only type checkers import then fails."""
    exported = [getattr(raftdeck, name) for name in raftdeck.__all__]
    classes = [each for each in exported if inspect.isclass(each)]
    methods = [
        method
        for owner in classes
        for name, method in inspect.getmembers(owner, inspect.isfunction)
        if name == "__init__" or not name.startswith("_")
    ]
    plugin = [inspect.unwrap(each) for each in vars(import_module("raftdeck._plugin")).values()]
    unreadable = []
    for function in filter(inspect.isfunction, [*exported, *methods, *plugin]):
        try:
            inspect.signature(function)
        except NameError:
            unreadable.append(f"{function.__module__}.{function.__qualname__}")
    assert not unreadable, " ".join(unreadable)
