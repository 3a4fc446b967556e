"""Finds the arithmetic in the text of a query: each operator, sum and cast, with the places of its operands.

This is no parser of SQL. It knows only what binds at least as tightly as `+`, with DataFusion's precedence, and
passes over all else. sqlglot's parser keeps no places, and the SQL that it writes may mean something else.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from cluster.analytics.syntax import Item, tree_of

NEGATION: Final = "negation"
SUMS: Final = ("sum", "avg", "mean")
CASTS: Final = ("cast", "try_cast")
"""Only those to an exact number are found."""
_EXACT: Final = re.compile(r"(tiny|small|big)?int(eger|[248])?|decimal|numeric|dec")
_KEYWORDS: Final = frozenset(
    "select distinct from where and or not on having qualify when then else between in like"  # noqa: SIM905
    " ilike as".split()
)
"""An expression may follow them, so they are no operands."""
_SOFT_KEYWORDS: Final = ("all", "for", "limit", "values")
"""Before an operator, they are the names of columns."""
_BEFORE_BY: Final = ("order", "group", "partition")
"""After any other word, `by` is the name of a column."""
_UNITS: Final = re.compile(
    r"(year|month|week|day|hour|minute|(milli|micro|nano)?second|decade)s?|century|to"
)
_TYPE_ENDINGS: Final = (
    ("precision",), ("unsigned",), ("varying",), ("with", "time", "zone"), ("without", "time", "zone"),
)  # fmt: skip
_FLOAT: Final = re.compile(r"(\d+\.?\d*|\.\d+)(e[+-]?\d+)?")
_END: Final = Item("sign", "", 0, 0)
_INT64: Final = range(-(1 << 63), 1 << 63)


@dataclass(frozen=True, slots=True, eq=False)
class Term:
    """A part of an expression, at `query[start:end]`."""

    start: int
    end: int
    scope: int
    """Where its SELECT begins."""
    operator: str = ""
    """A sign, `NEGATION` or one of `SUMS` and `CASTS`. It is empty if the term is only an operand."""
    operands: tuple[Term, ...] = ()
    type: str = ""
    """Of a literal, by Arrow's name."""
    value: int | None = None
    """Of integer literals, and of arithmetic on them that fits 64 bits."""
    is_link: bool = False
    """It is the left operand of the next operator in a long chain."""


def terms_in(query: str) -> list[Term]:
    """Return the operations and the numbers of a query, each after its operands. Raises `QueryError`."""
    found: list[Term] = []
    _Reader(tree_of(query), 0, found).read()
    return found


class _Reader:
    """Reads the items of one group, and adds to `found`."""

    _CHAIN_MAX: Final = 8

    def __init__(self, items: Sequence[Item], scope: int, found: list[Term]) -> None:
        self._items, self._scope, self._found, self._at = items, scope, found, 0

    def read(self) -> Term | None:
        """Read all items. Return their term, if they are just one."""
        parts: list[Term | None] = []
        while (item := self._peek()) is not _END:
            if item.text == "select":
                self._scope = item.start
            is_soft = item.text in _SOFT_KEYWORDS and self._peek(1).kind != "sign"
            is_by = item.text == "by" and self._at > 0 and self._peek(-1).text in _BEFORE_BY
            if item.text in _KEYWORDS or is_soft or is_by or not self._has_operand():
                self._at += 1
                parts.append(None)
            else:
                parts.append(self._chain(("+", "-")))
        return parts[0] if len(parts) == 1 else None

    def _peek(self, ahead: int = 0) -> Item:
        return self._items[self._at + ahead] if self._at + ahead < len(self._items) else _END

    def _take(self, *texts: str) -> bool:
        if any(self._peek(n).text != text for n, text in enumerate(texts)):
            return False
        self._at += len(texts)
        return True

    def _has_operand(self, ahead: int = 0) -> bool:
        while self._peek(ahead).text in ("+", "-"):
            ahead += 1
        item = self._peek(ahead)
        if item.text == ".":
            return self._peek(ahead + 1).text[:1].isdigit()
        return item.kind != "sign" and item.text != "from"

    def _chain(self, signs: tuple[str, ...]) -> Term:
        def operand() -> Term:
            return self._chain(("*", "/", "%", "|")) if "+" in signs else self._signed()

        left, rest = operand(), []
        while (sign := self._peek().text) in signs:
            width = 2 if sign == "|" else 1
            if (sign == "|" and self._peek(1).text != "|") or not self._has_operand(width):
                break
            self._at += width
            rest.append((sign * width, operand()))
        for n, (sign, right) in enumerate(rest, 1):
            left = self._operation(sign, left.start, (left, right), self._CHAIN_MAX < len(rest) > n)
        return left

    def _operation(self, sign: str, start: int, operands: tuple[Term, ...], is_link: bool) -> Term:
        value, end = _value_of(sign, [x.value for x in operands]), operands[-1].end
        if value is not None and value in _INT64:
            return Term(start, end, self._scope, type="Int64", value=value)
        self._found.append(Term(start, end, self._scope, sign, operands, is_link=is_link))
        return self._found[-1]

    def _signed(self) -> Term:
        signs = []
        while self._peek().text in ("+", "-"):
            signs.append(self._peek())
            self._at += 1
        term = self._operand()
        for sign in reversed(signs):
            if sign.text == "-" and term.type != "Float64":
                term = self._operation(NEGATION, sign.start, (term,), is_link=False)
            else:
                term = Term(sign.start, term.end, self._scope, type=term.type, value=term.value)
        return term

    def _operand(self) -> Term:
        first = self._peek()
        kind, value = self._primary()
        primary_end = self._at
        while True:
            operand = Term(first.start, self._peek(-1).end, self._scope)
            is_cast = self._peek().text == ":" and _EXACT.fullmatch(self._peek(2).text)
            is_literal = self._at == primary_end and (bool(kind) or _is_literal([first]))
            if not self._postfix():
                break
            if is_cast and not is_literal:
                self._add("cast", first, operand)
        if self._at > primary_end:
            kind, value = "", None
        term = Term(first.start, self._peek(-1).end, self._scope, type=kind, value=value)
        if kind == "Float64":
            self._found.append(term)
        return term

    def _primary(self) -> tuple[str, int | None]:
        """Return the type of a literal, and the value of an integer."""
        item, after = self._peek(), self._peek(1)
        self._at += 1
        if item.kind == "group":
            inner = self._inside(item)
            is_constant = item.text == "(" and inner and inner.value is not None
            return (inner.type, inner.value) if inner and is_constant else ("", None)
        if item.text.isdecimal() and len(item.text) <= 20 and int(item.text) < 1 << 64:
            return "Int64" if int(item.text) in _INT64 else "UInt64", int(item.text)
        if item.text == "." or _FLOAT.fullmatch(item.text):
            self._at += item.text == "."
            return "Float64", None
        if item.text == "interval" and self._take_interval():
            return "Interval", None
        if item.text in ("date", "time", "timestamp", "timestamptz", "datetime", "decimal"):
            any(self._take(*x) for x in _TYPE_ENDINGS)
            if self._peek().kind == "string":
                self._at += 1
                return "Date32" if item.text == "date" else "", None
        if after.text == "(" and item.kind != "string":
            self._call(item)
        return "", None

    def _take_interval(self) -> bool:
        is_negative = self._peek().text == "-" and bool(_UNITS.fullmatch(self._peek(2).text))
        amount = self._peek(int(is_negative))
        if amount.kind != "string" and not amount.text[:1].isdigit():
            return False  # it is the name of a column
        self._at += 1 + is_negative
        while _UNITS.fullmatch(self._peek().text):
            self._at += 1
        return True

    def _call(self, name: Item) -> None:
        arguments = self._peek().items
        self._take_group()
        while True:
            if self._take("over"):
                if not self._take_group() and self._peek() is not _END:
                    self._at += 1
            elif self._take("within", "group") or (
                self._peek(1).text == "(" and self._take("filter")
            ):
                self._take_group()
            elif not (self._take("ignore", "nulls") or self._take("respect", "nulls")):
                break
        if (function := name.text.strip('"`')) in SUMS and arguments:
            has_word = arguments[0].text in ("distinct", "all") and len(arguments) > 1
            first = int(has_word)
            pairs = enumerate(pairwise(x.text for x in arguments))
            last = next((n for n, x in pairs if x == ("order", "by")), len(arguments)) - 1
            operand = Term(arguments[first].start, arguments[last].end, self._scope)
            self._add(function, name, operand)
        elif name.text in CASTS:
            at = next((n for n, x in enumerate(arguments[:-1]) if x.text == "as"), 0)
            if at and _EXACT.fullmatch(arguments[at + 1].text) and not _is_literal(arguments[:at]):
                self._add(
                    name.text, name, Term(arguments[0].start, arguments[at - 1].end, self._scope)
                )

    def _add(self, function: str, first: Item, operand: Term) -> None:
        self._found.append(Term(first.start, self._peek(-1).end, self._scope, function, (operand,)))

    def _postfix(self) -> bool:
        if self._peek().text == "[":
            return self._take_group()
        if self._peek(1) is not _END and self._take("."):
            self._at += 1
        elif self._peek(2) is not _END and self._take(":", ":"):
            self._at += 1
            self._take_group()
            any(self._take(*x) for x in _TYPE_ENDINGS)
        elif self._peek(3) is not _END and self._take("at", "time", "zone"):
            self._at += 1
        else:
            return False
        return True

    def _take_group(self) -> bool:
        if self._peek().text not in ("(", "["):
            return False
        self._inside(self._peek())
        self._at += 1
        return True

    def _inside(self, group: Item) -> Term | None:
        return _Reader(group.items, self._scope, self._found).read()


def _is_literal(items: Sequence[Item]) -> bool:
    return all(
        x.kind in ("string", "sign") or x.text == "null" or _FLOAT.fullmatch(x.text) for x in items
    )


def _value_of(sign: str, values: list[int | None]) -> int | None:
    match sign, values:
        case "negation", [int(x)]:
            return -x
        case "+" | "-" | "*", [int(x), int(y)] if x in _INT64 and y in _INT64:
            return x * y if sign == "*" else x + y if sign == "+" else x - y
    return None
