"""Only the rules change the Raft state. Everybody else calls verbs."""

import ast
import re

import pytest

from tests.support.paths import ROOT

OF_CORE = re.compile(r"(^|\.)(core|leadership)\.")


def assignments(source):
    return [
        node.lineno
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        if OF_CORE.search(ast.unparse(node))
    ]


def test_an_assignment_to_the_core_is_found():
    assert assignments("self.core = x\na, group.core.log.snapshot = 1, 2") == [2]


@pytest.mark.long(3, core=True)
def test_no_module_outside_the_core_assigns_its_fields():
    paths = [*(ROOT / "node").rglob("*.py"), *(ROOT / "cluster/testing/sim").rglob("*.py")]
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for path in paths
        if path.parent.name != "raft" and "core" in (source := path.read_text(encoding="utf-8"))
        for line in assignments(source)
    ]
    assert found == []
