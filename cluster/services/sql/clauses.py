"""Our two additions to SQL. Each follows the name of a log, and is rewritten to a table of its own.

    orders AS OF '2026-12-24 18:00'        the records that were appended until then
    orders AS OF OFFSET 100                in each partition, those up to that offset
    orders MATCHING 'pizza -"no cheese"'   those whose values match a full-text query

sqlglot only finds the tokens (ADR 28). The rest of the query stays as it was written.
"""

from collections import deque
from collections.abc import Collection
from datetime import UTC, datetime
from itertools import islice, pairwise
from typing import Any, Final, Literal, NamedTuple

from sqlglot import Token, TokenError, TokenType

from cluster.client.dlog.errors import LogError, QueryError, UnknownTableError
from cluster.services.sql.syntax import NAMES, tokens_of, without_odd_comments

_NOT_ALIASES: Final = (
    "WHERE", "GROUP", "ORDER", "LIMIT", "OFFSET", "HAVING", "QUALIFY", "WINDOW", "UNION", "EXCEPT",
    "INTERSECT", "JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL", "ON", "USING",
)  # fmt: skip
_AFTER_TABLES: Final = ("select", "where", "group", "having", "window", "qualify", "order")
_OFFSET_DIGITS_MAX: Final = 18


class Use(NamedTuple):
    """A log, as a query uses it."""

    log: str
    until: datetime | None = None
    offset: int | None = None
    words: str | None = None


class Word(NamedTuple):
    """A token of a query. The text of an unquoted word is in lower case, as the engine reads it."""

    text: str
    kind: Literal["word", "quoted", "string", "sign"]


def words_in(query: str) -> list[Word]:
    """Return the tokens of a query, without its comments. Raises `QueryError`."""
    try:
        tokens = tokens_of(query)
    except TokenError:
        raise QueryError("the query has a quote or a comment that does not end") from None
    words = []
    for token in tokens:
        if token.token_type is TokenType.IDENTIFIER:
            words.append(Word(token.text, "quoted"))
        elif token.token_type in NAMES:
            words.append(Word(query[token.start : token.end + 1].lower(), "word"))
        else:
            is_string = token.token_type.name.endswith("STRING")
            words.append(Word(token.text, "string" if is_string else "sign"))
    return words


def uses_in(query: str, logs: Collection[str]) -> tuple[str, dict[str, Use]]:
    """Return the query without our clauses, and the tables that it may need. Raises `LogError`."""
    try:
        query = without_odd_comments(query)
    except TokenError:
        return query, {}  # the engine reports the open quote or comment, with its line and column
    tokens = deque(tokens_of(query))
    tables: dict[str, Use] = {}
    rewritten, copied = "", 0
    while tokens:
        token = tokens.popleft()
        if token.token_type not in NAMES:
            continue
        is_quoted = token.token_type is TokenType.IDENTIFIER
        name = token.text if is_quoted else query[token.start : token.end + 1].lower()
        clauses, end = _take_clauses(name, tokens)
        if clauses and name not in logs:
            raise UnknownTableError(
                f"there is no log {name!r}; AS OF and MATCHING follow its name, before any alias"
            )
        if clauses:
            table = f"{name}@{len(tables)}"
            tables[table] = Use(name, **clauses)
            has_alias = (
                tokens and tokens[0].token_type in NAMES and _word(tokens[0]) not in _NOT_ALIASES
            )
            rewritten += query[copied : token.start] + f'"{table}"'
            rewritten += "" if has_alias else f' AS "{name}"'
            rewritten += " " if query.startswith('"', end) else ""  # "" would be an escaped quote
            copied = end
        elif name in logs:
            tables[name] = Use(name)
    return rewritten + query[copied:], tables


def strings_in(query: str) -> set[str]:
    """Return the texts that a query has only in single quotes. As tables, they are files and never logs."""
    try:
        tokens = tokens_of(query)
    except TokenError:
        return set()
    names = {x.text.lower() for x in tokens if x.token_type in NAMES}
    return {
        x.text for x in tokens if x.token_type is TokenType.STRING and x.text.lower() not in names
    }


def file_names_in(query: str) -> list[str]:
    """Return the tables of each FROM clause, which may be files."""
    try:
        words = words_in(query)
    except QueryError:
        return []  # the engine reports it, with the line and the column
    names, in_tables = [], [False]  # for each open bracket
    for before, word in pairwise(words):
        text = before.text if before.kind in ("word", "sign") else ""
        if text == "(":
            in_tables.append(False)
        elif text == ")" and in_tables[1:]:
            in_tables.pop()
        elif text == "from" or text in _AFTER_TABLES:
            in_tables[-1] = text == "from"
        if word.kind != "sign" and (text in ("from", "join") or (text == "," and in_tables[-1])):
            names.append(word.text)
    return names


def _take_clauses(log: str, tokens: deque[Token]) -> tuple[dict[str, Any], int]:
    """Remove the leading clauses. Return them as fields of `Use`, and where they end in the query."""
    clauses: dict[str, Any] = {}
    end = 0
    while True:
        value: object
        match [_word(token) or token for token in islice(tokens, 4)]:
            case ["AS", "OF", "OFFSET", Token(token_type=TokenType.NUMBER, text=text)] if (
                text.isdecimal() and len(text) <= _OFFSET_DIGITS_MAX
            ):
                field, value, length = "offset", int(text), 4
            case ["AS", "OF", Token(token_type=TokenType.STRING, text=text), *_]:
                field, value, length = "until", moment_of(text), 3
            case ["MATCHING", Token(token_type=TokenType.STRING, text=text), *_]:
                field, value, length = "words", text, 2
            case _:
                return clauses, end
        if field in clauses:
            raise LogError(f"{log} has the same clause twice; join them into one")
        clauses[field] = value
        for _ in range(length):
            end = tokens.popleft().end + 1


def _word(token: Token) -> str:
    """Return an unquoted word in capitals, and "" for any other token."""
    return token.text.upper() if token.token_type is TokenType.VAR else ""


def moment_of(text: str) -> datetime:
    """Read a time. Without a zone it is UTC, as the results show it. Raises `LogError`."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise LogError(
            f"AS OF {text!r}: give a time such as '2026-12-24 18:00:00', or OFFSET 100"
        ) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
