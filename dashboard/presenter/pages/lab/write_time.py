"""The laboratory's panel about a write's time: the four parts, and the bottleneck.

The parts of a write's latency are queue, fsync, network and CPU.
Beside the chart, each part has a bar and a line that explains it. A narrow page has one bar for all of them, in a low
panel of the full width.
"""

from itertools import accumulate
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import UNKNOWN
from cluster.emulator.status.write_time import WriteTime, milliseconds
from dashboard.presenter.chrome.terms import WRITE_PARTS
from dashboard.presenter.parts.bars import meter
from dashboard.presenter.text import Row, Span, box, fit, width_of
from dashboard.presenter.view import Measured, Size

LOW_ROWS: Final = 3
TALL_MIN: Final = Size(43, 6)
"""The longest bottleneck fits into the edge, and each part has a row."""
_STYLES: Final = (("░", "dim"), ("█", "bar"), ("═", "mark"), ("▓", "warn"))
"""The sign and the style of each part. The signs tell them apart without colours."""
_LEGEND_CELLS: Final = 54
"""The room for the four values. It is fixed, so that the bar keeps its length."""
_BAR_CELLS_MIN: Final = 8


def is_traced(frame: ClusterFrame) -> bool:
    """Tell whether the parts can be known: only raftdeck's own nodes trace their writes."""
    return not frame.kind.lacks("clients")


def time_rows(frame: ClusterFrame, width: int, measured: Measured | None = None) -> tuple[Row, ...]:
    """Return the panel in its low, full-width form; no rows if the nodes do not trace their writes."""
    return time_panel(frame, Size(width, LOW_ROWS), measured) if is_traced(frame) else ()


def time_panel(
    frame: ClusterFrame, size: Size, measured: Measured | None = None
) -> tuple[Row, ...]:
    """Return the panel in exactly `size`. A lesson's `measured` metrics replace the present ones."""
    from_lesson = measured.write_time if measured else None
    if (time := from_lesson or frame.write_time) is None:
        return box([("A write's time", "title")], [((f" {UNKNOWN} {_why(frame)}", "dim"),)], *size)
    title: list[Span] = [
        ("A write's ", "title"),
        (f"{milliseconds(time.latency_ms)} ms", "strong"),
        (f" at the {'client' if time.at_client else 'leader'}", "dim"),
    ]
    inner = Size(size.inner_width, size.inner_height)
    rows = (
        _each_part(time, inner)
        if size.height >= TALL_MIN.height
        else [_all_parts(time, inner.width)]
    )
    if frame.emulation and not from_lesson:  # another row already names the hardware's limit
        return box(title, rows, *size)
    # Replace the bottom border with one that names the bottleneck.
    *upper, _ = box(title, rows, *size)
    border_text = [("╰", "frame"), (" bottleneck: ", "dim"), (f"{time.verdict} ", "strong")]
    border_rest = ("─" * (size.width - width_of(border_text) - 1), "frame")
    return (*upper, (*fit([*border_text, border_rest], size.width - 1), ("╯", "frame")))


def _why(frame: ClusterFrame) -> str:
    """Say why a write's time is not known."""
    # Only writes of keys are traced, so a load of keys will soon give a result, and a load of records never.
    if frame.knobs and frame.knobs.load and not frame.knobs.writes_records:
        return "measuring …"
    has_writes = any(
        node_frame.rates and node_frame.rates.writes_per_s for node_frame in frame.nodes
    )
    return "measured for writes of keys" if has_writes else "no writes"


def _each_part(time: WriteTime, room: Size) -> list[Row]:
    """Return a row for each part of a write's time: "fsync  1.2 ms ━━━───  40 %"."""
    rows: list[Row] = []
    total_ms = sum(time.parts.values()) or 1  # avoids a division by zero
    for (name, ms), meaning in zip(time.parts.items(), WRITE_PARTS.values(), strict=True):
        rows.append(
            (
                (f" {name:<7}", "text"),
                (f"{milliseconds(ms):>5} ms ", "strong"),
                # The name, the time and the percentage take 24 cells with a margin.
                *meter(ms / total_ms, room.width - 24, "bar"),
                (f"{100 * ms / total_ms:4.0f} %", "text"),
            )
        )
        if room.height >= 2 * len(WRITE_PARTS):
            rows.append(((f"   {meaning}", "dim"),))
    return rows


def _all_parts(time: WriteTime, width: int) -> Row:
    """Return one row for a write's time: a legend of its parts, and a stacked bar if there is room."""
    bar_width = width - _LEGEND_CELLS - 1
    has_bar = bar_width >= _BAR_CELLS_MIN
    legend: list[Span] = []
    for (name, ms), (sign, style) in zip(time.parts.items(), _STYLES, strict=True):
        legend += [(f" {sign} " if has_bar else " ", style), (f"{name} ", "text")]
        legend.append((milliseconds(ms), "strong"))
    if not has_bar:
        return tuple(legend)
    # Round the boundaries between the parts, not their lengths, so that the lengths add up to the whole bar.
    running_ms = [0, *accumulate(time.parts.values())]
    boundaries = [round(bar_width * done / (running_ms[-1] or 1)) for done in running_ms]
    segments = zip(_STYLES, boundaries, boundaries[1:], strict=False)
    bar = ((sign * (end - start), style) for (sign, style), start, end in segments)
    return (*fit([*legend, (" ms", "dim")], _LEGEND_CELLS), *bar)
