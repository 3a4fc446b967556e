"""Recognises the JSON strings that are numbers or local dates, in files and in logs. As text, they sort wrongly."""

from __future__ import annotations

import re
from functools import partial
from typing import Final

import datafusion
import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.dates import date_refusal, is_iso_date, is_local_date
from cluster.services.sql.figures import Figures
from cluster.services.sql.lineage import Usage
from cluster.services.sql.misfits import Check
from cluster.services.sql.syntax import quoted

_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)


class Strings:
    """All strings of one field."""

    def __init__(self) -> None:
        self._figures = Figures()
        self._has_local_dates = False
        self._has_iso_dates = False

    def add(self, text: str) -> None:
        """Take one more string."""
        if _NUMBER.fullmatch(text):
            self._figures.add(text)
        elif is_local_date(text):
            self._has_local_dates = True
            self._figures.add(text)
        elif text:
            self._figures.has_words = True
            self._has_iso_dates = self._has_iso_dates or is_iso_date(text)

    def misled_usages(self) -> frozenset[Usage]:
        """Return the usages for which the strings may give a wrong result."""
        usages = self._figures.misled_usages()
        if self._has_local_dates:
            usages |= {Usage.VALUE, Usage.ISO_DATE}
            if self._has_iso_dates:
                usages |= {Usage.ORDER}
        return usages


def refusal_of(place: str, column: str, text: str) -> str:
    """Return the error for a query that needs the value of a string; "" if the string is plain."""
    if not _NUMBER.fullmatch(text):
        return date_refusal(place, column, text) if is_local_date(text) else ""
    name = quoted(column)
    return (
        f"{place}: {name} has the string {text[:40]!r}, so 9 would be above 100. For numbers, write"
        f" TRY_CAST({name} AS {'DOUBLE' if '.' in text else 'DECIMAL(38, 10)'}), and for text CAST({name} AS VARCHAR)"
    )


def log_check(frame: datafusion.DataFrame, log: str, name: str, usages: set[Usage]) -> Check | None:
    """Return the check that a column of a log needs for some usages, if any. It reads the whole column."""
    is_text = frame.schema().field(name).type == pa.string()
    if not is_text or not usages & {Usage.ORDER, Usage.VALUE, Usage.ISO_DATE}:
        return None
    strings = Strings()
    for batch in frame.select(datafusion.col(quoted(name))).execute_stream():
        for text in batch.to_pyarrow()[0].drop_null().unique().to_pylist():
            strings.add(text)
    return partial(_checked, log, name) if usages & strings.misled_usages() else None


def _checked(log: str, column: str, cells: pa.Array, *row: pa.Array) -> pa.Array:
    _, partitions, offsets = row
    for text in cells.drop_null().unique().to_pylist():
        if refusal_of("", column, text):
            at = pc.index(cells, text).as_py()
            place = f"{log}: in partition {partitions[at]} at offset {offsets[at]}"
            raise QueryError(refusal_of(place, column, text))
    return cells
