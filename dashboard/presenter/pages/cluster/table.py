"""The table of the first screen: each node's role, metrics and last minute in one place.

Every row has the commit index, the batching and MB/s. Other columns are dropped to make room for them. The leader and every node in
trouble stand out in inverse colours, and red is only for faults.

A `NodeContext` is one node at the shown moment. A node's past is the small chart of its throughput at the
right of its row. A part is a set of nodes with one job, in a system of several kinds of servers. Widths are in
terminal cells.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from cluster.emulator.status import columns
from cluster.emulator.status.catch_up import CatchUp, progress_text
from cluster.emulator.status.columns import Column
from cluster.emulator.status.figures import with_awaited
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import has_packets, has_traffic, reports_wal
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import PROCESSES, ending, has_roles
from dashboard.presenter.chrome.terms import SHORT_TITLES
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import meter
from dashboard.presenter.parts.cells import TIMER_WIDTH, NodeContext
from dashboard.presenter.parts.hardware import device_spans
from dashboard.presenter.parts.throughput import WINDOW_MS, ThroughputLanes
from dashboard.presenter.text import Row, Span, duration, fit, highlighted

NAME_CELLS: Final = 5
ROLE_CELLS: Final = 22
"""The longest role with its note: ○ follower catching up."""
_PROGRESS: Final = {columns.COMMIT: 9, columns.BEHIND: 8}
_OF_LOGS: Final = {columns.PER_FSYNC: 10, columns.WAL_RATE: 7}
_OF_DISKS: Final = {
    columns.FSYNCS: 9, columns.FSYNC_MEDIAN: 5, columns.BYTES_PER_FSYNC: 9, columns.DISK_RATE: 7, columns.UNSYNCED: 10,
}  # fmt: skip
"""The width of each column. These take the place of the logs' if the files are watched."""
_OF_CLIENTS: Final = {
    columns.OPERATIONS: 7,
    columns.ERRORS: 9,
    columns.LATENCY: 8,
    columns.WAITING: 8,
}
_OF_PACKETS: Final = {columns.PACKETS_OUT: 8, columns.PACKETS_IN: 7, columns.DROPPED: 10}
_OF_DEVICES: Final = {columns.DISK_USE: 6, columns.NIC_USE: 5}
_SPARE: Final = (
    columns.FSYNC_MEDIAN, columns.FSYNCS, columns.WAITING, columns.BEHIND, columns.UNSYNCED, columns.PACKETS_IN,
    columns.LATENCY, columns.PACKETS_OUT, columns.NIC_USE, columns.DISK_USE, columns.DROPPED, columns.ERRORS,
)  # fmt: skip
"""On a narrow screen, the columns are dropped in this order."""
_ROOMY: Final = {
    columns.PER_FSYNC: 15,
    columns.FSYNCS: 10,
    columns.DISK_USE: 12,
    columns.NIC_USE: 12,
}
"""With room, these get their whole title or a bar."""
_LASTING: Final = frozenset((*_OF_CLIENTS, *_PROGRESS, columns.REPLIES))
"""A node that is down keeps these: its last index, and the metrics of its clients, who go on."""
LEFT_CELLS: Final = 1 + NAME_CELLS + ROLE_CELLS + sum(_PROGRESS.values())
"""Cursor, name, role, commit index and entries behind."""
RATES_CELLS: Final = sum(_OF_LOGS.values())
"""Entries per fsync and MB/s."""
PAST_CELLS_MIN: Final = 10
MARKED_CELLS_MIN: Final = 20
"""A shorter past has no marks of events, because they would hide too much of it."""
PAST_CELLS_MAX: Final = 120
BAR_CELLS_MIN: Final = 5
RETURN_CELLS: Final = 34
"""The longest phase with its share and rate. Its bar follows."""
STEP_MS: Final = 1_000


class _Plan(NamedTuple):
    """The layout of the table: each metric column with its width, and the widths of the timer and the past (0: hidden)."""

    shown: dict[Column, int]
    timer: int
    past: int


def width_min(frame: ClusterFrame) -> int:
    """Return the width below which one of the main metrics would be missing."""
    return LEFT_CELLS + RATES_CELLS + _timer_cells(frame)


def _available_columns(frame: ClusterFrame, group: int) -> dict[Column, int]:
    """Return the columns for which this cluster has data, each with its width."""
    # Traffic is the operations of a test's clients, or packets. With it, columns that would stay empty are left out.
    lacks_traffic = not has_traffic(frame)
    shown = dict(_OF_CLIENTS) if frame.clients else {}
    if lacks_traffic and frame.kind.reports_replies and not has_roles(frame):
        # A program that reports no role shows its replies to clients in the place of the commit index.
        shown[columns.REPLIES] = sum(_PROGRESS.values())
    else:
        is_ordinary_log = lacks_traffic and not frame.has_watched_disks
        if is_ordinary_log or columns.commit_index(frame, group) is not None:
            shown |= _PROGRESS
    shown |= _OF_PACKETS if has_packets(frame) else {}
    if frame.has_watched_disks:
        shown |= _OF_DISKS
    elif lacks_traffic or reports_wal(frame):
        shown |= _OF_LOGS
    if frame.emulation is not None:
        if any(frame.hardware.disks.values()):
            shown[columns.DISK_USE] = _OF_DEVICES[columns.DISK_USE]
        if any(frame.hardware.cards.values()):
            shown[columns.NIC_USE] = _OF_DEVICES[columns.NIC_USE]
    return shown


def _plan(frame: ClusterFrame, group: int, width: int) -> _Plan:
    """Choose the columns that fit into `width`. Each node's chart of the past gets the remaining cells."""
    shown = _available_columns(frame, group)
    timer = _timer_cells(frame)
    # The first cell is the cursor's.
    room = width - 1 - NAME_CELLS - ROLE_CELLS - _part_cells(frame) - timer
    for column in _SPARE:
        if sum(shown.values()) > room:
            shown.pop(column, None)
    widened = {column: _ROOMY.get(column, column_width) for column, column_width in shown.items()}
    shown = widened if sum(widened.values()) <= room else shown
    # Two spaces separate the chart from the metrics.
    past = min(PAST_CELLS_MAX, room - sum(shown.values()) - 2)
    return _Plan(shown, timer, past if past >= PAST_CELLS_MIN else 0)


def has_wide_past(frame: ClusterFrame, group: int, width: int) -> bool:
    """Tell whether each node's past is wide enough to gain from several rows."""
    return _plan(frame, group, width).past >= 2 * MARKED_CELLS_MIN


def _part_cells(frame: ClusterFrame) -> int:
    """Return the width of the columns with each node's part and region; 0 if there are none."""
    return len(_part_and_region(frame, "", "")) if frame.parts or frame.emulation else 0


def _part_and_region(frame: ClusterFrame, part_name: str, region: str) -> str:
    """Pad or cut a node's part and region to their columns. A column that the cluster lacks has no width."""
    # Each column is at least as wide as its title ("part", "region"), and ends with a space.
    part_width = max((max(len(part.name), 4) + 1 for part in frame.parts if part.name), default=0)
    names = map(cells.short_region, frame.hardware.regions)
    region_width = max((max(len(name), 6) + 1 for name in names), default=0)
    return part_name.ljust(part_width)[:part_width] + region.ljust(region_width)[:region_width]


def _timer_cells(frame: ClusterFrame) -> int:
    """Return the width of the column of election timers; 0 unless they run slowly enough to watch."""
    if frame.emulation and not (frame.knobs and frame.knobs.slow):
        # Emulated distances lengthen the timeouts even without --slow, and the disk and NIC columns need the room.
        return 0
    return TIMER_WIDTH + 2 if cells.is_slow(frame) and frame.kind.exposes_timers else 0


def table_rows(nodes: Sequence[NodeContext], width: int, *, height: int = 1) -> tuple[Row, ...]:
    """Return the row of column titles, and `height` rows for each node.

    A node's name and metrics are in its last row. The rows above it only make its chart taller.
    """
    picture = nodes[0].picture
    frame = nodes[0].frame
    view = nodes[0].view
    plan = _plan(frame, view.group, width)
    chart_width = plan.past
    step_ms = min(STEP_MS, WINDOW_MS // max(1, chart_width))
    charts = ThroughputLanes(picture, view.group, chart_width, step_ms)
    titles = _column_titles(frame, plan)
    period = f"last {round(chart_width * step_ms / 1000)} s"
    captions = (
        f"{charts.measure.title}, {charts.scale}, {period}",
        f"{charts.scale}, {period}",
        period,
    )
    caption = next((text for text in captions if len(text) <= chart_width), "")
    rows: list[Row] = [((f"{titles}  {caption}".rstrip(), "dim"),)]
    indent = " " * (len(titles) + 2), "text"
    for context in nodes:
        node = context.node
        # `rows` adds marks of events, which would hide too much of a narrow chart.
        chart = (
            charts.rows(node, height) if chart_width >= MARKED_CELLS_MIN else [charts.bars(node)]
        )
        *upper_lines, lowest_line = chart
        for line in upper_lines:  # the progress of a catch-up replaces the chart
            rows.append((indent,) if context.node_frame.returning else (indent, *line))
        rows.append((*_name_and_role(context), *_metrics_and_chart(context, plan, lowest_line)))
    return tuple(fit(row, width) for row in rows)


def _column_titles(frame: ClusterFrame, plan: _Plan) -> str:
    """Return the titles of the planned columns, each padded to its width."""
    titles = f" {columns.NODE.title} "
    if _part_cells(frame):
        titles += _part_and_region(frame, columns.PART.title, columns.REGION.title)
    titles += columns.ROLE.title.ljust(ROLE_CELLS)
    for column, width in plan.shown.items():
        is_short = len(column.title) >= width and column in SHORT_TITLES
        titles += (SHORT_TITLES[column] if is_short else column.title).rjust(width)
    if plan.timer:
        titles += f"  {columns.TIMER.title:<{TIMER_WIDTH}}"
    return titles


def _metrics_and_chart(context: NodeContext, plan: _Plan, lane: list[Span]) -> list[Span]:
    """Return the rest of a node's row after its role: metrics, election timer, and its chart (`lane`).

    A node that is catching up shows its progress in place of the chart. If the chart is too narrow for that, the
    progress replaces the rates; without a timer between them, it replaces both.
    """
    always_shown = [
        _cell(context, column, width) for column, width in plan.shown.items() if column in _LASTING
    ]
    rate_columns = {column: width for column, width in plan.shown.items() if column not in _LASTING}
    rates_width = sum(rate_columns.values())
    chart_width = plan.past + 2 if plan.past else 0
    chart = [("  ", "text"), *lane] if plan.past else []
    catch_up = _shown_catch_up(context)
    if catch_up is None:
        rates = _rates(context, rate_columns)
    elif plan.past >= RETURN_CELLS:
        rates = _rates(context, rate_columns)
        chart = _catch_up_spans(catch_up, chart_width)
    elif plan.timer:
        rates = _catch_up_spans(catch_up, rates_width)
    else:
        return [*always_shown, *_catch_up_spans(catch_up, rates_width + chart_width)]
    timer = [("  ", "text"), *fit([cells.timer(context)], TIMER_WIDTH)] if plan.timer else []
    return [*always_shown, *fit(rates, rates_width), *timer, *chart]


def _shown_catch_up(context: NodeContext) -> CatchUp | None:
    """Return the catch-up whose progress a node's row shows; None if there is none, or the row shows something else.

    A candidate shows its votes instead. On emulated hardware, a node that is far behind keeps its rates, and has its
    lag in the role column.
    """
    catch_up = context.node_frame.returning
    if (
        not catch_up
        or columns.votes_note(context.reading)
        or (context.lag_text and context.frame.emulation)
    ):
        return None
    # This refines the phase "waiting for a leader", as to "waiting for a commit".
    return with_awaited(context.frame, catch_up)


def _name_and_role(context: NodeContext) -> Row:
    """Return the start of a node's row: the cursor, the name, the part and region, and the role with its note.

    Nodes that need attention get inverse colours: "crown" for the leader, "alarm" for trouble, and "… block" for an
    election, a start or planned work.
    """
    (words, style) = cells.noted_role(context)
    note = cells.note(context)
    if note == "catching up" or (context.node_frame.process.planned and style != "leader"):
        style = "starting block"
    elif note == "cut off":
        style = "alarm"
    elif style == "leader":
        style = "crown"
    elif style in ("candidate", "starting"):
        style += " block"
    elif style not in ("follower", "dim") and context.node not in context.frame.late(
        context.view.group
    ):  # any other state is trouble, unless the node's status is merely late
        style = "alarm"
    has_fault = any(fault.nodes == (context.node,) for fault in context.frame.faults)
    if has_fault and style in ("follower", "crown") and not note:  # such as a slow disk
        words = f"{words} !"
        style = "warn" if style == "follower" else style
    is_chosen = context.node == context.view.selected
    part_width = _part_cells(context.frame)
    part_and_region = (
        _part_and_region(context.frame, cells.part_name(context)[0], cells.region(context)[0])
        if part_width
        else ""
    )
    text = f" {context.name:<{NAME_CELLS - 1}}{part_and_region}{words}"
    row = fit([(text, style)], NAME_CELLS + part_width + ROLE_CELLS, style)
    return (
        ("▸" if is_chosen else " ", "cursor"),
        # Only the plain style of a follower gets the highlight of the selected row.
        *highlighted(row, when=is_chosen and style == "follower"),
    )


def _catch_up_spans(catch_up: CatchUp, room: int) -> list[Span]:
    """Return the progress of a catch-up in words, followed by a bar if there is room."""
    text = f"  {progress_text(catch_up, room - 2)}"
    # The text has `RETURN_CELLS` reserved, so that the bar stays in place. `share` is the fraction that is done.
    bar_width = min(RETURN_CELLS, room - RETURN_CELLS - 3)
    if catch_up.share is None or bar_width < BAR_CELLS_MIN:
        return [(text, "starting")]
    return [
        (text.ljust(RETURN_CELLS + 2), "starting"),
        *meter(catch_up.share, bar_width, "starting"),
    ]


def _rates(context: NodeContext, shown: Mapping[Column, int]) -> list[Span]:
    """Return a node's rate columns. A node that is down or a candidate shows its state in their place."""
    process = context.node_frame.process
    room = sum(shown.values())
    # `PROCESSES` has the states in which a process does not run: frozen, killed, stopped and so on.
    if process.state in PROCESSES and process.planned:
        return [(f"  {process.planned}", "starting")]
    if process.state in PROCESSES:
        state = "frozen" if process.state is ProcessState.FROZEN else "down"
        age = duration(max(0, context.frame.unix_ms - process.since_unix_ms))
        words = f"  {state} for {age}"
        exit_reason = f"  {ending(process)}"
        return [(words, "down"), (exit_reason if len(words + exit_reason) <= room else "", "dim")]
    if votes := columns.votes_note(context.reading, room - 2):
        return [(f"  {votes}", "candidate")]
    spans: list[Span] = []
    for column, width in shown.items():
        is_device = column in _OF_DEVICES
        spans += (
            device_spans(column.of(context.reading), width)
            if is_device
            else [_cell(context, column, width)]
        )
    return spans


def _cell(context: NodeContext, column: Column, width: int) -> Span:
    """Return a node's value in a column, aligned to the right."""
    text, style = cells.CELLS[column](context)
    return text.rjust(width), style
