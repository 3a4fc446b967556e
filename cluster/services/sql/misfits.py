"""Refuses to read a value that its column cannot hold.

Segments and the states of views store the problems of `fields.typed` as sentences. A *misfit* is a problem after which
the stored cell differs from the record. A query fails when it reads such a cell, and only then.
"""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
from datafusion import functions

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.syntax import quoted

if TYPE_CHECKING:
    import polars

TOO_LONG: Final = "is too long for a float"
TOO_FAR: Final = "the time is after the year 2255, and is read as that year"
TIME_MS_MAX: Final = 9_000_000_000_000
"""The year 2255. Later times do not fit into the nanoseconds of the engines, and are stored as this one."""
UNREAD: Final = "_unread"
"""The hidden column with a JSON list of the problems of a row, or NULL. Segments of earlier versions lack it."""
REFUSAL: Final = "\x01refusal of {}".format
"""Names the hidden column of a file that has the error for each misfit of a column."""
_MISFIT: Final = re.compile(
    r'(?:the field "(.*)"|a field) ([^"]*), and is (?:read as NULL|rounded|left out)', re.DOTALL
)
_WRAPPED: Final = re.compile(r"QueryError\((.*)\), traceback", re.DOTALL)
_HEX: Final = "\\x"


class Misfit(NamedTuple):
    """What is wrong with a value. The column is "" if it is unknown."""

    column: str
    reason: str

    def __str__(self) -> str:
        return f'"{self.column}" {self.reason}' if self.column else f"a field {self.reason}"

    @property
    def option(self) -> str:
        """The option that gives the column a type that holds the value."""
        kind = "int" if self.reason == TOO_LONG else "text"
        return f"--column {shlex.quote(f'{self.column}:{kind}')}"


def misfits_in(problems: Iterable[str]) -> list[Misfit]:
    """Return those of some problems that are misfits."""
    return [
        Misfit(found[1] or "", found[2]) if found else Misfit("time", "is after the year 2255")
        for problem in problems
        if (found := _MISFIT.fullmatch(problem)) or problem == TOO_FAR
    ]


def notices_in(problems: Iterable[str]) -> dict[str, str]:
    """Return the other problems, each with the words of its warning."""
    return {
        x: x.replace("so its fields are NULL", "so it has no fields")
        for x in problems
        if not misfits_in([x])
    }


def lacks_text(unread: pa.ChunkedArray, schema: pa.Schema) -> bool:
    """Tell whether a column of text has misfits. Earlier versions stored NULL for lists, NaN and invalid UTF-8."""
    problems = (x for each in unread.drop_null().unique().to_pylist() for x in json.loads(each))
    return any(schema.field(x.column).type == pa.string() for x in misfits_in(problems))


def _checked(log: str, change: str, column: str, cells: pa.Array, *row: pa.Array) -> pa.Array:
    """Return the cells of a column, or raise. `row` has `UNREAD`, the partitions and the offsets."""
    unread, partitions, offsets = row
    if column == "time":
        is_far = pc.equal(cells.cast(pa.int64()), TIME_MS_MAX)
        unread = pc.if_else(is_far, json.dumps([TOO_FAR]), None)
    for problems in unread.drop_null().unique():
        for misfit in misfits_in(json.loads(problems.as_py())):
            if misfit.column == column:
                at = pc.index(unread, problems).as_py()
                how = change or f"raftdeck archive add {log}"
                remedy = f"change the column's type: {how} {misfit.option}"
                if misfit.reason != TOO_LONG:
                    remedy = f"use TRY_CAST({quoted(column)} AS …) after you {remedy}"
                text = (
                    f"{log}: in partition {partitions[at]} at offset {offsets[at]}, {misfit}."
                    f' Leave out the column or the record (WHERE "offset" <> {offsets[at]}), or '
                    + ('use "appended"' if column == "time" else remedy)
                )
                raise QueryError(text)
    return cells


def guarded(
    frame: datafusion.DataFrame, log: str, columns: Iterable[str], change: str = ""
) -> datafusion.DataFrame:
    """Let a query fail if it reads a misfit of these columns. `change` says where --column goes, if not to the log."""
    row = (UNREAD, "partition", "offset")
    return _through(frame, log, {x: (partial(_checked, log, change, x), row) for x in columns})


def guarded_file(
    frame: datafusion.DataFrame, file: str, columns: Iterable[str]
) -> datafusion.DataFrame:
    """Do the same as `guarded` for a file, and remove its `REFUSAL` columns."""

    def check(cells: pa.Array, refusals: pa.Array) -> pa.Array:
        if len(found := refusals.drop_null()):
            raise QueryError(found[0].as_py())
        return cells

    hidden = {REFUSAL(x): x for x in columns}
    frame = _through(frame, file, {x: (check, (refusal,)) for refusal, x in hidden.items()})
    return (
        frame.select(*(_column(x) for x in frame.schema().names if x not in hidden))
        if hidden
        else frame
    )


def _through(
    frame: datafusion.DataFrame,
    table: str,
    checks: Mapping[str, tuple[Callable[..., pa.Array], Sequence[str]]],
) -> datafusion.DataFrame:
    """Replace some columns, each with a function of it and of further columns. Filters on the others run first.

    The engine applies a filter after the functions if it finds the filter's column unchanged beside them. So
    each other column passes through a CASE. And it keeps a volatile function out of the other conditions.
    """
    if not checks:
        return frame
    schema = frame.schema()
    cells = {x: functions.when(_column(x).is_not_null(), _column(x)).end() for x in schema.names}
    for column, (check, further) in checks.items():
        types = [schema.field(x).type for x in (column, *further)]
        name = f"checked_{f'{table} {column}'.encode().hex()}"
        function = datafusion.udf(check, types, types[0], "volatile", name)
        cells[column] = function(*map(_column, (column, *further)))
    return frame.select(*(x.alias(name) for name, x in cells.items()))


def refusal_in(error: str) -> str | None:
    """Return the message of `guarded`, if an error of the engine wraps one."""
    found = _WRAPPED.search(error)
    return str(ast.literal_eval(found[1])) if found else None


def with_hex(frame: datafusion.DataFrame, columns: Iterable[str]) -> datafusion.DataFrame:
    """Show the keys or the values that are not UTF-8 as hex digits."""
    for column in columns:
        digits = functions.encode(_column(f"_{column}"), "hex")
        text = functions.concat(datafusion.string_literal(_HEX), digits)
        is_binary = _column(column).is_null() & _column(f"_{column}").is_not_null()
        shown = functions.when(is_binary, text).otherwise(_column(column))
        frame = _replaced(frame, column, shown.cast(pa.string()))
    return frame


def hex_rows(rows: pa.Table, column: str) -> pa.Table:
    """Do the same as `with_hex` for rows in memory."""
    if rows[f"_{column}"].null_count == len(rows):
        return rows
    texts = pa.array([x and _HEX + x.hex() for x in rows[f"_{column}"].to_pylist()], pa.string())
    return rows.set_column(
        rows.column_names.index(column), column, pc.coalesce(rows[column], texts)
    )


def guarded_polars(
    frame: polars.LazyFrame, log: str, columns: Iterable[str], binary: Iterable[str]
) -> polars.LazyFrame:
    """Do the same as `guarded` and `with_hex` for Polars."""
    import polars

    def check(rows: polars.Series) -> polars.Series:
        table = rows.struct.unnest()
        _checked(log, "", table.columns[0], *(x.to_arrow() for x in table))
        return table.to_series()

    schema = frame.collect_schema()
    return frame.with_columns(
        *(
            polars.struct(x, UNREAD, "partition", "offset").map_batches(check, schema[x]).alias(x)
            for x in columns
        ),
        *(polars.coalesce(x, _HEX + polars.col(f"_{x}").bin.encode("hex")) for x in binary),
    )


def _column(name: str) -> datafusion.Expr:
    return datafusion.col(quoted(name))


def _replaced(
    frame: datafusion.DataFrame, column: str, cells: datafusion.Expr
) -> datafusion.DataFrame:
    names = frame.schema().names
    return frame.select(*(cells.alias(x) if x == column else _column(x) for x in names))
