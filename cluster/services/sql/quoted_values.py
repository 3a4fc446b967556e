"""Recognises the JSON strings that are numbers or local dates, in files and in logs. As text, they sort wrongly."""

from __future__ import annotations

import re
from functools import partial
from typing import Final

import datafusion
import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.dates import are_dates, date_refusal, is_local_date
from cluster.services.sql.doubts import Content, Doubt
from cluster.services.sql.lineage import Usage
from cluster.services.sql.misfits import Check
from cluster.services.sql.syntax import quoted

SAMPLE: Final = 1_000
"""So many strings of a field tell what it has."""
_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)
_ZEROS: Final = str.maketrans("123456789", "000000000")


def content_of(texts: list[str]) -> Content | None:
    """Tell what the first strings of a field are. Numbers of one layout, such as postal codes, sort correctly."""
    if are_dates(texts):
        return Content.LOCAL_DATES
    numbers = [x.translate(_ZEROS) for x in texts if _NUMBER.fullmatch(x)]
    is_sorted = len(set(numbers)) <= 1 and not any(x.startswith("-") for x in numbers)
    return None if is_sorted or 3 * len(numbers) < len(texts) else Content.QUOTED_NUMBERS


def refusal_of(content: Content, place: str, column: str, text: str) -> str:
    """Return the error for a query that needs the value of a string; "" if the string is plain."""
    if content is Content.LOCAL_DATES:
        return date_refusal(place, column, text) if is_local_date(text) else ""
    if not _NUMBER.fullmatch(text):
        return ""
    name = quoted(column)
    return (
        f"{place}: {name} has the string {text[:40]!r}, so 9 would be above 100. For numbers, write"
        f" TRY_CAST({name} AS {'DOUBLE' if '.' in text else 'DECIMAL(38, 10)'}), and for text CAST({name} AS VARCHAR)"
    )


def log_check(frame: datafusion.DataFrame, log: str, name: str, usages: set[Usage]) -> Check | None:
    """Return the check that a column of a log needs for some usages, if any."""
    is_text = frame.schema().field(name).type == pa.string()
    if not is_text or not usages & {Usage.ORDER, Usage.VALUE, Usage.ISO_DATE}:
        return None
    column = datafusion.col(quoted(name))
    content = content_of(frame.select(column).filter(column != "").limit(SAMPLE).to_pydict()[name])
    if content is None or not Doubt(content).needs_values(usages):
        return None
    return partial(_checked, content, log, name)


def _checked(content: Content, log: str, column: str, cells: pa.Array, *row: pa.Array) -> pa.Array:
    _, partitions, offsets = row
    others = cells.filter(pc.invert(pc.match_substring_regex(cells, r"^\d{4}-\d\d-\d\d")))
    for text in others.unique().to_pylist():
        if refusal_of(content, "", column, text):
            at = pc.index(cells, text).as_py()
            place = f"{log}: in partition {partitions[at]} at offset {offsets[at]}"
            raise QueryError(refusal_of(content, place, column, text))
    return cells
