"""Writes the result of `raftdeck sql` in each format. It imports Arrow only when it runs."""

import shutil
from collections.abc import Callable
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
"""Text that a spreadsheet would run."""
_HARMLESS: Final = r"^(?:[+-][\d.,]+(?:[eE][+-]?\d+)?|-)$"
"""A signed number, or a lone minus sign."""


def write_result(
    warehouse: Warehouse,
    query: str,
    form: str,
    file: Any,
    *,
    marks: dict[bytes, bytes] | None = None,
) -> None:
    """Run a query, and write its result to a binary file in the format `form`. Warnings go to stderr.

    `marks` become the metadata of a Parquet file.
    """
    warehouse.warnings = []
    try:
        if form in ("table", "chart"):
            _write_table(warehouse, query, form, file)
        else:
            with warehouse.stream(query) as batches:
                output = _Terminal(file) if file.isatty() else file
                _write_batches(batches, form, output, marks)
        file.flush()
    finally:  # a warning may explain an error, such as the sum of a text column
        for text in warehouse.warnings:
            note(f"warning: {printable(text)}")


def _write_table(warehouse: Warehouse, query: str, form: str, file: Any) -> None:
    """Run a query, and write its first `TABLE_ROWS_MAX` rows as a text table or a chart.

    On a terminal, a table of more than two columns has its long cells cut to `CELL_MAX`.
    """
    # This returns one extra row if the result has more.
    columns, rows = first_rows(warehouse, query, TABLE_ROWS_MAX)
    shown = rows[:TABLE_ROWS_MAX]
    if form == "table":
        cuts_long_cells = file.isatty() and len(columns) > 2
        lines = table_lines(columns, shown, CELL_MAX if cuts_long_cells else None)
    else:
        lines = chart_lines(columns, shown, shutil.get_terminal_size().columns)
    file.write("".join(f"{line}\n" for line in lines).encode())
    file.flush()
    if len(rows) > TABLE_ROWS_MAX:
        note(f"these are the first {TABLE_ROWS_MAX:,} rows; for all, use --format csv or json")


class _Terminal:
    """Wraps a terminal's binary file, and escapes the control characters in what is written."""

    closed = False

    def __init__(self, file: Any) -> None:
        self._file = file

    def write(self, content: bytes) -> None:
        """Write `content` with its control characters escaped. It must not end within a UTF-8 character."""
        self._file.write(printable(bytes(content), keep="\n\t").encode())


def _write_batches(batches: Any, form: str, file: Any, marks: dict[bytes, bytes] | None) -> None:
    """Write a stream of Arrow batches as JSON lines, Parquet or CSV."""
    import pyarrow as pa

    if form == "json":
        _write_json(batches, file)
        return
    try:
        if form == "parquet":
            _write_parquet(batches, file, marks)
        elif form == "csv":
            _write_escaped_csv(batches, file)
        else:  # RAW_CSV: formulas are not escaped
            _write_csv(batches, file, _for_csv)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        raise CommandError(Exit.USAGE, f"this result cannot be {form}: {error}") from None


def _write_parquet(batches: Any, file: Any, marks: dict[bytes, bytes] | None) -> None:
    """Write batches as one Parquet file, with `marks` as its metadata."""
    import pyarrow.parquet

    schema = batches.schema.with_metadata(marks) if marks else batches.schema
    with pyarrow.parquet.ParquetWriter(file, schema) as writer:
        for batch in batches:
            writer.write_batch(batch)


def _write_escaped_csv(batches: Any, file: Any) -> None:
    """Write batches as CSV that is safe to open in a spreadsheet, and say how many cells were escaped."""
    escaper = _FormulaEscaper()
    _write_csv(batches, file, escaper.escape)
    if escaper.count:
        note(
            f"cells that a spreadsheet would run as formulas now begin with ': {escaper.count:,}; --raw turns that off"
        )


def _write_csv(batches: Any, file: Any, convert: Callable[[Any], Any]) -> None:
    """Write batches as CSV. `convert` prepares each Arrow column, and also the header."""
    import pyarrow as pa
    import pyarrow.csv

    names = convert(pa.array(batches.schema.names)).to_pylist()
    # The writer needs the types first. Converting an empty column shows what each type becomes.
    types = [convert(pa.nulls(0, column_type)).type for column_type in batches.schema.types]
    schema = pa.schema(list(zip(names, types, strict=True)))
    with pyarrow.csv.CSVWriter(file, schema) as writer:
        for batch in batches:
            columns = [convert(column) for column in batch.columns]
            writer.write_batch(pa.record_batch(columns, schema))


def _write_json(batches: Any, file: Any) -> None:
    """Write one JSON object for each row. Warn if NaN or infinity has become null."""
    import pyarrow as pa
    import pyarrow.compute as pc

    names = _unique_names(batches.schema.names)
    encoder = msgspec.json.Encoder(enc_hook=str)
    non_finite = 0
    for batch in batches:
        for column in batch.columns:
            if pa.types.is_floating(column.type):
                non_finite += pc.is_finite(column.cast(pa.float64())).false_count
        rows = zip(*map(values_of, batch.columns), strict=True)
        file.write(encoder.encode_lines([dict(zip(names, row, strict=True)) for row in rows]))
    if non_finite:
        note(
            f"warning: JSON has no NaN and no infinity; values that are written as null: {non_finite:,}"
        )


def _unique_names(column_names: list[str]) -> list[str]:
    """Return distinct JSON keys for columns. Of equal names, all but the last get their position as a suffix."""
    names = list(column_names)
    for index, original in enumerate(column_names):
        if original in names[index + 1 :]:
            # Repeat the suffix if another column already has the new name.
            while names.count(names[index]) > 1:
                names[index] += f"_{index + 1}"
            note(
                printable(
                    f'warning: two columns are named "{original}"; one is now "{names[index]}"'
                )
            )
    return names


def _for_csv(cells: Any) -> Any:
    """Convert an Arrow column to a type that Arrow's CSV writer accepts.

    Numbers, booleans and times keep their type. All else becomes text: lists, structs and the like become JSON.
    """
    import pyarrow as pa

    if pa.types.is_dictionary(cells.type) and pa.types.is_primitive(cells.type.value_type):
        cells = cells.dictionary_decode()
    is_plain = pa.types.is_primitive(cells.type) or pa.types.is_decimal(cells.type)
    if is_plain and not pa.types.is_interval(cells.type):
        return cells
    try:
        return cells.cast(pa.string())
    except pa.ArrowInvalid:  # bytes that are not UTF-8
        decoded = [
            None if value is None else value.decode(errors="backslashreplace")
            for value in cells.to_pylist()
        ]
        return pa.array(decoded, pa.string())
    except pa.ArrowNotImplementedError:  # Arrow cannot cast this type to text
        values = msgspec.to_builtins(values_of(cells), enc_hook=str)
    texts = [
        value if value is None or isinstance(value, str) else msgspec.json.encode(value)
        for value in values
    ]
    return pa.array(texts, pa.string())


class _FormulaEscaper:
    """Puts an apostrophe before text that a spreadsheet would run as a formula, as OWASP advises."""

    def __init__(self) -> None:
        self.count = 0
        """The number of cells that were escaped."""

    def escape(self, cells: Any) -> Any:
        """Convert a column for CSV, and escape its cells that look like formulas."""
        import pyarrow as pa
        import pyarrow.compute as pc

        if pa.types.is_dictionary(cells.type) and pa.types.is_primitive(cells.type.value_type):
            cells = cells.cast(pa.string())
        cells = _for_csv(cells)
        if cells.type != pa.string():
            return cells
        looks_like_formula = pc.match_substring_regex(cells, _FORMULA)
        is_harmless = pc.match_substring_regex(cells, _HARMLESS)
        is_formula = pc.and_not(looks_like_formula, is_harmless)
        self.count += is_formula.true_count
        with_apostrophe = pc.binary_join_element_wise("'", cells, "")  # "" is the separator
        return pc.if_else(is_formula, with_apostrophe, cells)
