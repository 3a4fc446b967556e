"""Finds the SQL that DataFusion 55 accepts but may answer wrongly, and says what to write instead. It does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise, takewhile
from operator import methodcaller
from typing import Final

from sqlglot import TokenError

from cluster.analytics.syntax import tokens_of

_SETS: Final = (
    "{} ALL may give wrong numbers of repeated rows; to count them, add a row_number() to both sides"
    " and omit ALL"
)
_SAMPLE: Final = "TABLESAMPLE is ignored; use WHERE random() < 0.1"
_USING: Final = (
    "after a RIGHT or FULL JOIN with USING or NATURAL, the shared column may be NULL in rows that"
    " have no match; join with ON, and select coalesce(a.x, b.x)"
)
_NOT_IN: Final = (
    "this IN (SELECT …) may be wrong if either side has a NULL; use EXISTS or NOT EXISTS"
)
_NO_ROWS: Final = (
    "EXISTS or IN may be wrong for a correlated subquery with an aggregate or an OFFSET; compare its"
    " value instead, as in (SELECT count(*) …) = 0"
)
_OUTER_USING: Final = re.compile(r"^ *(Right|Full) Join: Using ", re.M)
_IGNORED_NULLS: Final = re.compile(
    r"Join:( .*Filter: .*)? null_aware$|NOT __correlated_sq_\d+\.mark", re.M
)
"""Only a join on one key, without a filter, treats NULL as NOT IN does."""
_SUBQUERY: Final = re.compile(r"(?:\b(EXISTS|IN) )?\(<subquery>\)")
_NEEDS_ROWS: Final = re.compile(
    r"Filter: (?!.* OR )(count\(.*\) (> Int64\(\d|>?= Int64\([1-9])|(sum|avg|min|max)\(.*\) [<>=!])"
)
"""A HAVING that is not true of an empty group."""


def doubts_about(query: str, planned: str, optimized: str) -> Iterator[str]:
    """Yield the warnings for a query, given the text of its logical plan before and after optimization."""
    yield from _doubtful_words(query)
    if _OUTER_USING.search(planned):
        yield _USING
    if "IN (<subquery>) IS " in planned or (
        "IN (<subquery>)" in planned and _IGNORED_NULLS.search(optimized)
    ):
        yield _NOT_IN
    if any(_loses_rows(*x) for x in _subqueries(planned.splitlines())):
        yield _NO_ROWS


def _doubtful_words(query: str) -> Iterator[str]:
    try:
        words = [query[x.start : x.end + 1].upper() for x in tokens_of(query)]
    except TokenError:  # the check for overflow warns of it
        return
    pairs = set(pairwise(words))
    yield from (_SETS.format(x) for x in ("EXCEPT", "INTERSECT") if (x, "ALL") in pairs)
    if any(("TABLESAMPLE", x) in pairs for x in ("(", "SYSTEM", "BERNOULLI")):
        yield _SAMPLE


def _subqueries(lines: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each subquery's EXISTS, IN or "", and its steps. They are the first children of their step."""
    for at, line in enumerate(lines):
        start = at + 1
        for word in _SUBQUERY.findall(line):
            is_inside = methodcaller("startswith", " " * (len(line) - len(line.lstrip()) + 4))
            steps = [x.strip() for x in takewhile(is_inside, lines[start + 1 :])]
            start += 1 + len(steps)
            yield word, steps


def _loses_rows(word: str, steps: list[str]) -> bool:
    """The engine makes it a join, which has no row for an empty group, and drops an OFFSET."""
    if not (word and any("outer_ref(" in x for x in steps)):
        return False
    for step in steps:
        if re.match(r"Limit: skip=[1-9]", step):
            return True
        if step.startswith("Aggregate: groupBy=[[]]"):
            return word == "EXISTS" or "count(" in step
        if _NEEDS_ROWS.match(step) or not step.startswith(("Projection", "Filter", "Limit")):
            break
    return False
