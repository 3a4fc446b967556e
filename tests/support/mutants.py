"""Breaks the course's reference Raft mechanically, in one place at a time.

In every method of the five stages, it drops each statement, each part of an assignment and each part of a
condition, makes each condition true, and weakens each comparison, each min or max, and each majority. One
more mutant keeps the match indexes of an earlier term.
"""

import ast
from collections.abc import Iterator

from dashboard.course.own_raft import REFERENCE, methods

_WEAKER = {
    ast.Eq: (ast.LtE, ast.GtE),
    ast.NotEq: (ast.Lt, ast.Gt),
    ast.Gt: (ast.GtE, ast.NotEq),
    ast.GtE: (ast.Gt,),
}


def mutants() -> dict[str, str]:
    """Return the source of each mutant, by a name such as `see_term: term > self.term → True`."""
    source = REFERENCE.read_text(encoding="utf-8")
    lines = source.encode().splitlines(keepends=True)
    found = {}
    for method in methods(source).values():
        for old in (part for statement in method.body[1:] for part in ast.walk(statement)):
            for place, new, label in _changes(old):
                before = [*lines[: place.lineno - 1], lines[place.lineno - 1][: place.col_offset]]
                after = [
                    lines[place.end_lineno - 1][place.end_col_offset :],
                    *lines[place.end_lineno :],
                ]
                name = f"{method.name}: {label}".replace("self.", "")
                text = f"({new})" if isinstance(place, ast.expr) else new
                found[name + " (again)" * (name in found)] = b"".join(
                    [*before, text.encode(), *after]
                ).decode()
    return found


def _changes(old: ast.AST) -> Iterator[tuple[ast.AST, str, str]]:
    """Yield what to replace, its new text, and a label."""
    text = ast.unparse
    match old:
        case ast.Assign(targets=[ast.Tuple(elts=names)], value=ast.Tuple(elts=values)):
            for name, value in zip(names, values, strict=True):
                if isinstance(name, ast.Attribute):
                    yield value, text(name), f"without {text(name)} = {text(value)}"
                elif isinstance(value, ast.Compare):
                    yield value, "True", f"{text(value)} → True"
        case ast.Assign(targets=[ast.Name()]) | ast.AugAssign(target=ast.Name()):
            pass  # without a local variable, the program would only crash
        case ast.Assign() | ast.AugAssign() | ast.Expr() | ast.Return():
            yield old, "pass", f"without {text(old):.60}"
        case ast.If(test=test):
            yield test, "True", f"{text(test):.60} → True"
        case ast.BoolOp(op=op, values=values):
            for value in values:
                yield value, str(isinstance(op, ast.And)), f"without the condition {text(value)}"
        case _:
            for new in _weaker(old):
                yield old, text(new), f"{text(old):.50} → {text(new)}"


def _weaker(old: ast.AST) -> Iterator[ast.AST]:
    match old:
        case ast.Compare(comparators=[ast.Constant(value=str())]):
            pass  # roles have no order
        case ast.Compare(left=left, ops=[op], comparators=[right]):
            yield from (ast.Compare(left, [new()], [right]) for new in _WEAKER.get(type(op), ()))
            if isinstance(left, ast.Tuple):
                yield from (
                    ast.Compare(a, [op], [b]) for a, b in zip(left.elts, right.elts, strict=True)
                )
        case ast.Call(func=ast.Name(id="min" | "max"), args=arguments):
            yield from arguments
        case ast.Call(func=ast.Attribute(attr="fromkeys"), args=[_, ast.Constant()]):
            yield ast.parse("{peer: self.match.get(peer, 0) for peer in self.peers}")
        case ast.Attribute(attr="majority"):
            yield ast.BinOp(old, ast.Sub(), ast.Constant(1))
