"""Our two additions to SQL. They follow the name of a log, and become a table with a name of its own.

orders AS OF '2026-12-24 18:00'        the records that were appended until then
orders AS OF OFFSET 100                in each partition, those up to that offset
orders MATCHING 'pizza -"no cheese"'   those whose values match a full-text query
"""

from __future__ import annotations

import re
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Final, NamedTuple

from cluster.dlog.errors import LogError

_STRING: Final = r"'(?:[^']|'')*'"
_CLAUSE: Final = rf"\s+AS\s+OF\s+(?:OFFSET\s+(?P<offset>\d{{1,18}})\b|(?P<time>{_STRING}))|\s+MATCHING\s+(?P<words>{_STRING})"
_ANY_CLAUSE: Final = re.sub(r"\(\?P<\w+>", "(?:", _CLAUSE)
_TOKENS: Final = re.compile(
    rf"""{_STRING}|--[^\n]*|/\*.*?\*/|(?P<name>"[^"]+"|\w+)(?P<clauses>(?:{_ANY_CLAUSE})*)""",
    re.I | re.S,
)
_ALIAS: Final = re.compile(
    r"""\s+(?!(?:WHERE|GROUP|ORDER|LIMIT|OFFSET|HAVING|QUALIFY|WINDOW|UNION|EXCEPT|INTERSECT|JOIN|INNER|LEFT|RIGHT
    |FULL|CROSS|NATURAL|ON|USING)\b)["\w]""",
    re.I | re.X,
)


class Use(NamedTuple):
    """A log, as a query uses it."""

    log: str
    until: datetime | None = None
    offset: int | None = None
    words: str | None = None


def uses_in(query: str, logs: Collection[str]) -> tuple[str, dict[str, Use]]:
    """Return the query without our clauses, and the tables that it may need. Raises `LogError`."""
    tables: dict[str, Use] = {}

    def take(match: re.Match[str]) -> str:
        token = match["name"] or ""
        name = token.strip('"') if token.startswith('"') else token.lower()
        if not match["clauses"]:
            if name in logs:
                tables[name] = Use(name)
            return match[0]
        if name not in logs:
            raise LogError(
                f"there is no log {name!r}; AS OF and MATCHING follow its name, before any alias"
            )
        own = f"{name}@{len(tables)}"
        tables[own] = _use(name, match["clauses"])
        return f'"{own}"' if _ALIAS.match(query, match.end()) else f'"{own}" AS "{name}"'

    return _TOKENS.sub(take, query), tables


def _use(log: str, clauses: str) -> Use:
    use = Use(log)
    found = list(re.finditer(_CLAUSE, clauses, re.I))
    if len({clause.lastgroup for clause in found}) < len(found):
        raise LogError(f"{log} has the same clause twice; join them into one")
    for clause in found:
        if clause["offset"]:
            use = use._replace(offset=int(clause["offset"]))
        elif clause["time"]:
            use = use._replace(until=moment_of(clause["time"][1:-1]))
        else:
            use = use._replace(words=clause["words"][1:-1].replace("''", "'"))
    return use


def moment_of(text: str) -> datetime:
    """Read a time. Without a zone it is UTC, as the results show it. Raises `LogError`."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise LogError(
            f"AS OF {text!r}: give a time such as '2026-12-24 18:00:00', or OFFSET 100"
        ) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
