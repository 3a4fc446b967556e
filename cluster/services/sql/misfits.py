"""Refuses to read a value that its column cannot hold.

Segments and the states of views store the problems of `fields.typed` as sentences. A *misfit* is a problem after which
the stored cell differs from the record. A query fails when it reads such a cell, and only then.
"""

import ast
import json
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, cast, override

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
from datafusion import functions

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.catalog import Columns, Kind
from cluster.services.sql.fields import widest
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
BROKEN: Final = "the value is not a whole JSON object"
NOT_AVRO: Final = "the value is not Avro with a schema of the registry"
"""After these two problems, every field of the record is a misfit."""
WIDER: Final = 'the field "{}" has the type {}'.format
"""A value has a wider type than its column. That is no misfit by itself: `8.0` fits a column of integers."""
_WIDER: Final = re.compile(r'the field "(.*)" has the type (int|float|text)', re.DOTALL)
_NO_FIELDS: Final = "so its fields are NULL"
"""Stored segments and states may have this ending, also for plain text."""
_AS_TEXT: Final = "is not a string, and is read as text"
"""They may also have this ending, which is no problem."""
_MISFIT: Final = re.compile(
    r'(?:the field "(.*)"|a field) ([^"]*), and is (?:read as NULL|rounded|left out)', re.DOTALL
)
_WRAPPED: Final = re.compile(r"QueryError\((.*)\), traceback", re.DOTALL)
_HEX: Final = "\\x"
Check = Callable[..., pa.Array]
"""Takes cells, and `UNREAD`, the partitions and the offsets of their rows. It returns the cells, or raises."""


class Misfit(NamedTuple):
    """What is wrong with a value. The column is "" if it is unknown, and None for all fields of the record."""

    column: str | None
    reason: str

    @override
    def __str__(self) -> str:
        if self.column is None:
            return self.reason
        return f'"{self.column}" {self.reason}' if self.column else f"a field {self.reason}"

    def columns(self, fields: Iterable[str]) -> list[str]:
        """Return the columns that a query must not read, in a table with these columns for fields."""
        return list(fields) if self.column is None else [self.column]

    def remedy(self, command: str) -> str:
        """Say how to read the record all the same. `command` takes the option --column."""
        if self.column is None:
            return 'read only "value"'
        if self.column == "time":
            return 'use "appended"'
        if self.reason == TOO_LONG:
            return f"change the column's type: {command} {column_option(self.column, 'int')}"
        return (
            f"use TRY_CAST({quoted(self.column)} AS …) after you change the column's type:"
            f" {command} {column_option(self.column, 'text')}"
        )


def column_option(column: str, kind: Kind) -> str:
    """Return the option that declares a column."""
    return f"--column {shlex.quote(f'{column}:{kind}')}"


def misfits_in(problems: Iterable[str]) -> list[Misfit]:
    """Return those of some problems that are misfits."""
    misfits = []
    for problem in problems:
        if problem == TOO_FAR:
            misfits.append(Misfit("time", "is after the year 2255"))
        elif problem in (BROKEN, NOT_AVRO):
            misfits.append(Misfit(None, problem))
        elif found := _MISFIT.fullmatch(problem):
            misfits.append(Misfit(found[1] or "", found[2]))
    return misfits


def wider_in(problems: Iterable[str]) -> Columns:
    """Return the widest type of each column for which some problems name one."""
    matches = filter(None, map(_WIDER.fullmatch, problems))
    return widest((x[1], cast("Kind", x[2])) for x in matches)


def notices_in(problems: Iterable[str]) -> dict[str, str]:
    """Return the other problems, each with the words of its warning."""
    return {
        x: x.replace(_NO_FIELDS, "so it has no fields")
        for x in problems
        if not misfits_in([x]) and not wider_in([x]) and not x.endswith(_AS_TEXT)
    }


def has_stale_problems(unread: pa.ChunkedArray, schema: pa.Schema) -> bool:
    """Tell whether stored rows must be parsed again.

    They may have NULL for a list, NaN or invalid UTF-8 in a column of text. And they may not tell a truncated
    record from plain text.
    """
    problems = [x for each in unread.drop_null().unique().to_pylist() for x in json.loads(each)]
    if any(x.endswith(_NO_FIELDS) for x in problems):
        return True
    columns = (x.column for x in misfits_in(problems) if x.column)
    return any(schema.field(x).type == pa.string() for x in columns)


def _checked(log: str, change: str, column: str, cells: pa.Array, *row: pa.Array) -> pa.Array:
    """Return the cells of a column, or raise. `row` has `UNREAD`, the partitions and the offsets."""
    unread, partitions, offsets = row
    if column == "time":
        is_far = pc.equal(cells.cast(pa.int64()), TIME_MS_MAX)
        unread = pc.if_else(is_far, json.dumps([TOO_FAR]), None)
    for problems in unread.drop_null().unique():
        for misfit in misfits_in(json.loads(problems.as_py())):
            if misfit.column in (column, None):
                at = pc.index(unread, problems).as_py()
                raise QueryError(
                    f"{log}: in partition {partitions[at]} at offset {offsets[at]}, {misfit}."
                    f" Leave out the column {quoted(column)} or the record"
                    f' (WHERE NOT ("partition" = {partitions[at]} AND "offset" = {offsets[at]})),'
                    f" or {misfit.remedy(change or f'raftdeck archive add {log}')}"
                )
    return cells


def guarded(
    frame: datafusion.DataFrame,
    log: str,
    columns: Iterable[str],
    change: str = "",
    further: Mapping[str, Check] | None = None,
) -> datafusion.DataFrame:
    """Let a query fail if it reads a misfit of these columns, or a cell that a `further` check refuses.

    `change` says where --column goes, if not to the log.
    """
    steps: dict[str, list[Check]] = {x: [partial(_checked, log, change, x)] for x in columns}
    for column, check in (further or {}).items():
        steps.setdefault(column, []).append(check)
    row = (UNREAD, "partition", "offset")
    return _through(frame, log, {x: (partial(_all_of, own), row) for x, own in steps.items()})


def _all_of(checks: list[Check], cells: pa.Array, *row: pa.Array) -> pa.Array:
    for check in checks:
        check(cells, *row)
    return cells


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
