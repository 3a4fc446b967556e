"""Writes the result of `raftdeck sql` in each format. It imports Arrow only when it runs."""

import shutil
from typing import TYPE_CHECKING, Any, Final

import msgspec

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import printable
from dashboard.cli.common.output import note
from dashboard.presenter.pages.sql import CELL_MAX, chart_lines, table_lines
from dashboard.sources.queries import first_rows, values_of

if TYPE_CHECKING:
    from cluster.services.sql.warehouse import Warehouse

TABLE_ROWS_MAX: Final = 1_000
RAW_CSV: Final = "raw csv"
"""The format `csv` with `--raw`."""
_FORMULA: Final = r"^(?:\s*[=+@-]|[\t\r])"
_HARMLESS: Final = r"^(?:[+-][\d.,]+(?:[eE][+-]?\d+)?|-)$"


def write_result(
    warehouse: Warehouse,
    query: str,
    form: str,
    file: Any,
    *,
    marks: dict[bytes, bytes] | None = None,
) -> None:
    """Write the result to a binary file, and its warnings to stderr. Parquet gets `marks` as metadata."""
    warehouse.warnings = []
    try:
        if form in ("table", "chart"):
            _write_table(warehouse, query, form, file)
        else:
            with warehouse.stream(query) as batches:
                _write_batches(batches, form, _Terminal(file) if file.isatty() else file, marks)
        file.flush()
    finally:  # a warning may explain an error, such as the sum of a text column
        for text in warehouse.warnings:
            note(f"warning: {printable(text)}")


def _write_table(warehouse: Warehouse, query: str, form: str, file: Any) -> None:
    columns, rows = first_rows(warehouse, query, TABLE_ROWS_MAX)
    shown, width = rows[:TABLE_ROWS_MAX], shutil.get_terminal_size().columns
    cell_max = CELL_MAX if file.isatty() and len(columns) > 2 else None
    lines = (
        table_lines(columns, shown, cell_max)
        if form == "table"
        else chart_lines(columns, shown, width)
    )
    file.write("".join(f"{line}\n" for line in lines).encode())
    file.flush()
    if len(rows) > TABLE_ROWS_MAX:
        note(f"these are the first {TABLE_ROWS_MAX:,} rows; for all, use --format csv or json")


class _Terminal:
    """Shows control characters as codes. Each write has whole rows."""

    closed = False

    def __init__(self, file: Any) -> None:
        self._file = file

    def write(self, content: bytes) -> None:
        self._file.write(printable(bytes(content), keep="\n\t").encode())


def _write_batches(batches: Any, form: str, file: Any, marks: dict[bytes, bytes] | None) -> None:
    import pyarrow as pa
    import pyarrow.csv
    import pyarrow.parquet

    if form == "json":
        _write_json(batches, file)
        return
    kind = pyarrow.parquet.ParquetWriter if form == "parquet" else pyarrow.csv.CSVWriter
    guard, schema = _Guard(), batches.schema.with_metadata(marks) if marks else batches.schema
    column = guard.column if form == "csv" else _for_csv
    try:
        if form != "parquet":
            names = column(pa.array(schema.names)).to_pylist()
            types = (column(pa.nulls(0, x)).type for x in schema.types)
            schema = pa.schema(list(zip(names, types, strict=True)))
        with kind(file, schema) as writer:
            for batch in batches:
                writer.write_batch(
                    batch
                    if form == "parquet"
                    else pa.record_batch([*map(column, batch.columns)], schema)
                )
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        raise CommandError(Exit.USAGE, f"this result cannot be {form}: {error}") from None
    if guard.count:
        note(
            f"cells that a spreadsheet would run as formulas now begin with ': {guard.count:,}; --raw turns that off"
        )


def _write_json(batches: Any, file: Any) -> None:
    import pyarrow as pa
    import pyarrow.compute as pc

    names, lost = list(batches.schema.names), 0
    for at, given in enumerate(batches.schema.names):
        if given in names[at + 1 :]:
            while names.count(names[at]) > 1:
                names[at] += f"_{at + 1}"
            note(printable(f'warning: two columns are named "{given}"; one is now "{names[at]}"'))
    encoder = msgspec.json.Encoder(enc_hook=str)
    for batch in batches:
        floats = (x.cast(pa.float64()) for x in batch.columns if pa.types.is_floating(x.type))
        lost += sum(pc.is_finite(x).false_count for x in floats)
        rows = zip(*map(values_of, batch.columns), strict=True)
        file.write(encoder.encode_lines([dict(zip(names, x, strict=True)) for x in rows]))
    if lost:
        note(f"warning: JSON has no NaN and no infinity; values that are written as null: {lost:,}")


def _for_csv(cells: Any) -> Any:
    """Return a column that Arrow's CSV writer accepts. What Arrow cannot spell appears as in JSON."""
    import pyarrow as pa

    if pa.types.is_dictionary(cells.type) and pa.types.is_primitive(cells.type.value_type):
        cells = cells.dictionary_decode()
    is_plain = pa.types.is_primitive(cells.type) or pa.types.is_decimal(cells.type)
    if is_plain and not pa.types.is_interval(cells.type):
        return cells
    try:
        return cells.cast(pa.string())
    except pa.ArrowInvalid:  # bytes that are not UTF-8
        return pa.array(
            [x and x.decode(errors="backslashreplace") for x in cells.to_pylist()], pa.string()
        )
    except pa.ArrowNotImplementedError:
        values = msgspec.to_builtins(values_of(cells), enc_hook=str)
    texts = [x if x is None or isinstance(x, str) else msgspec.json.encode(x) for x in values]
    return pa.array(texts, pa.string())


class _Guard:
    """Puts an apostrophe before text that a spreadsheet would run as a formula, as OWASP advises."""

    def __init__(self) -> None:
        self.count = 0

    def column(self, cells: Any) -> Any:
        import pyarrow as pa
        import pyarrow.compute as pc

        if pa.types.is_dictionary(cells.type) and pa.types.is_primitive(cells.type.value_type):
            cells = cells.cast(pa.string())
        if (cells := _for_csv(cells)).type != pa.string():
            return cells
        is_formula = pc.and_not(
            *(pc.match_substring_regex(cells, x) for x in (_FORMULA, _HARMLESS))
        )
        self.count += is_formula.true_count
        return pc.if_else(is_formula, pc.binary_join_element_wise("'", cells, ""), cells)
