"""The operations of a test's clients over the last minute, with their errors in a row below."""

from cluster.emulator.status.figures import short_number
from cluster.emulator.status.traffic import ClientFigures
from dashboard.presenter.pages.cluster.writes_chart import close_ceiling
from dashboard.presenter.parts.bars import column, merged
from dashboard.presenter.parts.throughput import NAME_CELLS, WINDOW_MS, note_gaps, time_axis
from dashboard.presenter.text import Row, Span, box, fit, rule, scaled
from dashboard.presenter.view import Picture, Size


def operations_rows(picture: Picture, clients: ClientFigures, size: Size) -> tuple[Row, ...]:
    """Chart the answered operations per second, with a row of errors below, in exactly `size`.

    With a height of one row, only the title with the present values is shown.
    """
    title = _title(clients, is_current=not picture.problem)
    if size.height == 1:
        return (fit(rule(title, size.width), size.width),)
    cells = size.width - NAME_CELLS - 3  # less the scale, two borders and a margin
    bar_height = size.inner_height - 1  # the last row has the errors
    step_ms = WINDOW_MS // cells
    samples = picture.history.series(picture.now_ms, step_ms, cells)
    history = [sample.clients and sample.clients.all for sample in samples]
    answered = [figures.answered_per_s if figures else None for figures in history]
    errors = [figures.errors_per_s if figures else 0 for figures in history]
    scale_max = close_ceiling(max(filter(None, answered), default=0))
    scale_labels = {1: "0", bar_height: scaled(scale_max, NAME_CELLS - 1)}
    rows: list[Row] = []
    for line in range(bar_height, 0, -1):
        signs = [
            (column(rate, scale_max, bar_height, line), "bar" if rate else "dim")
            for rate in answered
        ]
        if line == 1:
            note_gaps(signs, samples, picture)
        rows.append(((f"{scale_labels.get(line, ''):>{NAME_CELLS - 1}} ", "dim"), *merged(signs)))
    errors_max = max(errors)
    error_bars = "".join(column(value, errors_max, 1, 1) if value else " " for value in errors)
    rows.append((("err ".rjust(NAME_CELLS), "dim"), (error_bars, "cut")))
    *upper, bottom_border = box(
        title, rows, *size, f"err: 0 to {scaled(errors_max, width=5)}/s" if errors_max else ""
    )
    return (*upper, time_axis(bottom_border, step_ms))


def _title(clients: ClientFigures, *, is_current: bool) -> list[Span]:
    """Return the chart's title: "Operations/s 1,200  median 3.1 ms  workload register". It omits outdated metrics."""
    now = clients.all
    title = [("Operations/s ", "title")]
    if is_current:
        title.append((scaled(now.answered_per_s, width=7), "strong"))
    if is_current and now.p50_ms is not None:
        title += [("  median ", "dim"), (f"{short_number(now.p50_ms)} ms", "strong")]
    return [*title, (f"  workload {clients.workload}", "dim")]
