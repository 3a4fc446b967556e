"""Reads Python source for the tests of the repository."""

import ast
from functools import lru_cache


@lru_cache(maxsize=1)
def statements_of(source: str) -> list[ast.AST]:
    """Return the module, its statements and its handlers. `ast.walk` also visits every expression."""
    found: list[ast.AST] = [ast.parse(source)]
    for node in found:
        for field in ("body", "orelse", "finalbody", "handlers", "cases"):
            found += getattr(node, field, ())
    return found
