"""The tokens of a query, as DataFusion reads them, and their nesting. sqlglot finds the tokens (ADR 28)."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from sqlglot import Dialect, Token, TokenError, TokenType
from sqlglot.dialects.postgres import Postgres

from cluster.dlog.errors import QueryError

NAMES: Final = (
    TokenType.VAR, TokenType.IDENTIFIER, TokenType.NUMBER, TokenType.HEX_STRING, TokenType.BIT_STRING,
)  # fmt: skip
"""The tokens that may name a log."""
NESTING_MAX: Final = 100
"""DataFusion's parser stops at about half of this. The bound keeps our own recursion shallow."""
_CLOSERS: Final = {"(": ")", "[": "]", "{": "}", "case": "end"}


class _DataFusion(Dialect):
    """PostgreSQL's strings and comments, plus backticks. It has no keywords: any word may name a log."""

    IDENTIFIERS_CAN_START_WITH_DIGIT = True

    class Tokenizer(Postgres.Tokenizer):
        IDENTIFIERS = ['"', "`"]  # noqa: RUF012 - sqlglot declares them as class variables
        KEYWORDS = {}  # noqa: RUF012


class Item(NamedTuple):
    """A token, or a group: a pair of brackets, or CASE and END, with the items between them."""

    kind: Literal["word", "quoted", "string", "sign", "group"]
    text: str
    """The token with its quotes, or what opens a group. Words, which include numbers, are in lower case."""
    start: int
    end: int
    items: tuple[Item, ...] = ()


def quoted(name: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


@lru_cache(maxsize=1)  # several steps read the same query, which may have a long list
def tokens_of(query: str) -> tuple[Token, ...]:
    """Return the tokens of a query. Raises `TokenError` for a quote or a comment that does not end."""
    return tuple(_DataFusion().tokenize(query))


def without_odd_comments(query: str) -> str:
    """Blank the comments that DataFusion reads in its own way. Raises `TokenError`.

    It would run the text in `/*! … */`, and would not end a `--` comment at a lone carriage return.
    """
    parts, copied = [], 0
    for token in tokens_of(query):
        if token.start >= copied:  # the tokens of `2a` have the same span
            parts += [_blank(query[copied : token.start]), query[token.start : token.end + 1]]
            copied = token.end + 1
    return "".join(parts) + _blank(query[copied:])


def _blank(gap: str) -> str:
    return re.sub(r"[^\n]", " ", gap) if re.search(r"/\*!|\r(?!\n)", gap) else gap


def statements_in(script: str) -> tuple[list[str], str]:
    """Return the statements that end with a semicolon, and the rest, or "" if that has only comments."""
    try:
        tokens = tokens_of(script)
    except TokenError:
        return [], script  # a later line may end the quote
    statements, start, is_blank = [], 0, True
    for token in tokens:
        if token.token_type is not TokenType.SEMICOLON:
            is_blank = False
            continue
        if not is_blank:
            statements.append(script[start : token.start].strip())
        start, is_blank = token.end + 1, True
    return statements, "" if is_blank else script[start:]


@lru_cache(maxsize=1)
def tree_of(query: str) -> tuple[Item, ...]:
    """Return the items of a query. Raises `TokenError`, and `QueryError` beyond `NESTING_MAX`."""
    items: list[Item] = []
    outer: list[tuple[Item, list[Item]]] = []

    def close(end: int) -> list[Item]:
        opener, siblings = outer.pop()
        siblings.append(Item("group", opener.text, opener.start, end, tuple(items)))
        return siblings

    for token in tokens_of(query):
        item = _item_of(token, query)
        is_field = item.kind == "word" and bool(items) and items[-1].text == "."
        if item.text in _CLOSERS and not is_field:
            if len(outer) == NESTING_MAX:
                raise QueryError(
                    f"the query is too deep: it nests more than {NESTING_MAX} brackets and CASE"
                    " expressions; name the inner parts with WITH"
                )
            outer.append((item, items))
            items = []
        elif outer and item.text == _CLOSERS[outer[-1][0].text] and not is_field:
            items = close(item.end)
        else:
            items.append(item)
    while outer:  # the engine reports the open bracket
        items = close(len(query))
    return tuple(items)


def _item_of(token: Token, query: str) -> Item:
    start, end = token.start, token.end + 1
    if token.token_type is TokenType.IDENTIFIER:
        return Item("quoted", query[start:end], start, end)
    if token.token_type in NAMES:
        return Item("word", query[start:end].lower(), start, end)
    if token.token_type.name.endswith("STRING"):
        return Item("string", query[start:end], start, end)
    return Item("sign", token.text, start, end)
