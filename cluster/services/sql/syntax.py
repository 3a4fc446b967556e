"""The tokens of a query, as DataFusion reads them. sqlglot finds the tokens (ADR 28)."""

import re
from functools import lru_cache
from typing import Final

from sqlglot import Dialect, Token, TokenError, TokenType
from sqlglot.dialects.postgres import Postgres

NAMES: Final = (
    TokenType.VAR, TokenType.IDENTIFIER, TokenType.NUMBER, TokenType.HEX_STRING, TokenType.BIT_STRING,
)  # fmt: skip
"""The tokens that may name a log."""
_CLOSER: Final = re.compile(r"""['"`$]|\*/""")
"""What can end a quote or a comment."""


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


def literal(text: str) -> str:
    """Return a text as an SQL string."""
    return "'" + text.replace("'", "''") + "'"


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


class Script:
    """Splits lines into statements as they come. It does not tokenize a finished line again."""

    def __init__(self) -> None:
        self._scanned: list[str] = []
        """The beginning of the current statement. It ends outside of quotes and comments."""
        self._has_tokens = False
        self._open: list[str] = []
        """The lines after it, which begin with a quote or a comment that has not ended."""
        self._may_close = False

    @property
    def is_blank(self) -> bool:
        """Whether only comments have come since the last statement."""
        return not self._has_tokens and not self._open

    def add(self, line: str) -> list[str]:
        """Take a line without its newline, and return the statements that it ends."""
        self._open.append(f"{line}\n")
        self._may_close = self._may_close or bool(_CLOSER.search(line))
        if len(self._open) > 1 and not (self._may_close and ";" in line):
            return []
        return self._scan()

    def end(self) -> list[str]:
        """Return the remaining statements. The last one needs no semicolon."""
        statements = self._scan()
        if not self.is_blank:
            statements.append("".join([*self._scanned, *self._open]).strip())
        return statements

    def _scan(self) -> list[str]:
        text = "".join(self._open)
        tokenizer = Lexicon().tokenizer()
        try:
            tokens = tokenizer.tokenize(text)
            end = len(text)
        except TokenError:  # a later line may end the quote
            tokens = tokenizer.tokens
            end = tokens[-1].end + 1 if tokens else 0
        statements = []
        start = 0
        for token in tokens:
            if token.token_type is not TokenType.SEMICOLON:
                self._has_tokens = True
                continue
            if self._has_tokens:
                statements.append("".join([*self._scanned, text[start : token.start]]).strip())
            self._scanned = []
            self._has_tokens = False
            start = token.end + 1
        self._scanned.append(text[start:end])
        self._open = [text[end:]] if text[end:] else []
        self._may_close = False
        return statements
