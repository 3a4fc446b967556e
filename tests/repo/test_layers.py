"""The emulator names no module of the layers above it, also not in a string. Import contracts cover the imports."""

import ast
import re

import pytest

from tests.support.paths import ROOT

EMULATOR = (
    "cluster/emulator",
    "cluster/client",
    "cluster/external",
    "cluster/common",
    "node",
    "wal",
)
ABOVE = re.compile(r"(\bcluster|^)\.(kinds|services|testing|bench|operate)\.|^dashboard\.")


def named(source):
    """Return the lines of such strings. Docstrings may point anywhere."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    texts = (x for x in nodes if isinstance(x, ast.Constant) and isinstance(x.value, str))
    return [x.lineno for x in texts if id(x) not in docstrings and ABOVE.search(x.value)]


def test_a_string_that_names_a_higher_module_is_found():
    source = '"See cluster.testing.sim"\na = "cluster.testing.chaos"\nb = f"{P}.services.sql.main"'
    assert named(source) == [2, 3]


@pytest.mark.long(3, core=True)
def test_only_the_table_of_plugins_names_modules_above_the_emulator():
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for package in EMULATOR
        for path in (ROOT / package).rglob("*.py")
        for line in named(path.read_text(encoding="utf-8"))
    ]
    assert found == [], "add the module to cluster/plugins.py"
