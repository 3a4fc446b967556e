"""sqlglot's syntax tree of a query, with the place of each expression in the text (ADR 28).

The SQL that sqlglot writes may mean something else to DataFusion. So we only edit the text of the user's query.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from itertools import dropwhile, pairwise
from typing import Any, Final, NamedTuple, override

from sqlglot import Parser, Token, TokenType, exp
from sqlglot.dialects.postgres import Postgres

from cluster.services.sql.syntax import NAMES, Lexicon

ORDERINGS: Final = ("lt", "lte", "gt", "gte", "between")
COMPARISONS: Final = (*ORDERINGS, "eq", "neq", "in")
"""By sqlglot's names of the nodes."""
_REREADS_MAX: Final = 20
"""For each token. Without a bound, sqlglot's backtracking doubles with each nested `struct(…)`."""
_LITERALS_MAX: Final = 100
"""The tree omits the rest of a longer list, which would only cost time."""
_EXPLAIN: Final = ("explain", "analyze", "verbose", "format", "tree", "indent", "pgjson")
_STARTS: Final = ("select", "with", "values", "from", "describe", "desc", "(")
_PICKS: Final = (
    "select", "star", "column", "alias", "identifier", "literal", "from", "table", "tablealias", "limit", "offset",
)  # fmt: skip
_SIGNS: Final = ("+", "-", "*", "/", "%", ",", ")", "=", "<", ">", "<=", ">=", "<>", "!=", "::")
_RESERVED: Final = frozenset(
    "select distinct from where and or not on having qualify case when then else end between like"  # noqa: SIM905
    " ilike asc desc null true false row rows range interval".split()
)
"""Any other keyword before one of `_SIGNS` is a type or the name of a column."""


class Wrap(NamedTuple):
    """Text to put around an expression."""

    node: exp.Expr
    before: str
    after: str


class Edit(NamedTuple):
    """Text to put in the place of a part of the query, which may be empty."""

    start: int
    end: int
    text: str


def _starting(parse: Callable[..., Any]) -> Callable[..., Any]:
    """For the parsers of clauses, which return their argument if there is no such clause."""

    def started(self: Parser, *arguments: Any, **options: Any) -> Any:
        start, index = self._curr.start, self._index
        if (node := parse(self, *arguments, **options)) is not None and self._index > index:
            node.meta["clause"] = start
        return node

    return started


def _placing(parse: Callable[..., Any]) -> Callable[..., Any]:
    def placed(self: Parser, *arguments: Any, **options: Any) -> Any:
        start = self._curr.start
        if (node := parse(self, *arguments, **options)) is not None:
            node.meta.setdefault("span", (start, self._prev.end + 1))
        inner = node
        while isinstance(inner, exp.Cast) and (end := inner.to.meta.get("colons")):
            (inner := inner.this).meta.setdefault("span", (start, end))
        return node

    return placed


class _Grammar(Lexicon):
    class Tokenizer(Lexicon.Tokenizer):
        KEYWORDS = (
            Postgres.Tokenizer.KEYWORDS
            | dict.fromkeys(("GLOB", "GRANT", "INSERT", "LOCK", "RLIKE"), TokenType.VAR)
            | {"<=>": TokenType.NULLSAFE_EQ}
        )
        COMMANDS = set()  # noqa: RUF012 - sqlglot declares them as class variables


class _Parser(Parser):
    FUNCTIONS = {}  # noqa: RUF012 - every call keeps its name and its arguments
    BITWISE = Parser.BITWISE | {TokenType.HASH: exp.BitwiseXor}
    rereads = 0
    _parse_type, _parse_unary = _placing(Parser._parse_type), _placing(Parser._parse_unary)
    _parse_select, _parse_with = _placing(Parser._parse_select), _placing(Parser._parse_with)
    _parse_atom, _parse_equality = _placing(Parser._parse_atom), _placing(Parser._parse_equality)
    _parse_disjunction = _placing(Parser._parse_disjunction)
    _parse_table, _parse_join = _placing(Parser._parse_table), _placing(Parser._parse_join)
    _parse_cte, _parse_from = _placing(Parser._parse_cte), _placing(Parser._parse_from)
    _parse_order, _parse_limit = _starting(Parser._parse_order), _starting(Parser._parse_limit)
    _parse_offset = _starting(Parser._parse_offset)
    parse_set_operation = _starting(Parser.parse_set_operation)

    @override
    def _parse_set_operations(self, this: exp.Expr | None) -> exp.Expr | None:
        """Drop the brackets that sqlglot adds around an INTERSECT, because the text has none."""
        node = whole = super()._parse_set_operations(this)
        while isinstance(node, exp.SetOperation):
            if node.expression.key == "subquery" and "span" not in node.expression.meta:
                node.set("expression", node.expression.this)
            node = node.this
        return whole

    @override
    def _values_to_select(self, values: exp.Values) -> exp.Select:
        (select := super()._values_to_select(values)).meta.update(values.meta)
        return select

    @override
    def _parse_dcolon(self) -> exp.Expr | None:
        start = self._prev.start
        if (kind := super()._parse_dcolon()) is not None:
            kind.meta["colons"] = start
        return kind

    @override
    def _retreat(self, index: int) -> None:
        self.rereads += self._index - index
        if self.rereads > _REREADS_MAX * len(self._tokens):
            raise RecursionError
        super()._retreat(index)


@lru_cache(maxsize=1)  # several steps read the same query
def tree_of(query: str) -> exp.Expr | None:
    """Return the tree of a query, without EXPLAIN, or None if sqlglot cannot read it. Do not change it."""
    try:
        if (tokens := list(_tokens(query)))[0].text.lower() not in _STARTS:
            return None
        statements = _Parser(dialect=_Grammar()).parse(tokens, query)
        (tree,) = (x for x in statements if x and x.key != "semicolon")
    except Exception:  # only the engine decides whether a query is valid
        return None
    return tree


def _tokens(query: str) -> Iterator[Token]:
    tokens = list(dropwhile(lambda x: x.text.lower() in _EXPLAIN, _Grammar().tokenize(query)))
    listed = 0
    for token, after in pairwise(tokens):
        word, sign = (query[x.start : x.end + 1].lower() for x in (token, after))
        is_name = sign in _SIGNS or (word == "window" and after.token_type not in NAMES)
        if (
            is_name
            and word.isalpha()
            and word not in _RESERVED
            and token.token_type not in Parser.TYPE_TOKENS
        ):
            token.token_type = TokenType.VAR
        if token.token_type in (TokenType.NUMBER, TokenType.STRING) and sign == ",":
            listed += 1
        elif word != ",":
            listed = 0
        if listed <= _LITERALS_MAX:
            yield token
    yield tokens[-1]


def rows_needed(query: str) -> int | None:
    """Return LIMIT plus OFFSET if a query only picks columns of one table, so that any rows answer it."""
    tree = tree_of(query)
    if tree is None or not tree.args.get("limit") or any(x.key not in _PICKS for x in tree.walk()):
        return None
    counts = [x.expression for x in tree.find_all(exp.Limit, exp.Offset)]
    is_known = all(x and x.is_number and x.name.isdecimal() and len(x.name) < 19 for x in counts)
    return sum(int(x.name) for x in counts) if is_known else None


def may_pick(query: str, columns: Iterable[str]) -> bool:
    """Tell whether a query that has `rows_needed` may return one of some columns."""
    tree = tree_of(query) or exp.Star()
    named = {x.name.lower() for x in tree.find_all(exp.Identifier)}
    takes_all = tree.find(exp.Star) or any(x.columns for x in tree.find_all(exp.TableAlias))
    return any(takes_all or x.lower() in named for x in columns)


def span_of(node: exp.Expr) -> tuple[int, int]:
    """Return where an expression starts and ends."""
    first = last = node
    while "span" not in first.meta:
        first = first.this
    while "span" not in last.meta:
        last = last.args.get("zone") or last.expression
    return first.meta["span"][0], last.meta["span"][1]


def text_of(node: exp.Expr, query: str, edits: Iterable[Edit] = ()) -> str:
    """Return an expression as it was written, or after some edits inside it."""
    start, end = span_of(node)
    return edited(query[:end], edits)[start:]


def function_of(node: exp.Expr | None) -> str:
    """Return the name of a call in lower case, and "" for any other node."""
    return node.name.lower() if isinstance(node, exp.Anonymous) else ""


def spelling(node: exp.Expr) -> tuple[tuple[str, str], ...]:
    """Return a value that is equal for expressions that differ only in brackets, capitals and tables."""
    parts = (x for x in node.dfs() if not isinstance(x, exp.Paren) and x.arg_key != "table")
    return tuple((x.key, x.this.lower() if isinstance(x.this, str) else "") for x in parts)


def wrapped(query: str, wraps: Iterable[Wrap]) -> str:
    """Insert the wraps. Of two around the same text, the later one is outside."""
    inserts = []
    for n, (node, before, after) in enumerate(wraps):
        start, end = span_of(node)
        inserts += [((start, 1, -end, -n), f" {before}"), ((end, 0, -start, n), f"{after} ")]
    return edited(query, (Edit(place, place, text) for (place, *_), text in sorted(inserts)))


def edited(query: str, edits: Iterable[Edit]) -> str:
    """Apply edits that do not overlap. Those at the same place keep their order."""
    parts, copied = [], 0
    for start, end, text in sorted(edits, key=lambda x: x[:2]):
        parts += [query[copied:start], text]
        copied = end
    return "".join(parts) + query[copied:]
