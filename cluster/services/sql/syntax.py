"""The tokens of a query, as DataFusion reads them. sqlglot finds the tokens (ADR 28)."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from sqlglot import Dialect, Token, TokenError, TokenType
from sqlglot.dialects.postgres import Postgres

NAMES: Final = (
    TokenType.VAR, TokenType.IDENTIFIER, TokenType.NUMBER, TokenType.HEX_STRING, TokenType.BIT_STRING,
)  # fmt: skip
"""The tokens that may name a log."""


class Lexicon(Dialect):
    """PostgreSQL's strings and comments, plus backticks. It has no keywords: any word may name a log."""

    IDENTIFIERS_CAN_START_WITH_DIGIT = True

    class Tokenizer(Postgres.Tokenizer):
        """sqlglot finds it by this name."""

        IDENTIFIERS = ['"', "`"]  # noqa: RUF012 - sqlglot declares them as class variables
        KEYWORDS = {}  # noqa: RUF012


def quoted(name: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


@lru_cache(maxsize=1)  # several steps read the same query, which may have a long list
def tokens_of(query: str) -> tuple[Token, ...]:
    """Return the tokens of a query. Raises `TokenError` for a quote or a comment that does not end."""
    return tuple(Lexicon().tokenize(query))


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
