"""Recognises the JSON strings that are numbers, local dates or times, in files and in logs. As text, they sort wrongly."""

import re
from functools import partial
from typing import Final

import datafusion
import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.dates import ISO_DATE, date_refusal, is_local_date
from cluster.services.sql.doubts import Doubt, with_cast
from cluster.services.sql.figures import Figures
from cluster.services.sql.lineage import Usage, sql_of
from cluster.services.sql.misfits import Check
from cluster.services.sql.syntax import quoted

_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)


class Strings:
    """All strings of one field."""

    def __init__(self) -> None:
        self._figures = Figures()
        self._has_local_dates = False
        self._has_iso_dates = False
        self._are_iso_dates = True
        self._time_forms: set[tuple[str, str, int]] = set()
        """Times sort correctly as text if they have one form: see `_add_iso_date`."""
        self._unit = "us"

    def add(self, text: str) -> None:
        """Take one more string."""
        if found := ISO_DATE.fullmatch(text):
            self._add_iso_date(found)
        elif text:
            self._are_iso_dates = False
            is_date = is_local_date(text)
            self._has_local_dates = self._has_local_dates or is_date
            if is_date or _NUMBER.fullmatch(text):
                self._figures.add(text)
            else:
                self._figures.has_words = True

    def _add_iso_date(self, date: re.Match[str]) -> None:
        self._has_iso_dates = True
        self._figures.has_words = True
        if len(date["fraction"] or "") > len(".123456"):
            self._unit = "ns"
        if date["gap"]:
            # "Z" is above "." and the digits, so 10:00:00Z would come after 10:00:00.5Z. "+" and "-" are below them.
            length = len(date[0]) if date["zone"] == "Z" else 0
            self._time_forms.add((date["gap"], date["zone"] or "", length))

    def doubt(self) -> Doubt:
        """Return the usages for which the strings may give a wrong result. The doubt has no refusal yet."""
        misled = self._figures.misled_usages()
        if self._has_local_dates:
            misled |= {Usage.VALUE, Usage.ISO_DATE}
        if len(self._time_forms) > 1 or (self._has_local_dates and self._has_iso_dates):
            misled |= {Usage.ORDER, Usage.ISO_DATE}
        if self._time_forms:
            misled |= {Usage.ISO_TIME}
        are_zoned = {bool(zone) for _, zone, _ in self._time_forms}
        if self._are_iso_dates and len(are_zoned) == 1:
            return Doubt(misled, cast=pa.timestamp(self._unit))
        return Doubt(misled)


def refusal_of(place: str, column: str, text: str) -> str:
    """Return the error for a query that needs the value of a string; "" if the string is plain."""
    name = sql_of(column)
    if (date := ISO_DATE.fullmatch(text)) and date["gap"]:
        return (
            f"{place}: {name} has the string {text!r}, and times in different forms compare wrongly as text."
            f" For times, write TRY_CAST({name} AS TIMESTAMP), and for text CAST({name} AS VARCHAR)"
        )
    if not _NUMBER.fullmatch(text):
        return date_refusal(place, name, text) if is_local_date(text) else ""
    return (
        f"{place}: {name} has the string {text[:40]!r}, so 9 would be above 100. For numbers, write"
        f" TRY_CAST({name} AS {'DOUBLE' if '.' in text else 'DECIMAL(38, 10)'}), and for text CAST({name} AS VARCHAR)"
    )


def log_reading(
    frame: datafusion.DataFrame, log: str, name: str, usages: set[Usage]
) -> tuple[datafusion.DataFrame, Check | None]:
    """Return a log with a column as some usages need it, and its check, if any. It reads the whole column."""
    is_text = frame.schema().field(name).type == pa.string()
    if not is_text or not usages & {Usage.ORDER, Usage.VALUE, Usage.ISO_DATE}:
        return frame, None
    strings = Strings()
    for batch in frame.select(datafusion.col(quoted(name))).execute_stream():
        for text in batch.to_pyarrow()[0].drop_null().unique().to_pylist():
            strings.add(text)
    doubt = strings.doubt()
    if not doubt.needs_values(usages):
        return frame, None
    if doubt.cast and not doubt.has_no_reading(usages):
        return with_cast(frame, name, doubt.cast), None
    return frame, partial(_checked, log, name)


def _checked(log: str, column: str, cells: pa.Array, *row: pa.Array) -> pa.Array:
    _, partitions, offsets = row
    for text in cells.drop_null().unique().to_pylist():
        if refusal_of("", column, text):
            at = pc.index(cells, text).as_py()
            place = f"{log}: in partition {partitions[at]} at offset {offsets[at]}"
            raise QueryError(refusal_of(place, column, text))
    return cells
