"""A wheel has the four packages below `raftdeck`, and its build changes only import statements (ADR 25)."""

import ast
import re
from collections.abc import Iterator

import pytest

from scripts import _build
from tests.support.paths import ROOT
from wal.common.installation import PACKAGES

_ANY = "|".join(PACKAGES)
DOTTED = re.compile(rf"(?<![\w./`-])(?:{_ANY})\.\w+(?![\w(])")
IN_A_PROGRAM = re.compile(rf"(?:^|; )\s*(?:from|import) (?:{_ANY})\b|-m (?:{_ANY})\b", re.M)
LOADERS = ("import_module", "find_spec", "files", "LateModule", "run_module")
PREFIXED_ON_USE = ROOT / "dashboard/public/_exports.py"


def is_module(name: str) -> bool:
    path = ROOT.joinpath(*name.split("."))
    return path.is_dir() or path.with_suffix(".py").is_file()


def text_of(node: ast.AST | None) -> str:
    """Return the text of a string, with "X" for `{PREFIX}` and "x" for any other field."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(map(text_of, parts))
        case ast.FormattedValue(value):
            return "X" if ast.unparse(value) == "PREFIX" else "x"
    return ""


def module_arguments(node: ast.AST) -> list[ast.expr]:
    """Return the children that must be the name of a module."""
    match node:
        case ast.Call(function, [first, *_]) if ast.unparse(function).endswith(LOADERS):
            return [first]
        case ast.keyword("module", value) | ast.AnnAssign(ast.Name("module"), _, value):
            return [value]
        case ast.List(words) | ast.Tuple(words) | ast.Call(_, words):
            return [word for at, word in enumerate(words[1:]) if text_of(words[at]) == "-m"]
    return []


def spelled_modules(source: str) -> Iterator[int]:
    """Yield the lines of the strings that name one of our modules as only a checkout knows it."""
    skipped = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Expr | ast.JoinedStr):  # docstrings, and the parts of an f-string
            skipped.update(ast.iter_child_nodes(node))
        text = "" if node in skipped else text_of(node)
        if text and (IN_A_PROGRAM.search(text) or any(map(is_module, DOTTED.findall(text)))):
            yield node.lineno
        for name in module_arguments(node):
            if text_of(name).partition(".")[0] in PACKAGES:
                yield name.lineno


@pytest.mark.long(10, core=True)
def test_no_string_of_the_product_spells_one_of_its_modules():
    paths = {path for package in PACKAGES for path in (ROOT / package).rglob("*.py")}
    found = {
        f"{path.relative_to(ROOT)}:{line}"
        for path in paths - {PREFIXED_ON_USE}
        for line in spelled_modules(path.read_text("utf-8"))
    }
    assert sorted(found) == [], "begin these with __package__ or wal.common.installation.PREFIX"


@pytest.mark.parametrize(
    "source",
    [
        'x = "cluster.emulator.local:LocalCluster"',
        'x = [python, "-m", "node"]',
        'x = NodeKind(module="node")',
        'x = import_module(f"wal.{name}")',
        'x = "import sys; from wal import Log"',
    ],
)
def test_a_spelled_module_is_found_unless_it_has_the_prefix(source):
    assert set(spelled_modules(source)) == {1}
    derived = re.sub(rf"\b(?={_ANY})", "{PREFIX}", re.sub(r'f?("[^"]*")', r"f\1", source), count=1)
    assert set(spelled_modules(derived)) == set()


SOURCE = '''\
"""A docstring.

from node import x
"""
from {0}wal import Log
from walrus import tusk
from . import node
from os import path as cluster
def f(node):
    # A comment.
    from {0}node.raft import (
        core,
    )
    if "é": from {0}cluster import a; from {0}dashboard import b
    yield from node.items
    raise ValueError from node
'''


def test_the_build_changes_only_the_imports_of_our_packages():
    assert _build.PACKAGES == PACKAGES
    assert _build.with_prefix(SOURCE.format("")) == SOURCE.format("raftdeck.")


@pytest.mark.parametrize("statement", ["import node.raft", "import os, wal"])
def test_the_build_refuses_an_import_that_would_bind_another_name(statement):
    with pytest.raises(ValueError, match="line 2: use `from"):
        _build.with_prefix(f"import sys\n{statement}\n")
