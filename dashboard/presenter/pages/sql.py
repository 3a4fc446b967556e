"""The results of queries as text: for the dashboard's SQL page, and for `raftdeck sql`."""

import math
from collections.abc import Sequence
from datetime import datetime
from decimal import Decimal
from typing import Final, NamedTuple

from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.parts.panels import advice, paragraph
from dashboard.presenter.text import Row, box, cells, clip, wrapped
from dashboard.presenter.view import FIRST_QUERY, Scrolled, Size, View

CELL_MAX: Final = 60
_WARNINGS_MAX: Final = 3
_EIGHTHS: Final = " ▏▎▍▌▋▊▉"
_TELEMETRY: Final = "up measured --telemetry --detach", "dash measured"
Rows = Sequence[Sequence[object]]


class Answer(NamedTuple):
    """What a query has returned, or its `problem`."""

    query: str
    columns: Sequence[str] = ()
    rows: Rows = ()
    seconds: float = 0.0
    problem: str = ""
    warnings: Sequence[str] = ()
    logs: str | None = None
    """If the problem is an unknown table: the logs that the cluster has."""


def _is_number(value: object) -> bool:
    """Tell whether a value of a result is a number. A boolean is not."""
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def cell(value: object) -> str:
    """Format a value of a result as one line of text. Numbers and times keep all their digits, and times are UTC."""
    if value is None:
        return UNKNOWN
    if isinstance(value, float):
        return repr(value).removesuffix(".0")
    if isinstance(value, datetime):
        digits = "microseconds" if value.microsecond % 1_000 else "milliseconds"
        return value.replace(tzinfo=None).isoformat(" ", digits)
    return "".join(character if character.isprintable() else " " for character in str(value))


def table_lines(columns: Sequence[str], rows: Rows, cell_max: int | None = CELL_MAX) -> list[str]:
    """Return a result as lines of text, the header first. Values wider than `cell_max` are cut; None cuts nothing.

    A column that contains a number is aligned to the right.
    """
    padded_columns = []
    for index, name in enumerate(columns):
        values = [row[index] for row in rows]
        texts = [clip(cell(value), cell_max) if cell_max else cell(value) for value in values]
        padded_columns.append(
            _equally_wide([cell(name), *texts], right=any(map(_is_number, values)))
        )
    return ["  ".join(line).rstrip() for line in zip(*padded_columns, strict=True)] or [""]


def _equally_wide(texts: Sequence[str], *, right: bool = False) -> list[str]:
    """Pad texts to the same number of cells, of which a character such as 日 takes two."""
    width = max(map(cells, texts))
    pad = str.rjust if right else str.ljust
    return [pad(text, len(text) + width - cells(text)) for text in texts]


def chart_lines(columns: Sequence[str], rows: Rows, width: int) -> list[str]:
    """Return a result as lines of text, with a bar after each row whose last value is a number above 0.

    The largest value fills the rest of `width`.
    """
    has_bars = any(_is_number(row[-1]) for row in rows)
    # With bars, cut long values early to leave room for them.
    lines = table_lines(columns, rows, 30 if has_bars else width)
    values = [float(str(row[-1])) if _is_number(row[-1]) else 0.0 for row in rows]
    values = [value if math.isfinite(value) else 0.0 for value in values]
    padded = _equally_wide(lines)
    room = max(10, width - cells(padded[0]) - 2)
    most = max(values, default=0.0)
    for line, value in enumerate(values, 1):  # line 0 is the header
        if value > 0:
            whole, rest = divmod(round(8 * room * value / most), 8)
            lines[line] = f"{padded[line]}  {'█' * whole}{_EIGHTHS[rest]}".rstrip()
    return lines


def sql_page(view: View, size: Size, answer: Answer | None) -> tuple[Row, ...]:
    """Return the SQL page in exactly `size`: the query, and below it the newest result or why there is none."""
    inner = max(3, size.inner_width)
    rows = [*wrapped([(f" {cell(view.query)}", "key2")], inner - 1, indent=1)]
    summary = ""
    hidden = 0
    rows.append((("─" * inner, "frame"),))
    if view.mode == "replay":
        rows += advice("A recording cannot be queried. A running cluster can:", inner, *_TELEMETRY)
    elif view.mode != "live":
        rows += advice("Queries run only while the view is live; G returns to it.", inner)
    elif answer is None or answer.query != view.query:
        rows += paragraph("running …", inner)
    elif view.query == FIRST_QUERY and answer.logs is not None:
        # The default query failed because the cluster has no telemetry log.
        text = "Each distributed log is a table. This query needs the log of metrics:"
        rows += advice(text, inner, *_TELEMETRY)
        logs = f"The logs of this cluster: {answer.logs or 'none'}"
        rows += [(), *paragraph(cell(logs), inner)]
    elif answer.problem:
        rows += paragraph(cell(answer.problem), inner, "warn")
    else:
        for text in answer.warnings[:_WARNINGS_MAX]:
            rows += paragraph(cell(f"warning: {text}"), inner, "warn")
        if (unshown := len(answer.warnings) - _WARNINGS_MAX) > 0:
            rows += paragraph(f"further warnings: {unshown}; raftdeck sql shows all", inner, "warn")
        # The box's two edges and the table's header take three rows.
        room = max(1, size.height - len(rows) - 3)
        hidden = len(answer.rows) - room
        first = max(0, min(view.scroll, hidden))
        head, *lines = chart_lines(answer.columns, answer.rows, inner - 2)
        rows += [((f" {head}", "dim"),), *map(_with_bar, lines[first : first + room])]
        if not answer.rows:
            rows += advice("No row matches; enter changes the query.", inner)
        noun = "row" if len(answer.rows) == 1 else "rows"
        summary = f"  {len(answer.rows):,} {noun} in {1e3 * answer.seconds:,.0f} ms"
    title = [("SQL", "title"), (summary, "dim")]
    return Scrolled(box(title, rows, *size, "enter: change the query"), hidden)


def _with_bar(line: str) -> Row:
    """Split a line of `chart_lines` into its text and its bar, which get different styles."""
    figures = line.rstrip(f"█{_EIGHTHS}")
    return (f" {figures}", "text"), (line[len(figures) :], "bar")
