"""Rules against dense habits: packing past the formatter, loops that hide an `if`, texts times a condition."""

import ast
import re
from collections.abc import Iterator

FORMATTER_OFF = re.compile(r"#\s*fmt:\s*(skip|off)\s*$")
FLAG = re.compile(r"_?(is|are|has|was|can|needs|with)_")
COLLECTIONS = (ast.Tuple, ast.List, ast.Set, ast.Dict)


def packed_statement(source: str) -> Iterator[str]:
    if "fmt:" not in source:
        return
    tables = [x for x in ast.parse(source).body if is_table(x)]
    for number, line in enumerate(source.splitlines(), 1):
        if not FORMATTER_OFF.search(line):
            continue
        ends_table = any(table.end_lineno == number for table in tables)
        begins_tables = line == "# fmt: off"  # not indented, so outside every function
        if not ends_table and not begins_tables:
            yield f"line {number}: only a module's table may bypass the formatter"


def is_table(statement: ast.stmt) -> bool:
    """Tell whether a statement assigns a collection that is written out on several lines."""
    if not isinstance(statement, ast.Assign | ast.AnnAssign):
        return False
    value = statement.value
    if isinstance(value, ast.Call) and len(value.args) == 1 and not value.keywords:
        value = value.args[0]  # as in frozenset({...})
    return isinstance(value, COLLECTIONS) and value.end_lineno > value.lineno


def loop_as_condition(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.For | ast.AsyncFor | ast.comprehension) and may_be_left_out(
            node.iter
        ):
            yield f"line {node.iter.lineno}: put the loop under an `if`"


def may_be_left_out(items: ast.expr) -> bool:
    if isinstance(items, ast.IfExp):
        return is_empty(items.body) or is_empty(items.orelse)
    return factors(items) is not None


def is_empty(value: ast.expr) -> bool:
    return ast.unparse(value) in ("()", "[]", "{}", "''", "set()")


def times_condition(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if factors(node):
            yield f"line {node.lineno}: write `if`, instead of multiplying by a condition"


def factors(node: ast.AST) -> tuple[ast.expr, ast.expr] | None:
    """Return the text or list and the condition, if `node` multiplies the two."""
    if not (isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult)):
        return None
    for value, factor in ((node.left, node.right), (node.right, node.left)):
        is_sequence = is_text(value) or isinstance(value, ast.List | ast.Tuple)
        if is_sequence and is_condition(factor):
            return value, factor
        # Padding repeats a symbol. Words are multiplied only by a flag, whatever its name.
        if has_words(value) and isinstance(factor, ast.Name | ast.Attribute | ast.Subscript):
            return value, factor
    return None


def is_text(value: ast.expr) -> bool:
    if isinstance(value, ast.Constant):
        return isinstance(value.value, str)
    return isinstance(value, ast.JoinedStr)


def has_words(value: ast.expr) -> bool:
    if isinstance(value, ast.List | ast.Tuple):
        return any(is_text(item) and has_words(item) for item in value.elts)
    return is_text(value) and bool(re.search(r"[A-Za-z]{2}", ast.unparse(value)))


def is_condition(value: ast.expr) -> bool:
    match value:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return any(map(is_condition, values))
        case ast.Call(func=ast.Name(id="bool" | "any" | "all" | "isinstance")):
            return True
        case ast.Call(func=called):
            return is_condition(called)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return bool(FLAG.match(name))
    return False
