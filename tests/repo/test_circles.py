"""No two modules of the product need each other, neither directly nor by way of others.

The graph is read from the source, so imports within functions and for type checkers count as well.
That a submodule loads its package is left out: a package may collect what its submodules define.
"""

import ast
from collections.abc import Collection, Mapping
from graphlib import CycleError, TopologicalSorter

import pytest

from tests.support.paths import ROOT
from tests.support.sources import statements_of

type Imports = Mapping[str, set[str]]

PACKAGES = ("cluster", "node", "wal", "dashboard")
CALLS_INTO_KINDS = {
    "cluster.emulator.kind.protocol": {"cluster.emulator.hooks"},
    "cluster.emulator.supervisor.children.processes": {
        "cluster.kinds.program.find",
        "cluster.kinds.server.launch",
        "cluster.kinds.server.placeholders",
    },
    "cluster.testing.profile_lookup": {
        "cluster.testing.chaos.profiles",
        "cluster.testing.kinds.built_in.profile",
        "cluster.testing.kinds.program.profile",
        "cluster.testing.kinds.server.profile",
    },
}
"""The only imports that may close a circle. A kind of node is built on the code that calls it, and mypy checks these calls."""


def product() -> dict[str, str]:
    """Return the source of every module of the product by its name."""
    sources = {}
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        parts = path.relative_to(ROOT).with_suffix("").parts
        name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
        source, package = path.read_text(encoding="utf-8"), ".".join(parts[:-1])
        sources[name] = source.replace("from .", f"from {package}.")
    return sources


def imported(source: str, modules: Collection[str]) -> set[str]:
    """Return which of `modules` a source imports: `from a import b` means `a.b`, if that is one."""
    names = set()
    for statement in statements_of(source):
        if isinstance(statement, ast.Import):
            names |= {alias.name for alias in statement.names}
        elif isinstance(statement, ast.ImportFrom):
            assert not statement.level, "the product has no relative imports"
            for alias in statement.names:
                submodule = f"{statement.module}.{alias.name}"
                names.add(submodule if submodule in modules else str(statement.module))
    return names.intersection(modules)


def graph_of(sources: Mapping[str, str]) -> Imports:
    """Return which other modules each module imports."""
    return {name: imported(source, sources) - {name} for name, source in sources.items()}


def circle(graph: Imports, exempt: Imports) -> list[str]:
    """Return the modules of one circle without an exempt import, in order; empty if there is none."""
    checked = {name: targets - exempt.get(name, set()) for name, targets in graph.items()}
    try:
        TopologicalSorter(checked).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


def stale_exemptions(graph: Imports, exempt: Imports) -> list[str]:
    """Return the exempt imports that do not exist, or that close no circle."""
    return sorted(
        f"{name} -> {target}"
        for name, targets in exempt.items()
        for target in targets
        if target not in graph.get(name, ()) or name not in reachable(graph, target)
    )


def reachable(graph: Imports, start: str) -> set[str]:
    """Return the modules that `start` imports, directly or by way of others."""
    found, pending = set(), [start]
    while pending:
        new = graph[pending.pop()] - found
        found |= new
        pending += new
    return found


@pytest.mark.long(10, core=True)
def test_no_modules_import_each_other_in_a_circle() -> None:
    sources = product()
    assert len(sources) > 100, "the search finds too few modules"
    graph = graph_of(sources)
    assert not circle(graph, CALLS_INTO_KINDS)
    assert not stale_exemptions(graph, CALLS_INTO_KINDS), "delete these from CALLS_INTO_KINDS"


@pytest.mark.parametrize(
    "back",
    [
        "from a.world import World",
        "from a import world",
        "import a.world",
        "if TYPE_CHECKING:\n    from a.world import World",
        "def f():\n    from a.world import World",
    ],
)
def test_a_planted_circle_is_found(back: str) -> None:
    sources = {"a": "", "a.world": "from a.faults import Play", "a.faults": "from a import damage"}
    assert not circle(graph_of({**sources, "a.damage": "import os"}), {})
    found = circle(graph_of({**sources, "a.damage": back}), {})
    assert set(found) == {"a.world", "a.faults", "a.damage"}


@pytest.mark.parametrize(
    ("graph", "stale"),
    [
        pytest.param({"a": {"b"}, "b": {"c"}, "c": {"a"}}, [], id="needed"),
        pytest.param({"a": set(), "b": {"a"}}, ["a -> b"], id="no import"),
        pytest.param({"a": {"b"}, "b": set()}, ["a -> b"], id="no circle"),
        pytest.param({"b": set()}, ["a -> b"], id="no module"),
    ],
)
def test_an_exemption_is_stale_unless_it_closes_a_circle(graph: Imports, stale: list[str]) -> None:
    assert stale_exemptions(graph, {"a": {"b"}}) == stale
