"""The laboratory: turn a knob, and see the effect.

knobs   metrics     before and after the last change; a sweep takes this place and the chart's
        chart       one metric over the last minute, with a mark at each change;
                    under a load of records, each node's disk
nodes   changes     only if there is room
time                where the time of a write goes; on a wide page it is beside the chart
state               the policy in force, and the lost writes
help                about the selected knob

A knob is a setting of the running cluster. A `Figure` is one metric, such as writes per second; functions
refer to one by its index in `ALL_FIGURES`. A sweep runs the load at several values of one knob. A load of records
appends to a distributed log instead of writing keys. `printed` gives the metrics that a lesson's caption quotes.
"""

from collections.abc import Sequence
from typing import Final, Literal

from cluster.common.text.plurals import counted
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.reads import reading_load
from cluster.emulator.status.significance import mean_load
from cluster.emulator.status.stretching import stretch_of
from cluster.emulator.status.symbols import FAULTS, event_sign
from cluster.emulator.status.tables import commit_delay_note
from dashboard.presenter.pages.lab import knobs
from dashboard.presenter.pages.lab.disks import disk_rows, shows_disks
from dashboard.presenter.pages.lab.effects import (
    ALL_FIGURES,
    FIGURES,
    SPAN_MS,
    Change,
    as_measured,
    caveat,
    changes_of,
    charted,
    effect_spans,
    listed,
    printed,
    reading,
    verdict,
)
from dashboard.presenter.pages.lab.sweep import sweep_rows
from dashboard.presenter.pages.lab.write_time import (
    LOW_ROWS,
    TALL_MIN,
    is_traced,
    time_panel,
    time_rows,
)
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import column, merged, nice_ceiling, side_by_side, sparkline
from dashboard.presenter.parts.hardware import limit_rows
from dashboard.presenter.parts.nodes import brief_rows, fault_spans
from dashboard.presenter.parts.throughput import WINDOW_MS, time_axis
from dashboard.presenter.text import Row, Span, box, clip, cut, fit, scaled, spread, width_of
from dashboard.presenter.view import Picture, Size, View, nodes_shown

_FIGURES_WIDTH_MIN: Final = 47
_LABEL_CELLS: Final = max(len(figure.label) for figure in FIGURES)
_SCALE_CELLS: Final = 6
_SPARK_SECONDS: Final = range(10, 61)
"""The possible lengths of the small chart beside a metric."""
_ROOMY: Final = 18
"""From this height on, the metrics have column titles."""
_HELP_FROM: Final = 20
"""The row of help gives way to a notice, so that no knob moves below the mouse."""
_TIME_FROM: Final = len(FIGURES) + 4 + LOW_ROWS
_TIME_BESIDE_FROM: Final = Size(116, 19)
"""From this size on, the chart leaves room for the panel of a write's time."""
_LOWER_ROWS: Final = range(5, 11)
"""Possible heights of the nodes and the changes."""
_THREE_CHANGES_ROWS: Final = 8
_SCROLLED_MAX: Final = 6
"""So many knobs may scroll out of sight, to leave room for the nodes and the changes."""


def panel_size(size: Size, frame: ClusterFrame | None = None) -> Size:
    """Return the size of the panel of knobs, in the upper left corner of a page of `size`."""
    is_emulated = frame is not None and frame.emulation is not None
    height = size.height - 1  # the row of the state
    if size.height >= _HELP_FROM:
        height -= 1
    if is_emulated:
        height -= 1  # the row that names the hardware's limit
    if _time_place(frame, size) == "below":
        height -= LOW_ROWS
    if size.width < knobs.WIDTH_MIN + _FIGURES_WIDTH_MIN:
        # A narrow page has the metrics below the knobs, so leave rows for their box.
        return Size(size.width, min(knobs.height_of(frame), max(3, height - len(FIGURES) - 4)))
    spare = height - knobs.height_of(frame)
    if frame is not None and is_emulated:  # hardware knobs take no room from the list of changes
        spare += len(knobs.hardware_controls(frame)) + 2
    # Make room for the boxes of nodes and changes below the panel, if few enough knobs then scroll out of sight.
    if spare + _SCROLLED_MAX >= _LOWER_ROWS[0]:
        spare_without_titles = height - len(knobs.controls(frame)) - 2
        lower_height = max(spare_without_titles, min(spare + _SCROLLED_MAX, _THREE_CHANGES_ROWS))
        height -= min(lower_height, _LOWER_ROWS[-1])
    return Size(knobs.WIDTH_MIN + 4 if size.width >= 110 else knobs.WIDTH_MIN, height)


def figure_at(size: Size, x: int, y: int) -> int | None:
    """Return which row of the metrics table is at a click position, from 0; None if the click is outside the table."""
    first_y = 2 if size.height >= _ROOMY else 1  # below the box's edge and the column titles
    index = y - first_y
    return index if x >= panel_size(size).width and 0 <= index < len(FIGURES) else None


def lab_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the page in exactly `size`."""
    if (frame := picture.frame) is None:
        return brief_rows(picture, view, size)
    panel = panel_size(size, frame)
    changes = as_measured(changes_of(picture.events), view.slide)
    rows = knobs.knob_rows(frame, view, panel)
    right_width = size.width - panel.width
    time_place = _time_place(frame, size)
    measured = printed(picture.events, view.slide)
    time_below = time_rows(frame, size.width, measured) if time_place == "below" else ()
    bottom = [*time_below, *limit_rows(frame, size.width), _state_row(frame, view, size.width)]
    if size.height >= _HELP_FROM:
        bottom.append(((" ", "text"), knobs.explanation(frame, knobs.selected(frame, view))))
    main_height = size.height - len(bottom)
    if not right_width:  # the knobs take the full width, so the metrics go below them
        rows += _effect_rows(
            picture, view, changes, Size(size.width, main_height - len(rows)), size
        )
    else:
        effects = _effect_rows(picture, view, changes, Size(right_width, len(rows)), size)
        rows = side_by_side(rows, _filled(effects, Size(right_width, len(rows))))
        if (lower_height := main_height - len(rows)) > 0:
            nodes = _node_rows(picture, frame, view, Size(panel.width, lower_height))
            rows += side_by_side(
                nodes, _change_rows(picture, changes, Size(right_width, lower_height))
            )
    return _filled([*_filled(rows, Size(size.width, main_height)), *bottom], size)


def _effect_rows(
    picture: Picture, view: View, changes: Sequence[Change], size: Size, page: Size
) -> tuple[Row, ...]:
    """Return the area that shows the knobs' effect: a sweep, or else the metrics above the chart or the disks.

    `size` is the room for this area, and `page` the size of the whole page, which decides the layout.
    """
    frame = picture.frame
    assert frame is not None
    if frame.sweep:
        return sweep_rows(frame.sweep, view, size)
    *metric_rows, caveat_row, bottom_border = _figure_rows(
        picture, view, changes, Size(size.width, page.height)
    )
    has_disks = shows_disks(frame, view)
    if has_disks:  # drop the last metrics, so that each node's disk gets a row
        del metric_rows[max(2, size.height - len(frame.nodes) - 3) :]
    room = Size(size.width, size.height - len(metric_rows) - 1)
    if room.height < 4:  # too low for a chart
        return *metric_rows, caveat_row, bottom_border
    if _time_place(frame, page) == "beside":
        height = room.height - 1
        chart_width = size.width - TALL_MIN.width
        chart = _chart_rows(picture, view, changes, Size(chart_width, height))
        time = time_panel(frame, Size(TALL_MIN.width, height), printed(picture.events, view.slide))
        return *metric_rows, caveat_row, bottom_border, *side_by_side(chart, time)
    top_border, *pane = (
        disk_rows(frame, room, printed(picture.events, view.slide))
        if has_disks
        else _chart_rows(picture, view, changes, room)
    )
    # The two boxes share one border, made from the lower box's top border with its title.
    divider = (("├", "frame"), *cut(top_border, 1, size.width - 1), ("┤", "frame"))
    return *metric_rows, caveat_row, divider, *pane


def _time_place(frame: ClusterFrame | None, size: Size) -> Literal["beside", "below", "nowhere"]:
    """Decide where the panel of a write's time goes. A sweep, the disks and a very low page leave no room for it."""
    if frame is None or frame.sweep or (frame.knobs and frame.knobs.writes_records):
        return "nowhere"
    if not is_traced(frame) or size.height < _TIME_FROM:
        return "nowhere"
    is_large = size.width >= _TIME_BESIDE_FROM.width and size.height >= _TIME_BESIDE_FROM.height
    return "beside" if is_large else "below"


def _filled(rows: Sequence[Row], size: Size) -> tuple[Row, ...]:
    """Cut or pad rows to exactly `size`."""
    return tuple(fit(rows[y] if y < len(rows) else (), size.width) for y in range(size.height))


def _figure_rows(
    picture: Picture, view: View, changes: Sequence[Change], room: Size
) -> tuple[Row, ...]:
    """Return the box of metrics: each one's present value, and a sparkline if there is room.

    While the last change of knobs is ongoing (no fault or sweep has ended it), a row also has the value before the
    change, and the factor between the two.
    """
    history = picture.history
    now_ms = picture.now_ms
    change = changes[-1] if changes and changes[-1].end_ms is None else None
    before = change.before(history) if change else None
    after = change.after(history, now_ms) if change else None
    compared = change.compared(history, now_ms) if change else None
    # Until the metrics have settled, show provisional values from the frames since the last change.
    now = after or reading(history, now_ms, changes[-1].last_ms - 1 if changes else 0)
    seconds = min(_SPARK_SECONDS[-1], room.width - _FIGURES_WIDTH_MIN - 4)
    past = history.series(now_ms, 1_000, seconds) if seconds in _SPARK_SECONDS else []
    note = "measuring …" if change and not after else ""
    when = "after" if change and change.measured else "now"
    before_title = "before" if change else ""
    titles = f" {note:<{_LABEL_CELLS}}{before_title:>7}{when:>11}{'':9}"
    rows: list[Row] = []
    if room.height >= _ROOMY:
        titles = f"{titles}last {seconds} s" if past else titles.rstrip()
        rows.append(((titles, "dim"),))
    for index in listed(picture.frame, changes):
        figure = ALL_FIGURES[index]
        is_charted = index == charted(view.lab.figure, changes)
        old = f"{figure.show(before[index]).removesuffix(figure.unit)} →" if before else ""
        factor = ""
        style = "dim"
        if change and compared and change.explains(figure):
            factor, style = verdict(figure, compared.differences[index], compared.machine)
        if len(factor) > 6:  # wider than its column
            factor = factor.replace(" ", "")
        values = [figure.of(sample) for sample in past]
        highest = max(filter(None, values), default=0)
        line = sparkline(values, highest * 8 / 7, len(past))  # 7/8 high: a gap to the row above
        rows.append(
            (
                (f" {figure.label:<{_LABEL_CELLS}}", "title" if is_charted else "text"),
                (f"{old:>9}", "text"),
                (f"{figure.show(now[index]):>9}", "stale" if change and not after else "strong"),
                (f" {factor:<6}", style),
                (f"  {line}" if past else "", "bar" if is_charted else "calm"),
            )
        )
    if change and compared:
        pairs = zip(ALL_FIGURES, compared.differences, strict=True)
        effects = [difference for figure, difference in pairs if change.explains(figure)]
        warning = caveat(effects, compared.machine)
    else:
        recent = history.between(now_ms - SPAN_MS, now_ms)
        warning = caveat((), mean_load(sample.figures.machine for sample in recent))
    rows.append(((" ", "text"), warning))
    title = _titled(change, room.width - 5) if change else [("Metrics", "title")]
    return box(title, rows, room.width, len(rows) + 2)


def _titled(change: Change, width: int) -> list[Span]:
    """Return a change as a title, such as "◆2 writers: 1 → 64", shortened to `width`."""
    mark = f"◆{change.number} "
    text = str(change)
    new_values = [f"{label} {new}" for label, (_, new) in change.turns.items()]
    # While the text is too long, drop the old values first, and then one knob after another, the oldest first.
    for omitted in range(len(new_values)):
        if len(mark + text) > width:
            ellipsis = ["…"] if omitted else []
            text = ", ".join(ellipsis + new_values[omitted:])
    return [(mark, "mark"), (clip(text, width - len(mark)), "strong")]


def _chart_rows(
    picture: Picture, view: View, changes: Sequence[Change], size: Size
) -> tuple[Row, ...]:
    """Return the chart of one metric over the last minute, with a row of marks for changes (◆1) and faults above it."""
    figure = ALL_FIGURES[charted(view.lab.figure, changes)]
    columns = size.width - _SCALE_CELLS - 4
    height = size.inner_height - 1
    step_ms = WINDOW_MS // columns
    values = [
        figure.of(sample) for sample in picture.history.series(picture.now_ms, step_ms, columns)
    ]

    def cell_of(unix_ms: int) -> int:
        """Return the chart's column for a time; negative if it is too old."""
        return columns - 1 - (picture.now_ms // step_ms - unix_ms // step_ms)

    # Scale to the values just before and after the last change. An older, higher bar is cut off with an arrow.
    recent = values[max(0, cell_of(changes[-1].steady_ms)) :] if changes else values
    highest = max(filter(None, recent if any(recent) else values), default=1)
    # `nice_ceiling` returns at least 10, so work in thousandths to allow a maximum below that.
    scale_max = nice_ceiling(1_000 * highest) / 1_000
    change_at = {cell_of(change.first_ms): change.number for change in changes}
    marks: list[Span] = [(" ", "text")] * (columns + 1)
    for event in picture.events:
        if event.kind in FAULTS and cell_of(event.unix_ms) >= 0:
            marks[cell_of(event.unix_ms)] = event_sign(event.kind)
    for cell, number in change_at.items():
        if cell >= 0:
            marks[cell : cell + len(f"◆{number}")] = [(sign, "mark") for sign in f"◆{number}"]
    rows: list[Row] = [((" " * (_SCALE_CELLS + 1), "text"), *merged(marks[: columns + 1]))]
    scale_labels = {
        1: "0",
        height: scaled(scale_max, _SCALE_CELLS - 1).replace(".0", "")
        if scale_max >= 1
        else f"{scale_max:g}",
    }
    last_change_x = max(change_at, default=-1)
    for line in range(height, 0, -1):
        spans: list[Span] = []
        for x, value in enumerate(values):
            is_off_scale = line == height and (value or 0) > scale_max
            sign = "↑" if is_off_scale else column(value, scale_max, height, line)
            if sign == " " and x in change_at:
                spans.append(("┊", "dim"))
            else:
                spans.append((sign, "bar" if x > last_change_x else "calm"))
        rows.append(((f"{scale_labels.get(line, ''):>{_SCALE_CELLS}} ", "dim"), *merged(spans)))
    title = [(figure.label, "title"), (figure.unit and f" in{figure.unit}", "dim")]
    upper, *body, lower = box(title, rows, *size)
    return (upper, *body, time_axis(lower, step_ms))


def _node_rows(picture: Picture, frame: ClusterFrame, view: View, size: Size) -> tuple[Row, ...]:
    """Return the box that lists each node with its role and its fsyncs per second."""
    contexts = cells.node_contexts(picture, frame, view)
    rows = list[Row]()
    for node_frame in nodes_shown(frame, view, size.inner_height):
        left = [
            (f" {frame.names(node_frame.node):<4}", "text"),
            cells.noted_role(contexts[node_frame.node]),
        ]
        rows.append(
            spread(left, [cells.fsyncs(contexts[node_frame.node]), (" ", "text")], size.inner_width)
        )
    more = f" {len(rows)} of {len(contexts)}" if len(rows) < len(contexts) else ""
    return box([("Nodes", "title"), (more, "dim")], rows, *size, "fsyncs/s")


def _change_rows(picture: Picture, changes: Sequence[Change], size: Size) -> tuple[Row, ...]:
    """Return the box of the latest changes. Each takes two rows: the knobs, and their effect."""
    rows: list[Row] = []
    for change in changes[-((size.inner_height) // 2) :]:
        rows.append(((" ", "text"), *_titled(change, size.width - 4)))
        rows.append((("  ", "text"), *effect_spans(change, picture.history, picture.now_ms)))
    empty: Row = ((" Each change of a knob appears here, with its effect.", "dim"),)
    return box([("Changes", "title")], rows or [empty], *size, "before → after")


def _state_row(frame: ClusterFrame, view: View, width: int) -> Row:
    """Return the status row: the sync policy, warnings and active faults on the left, and the load's writes on the right."""
    right = _load_spans(frame, view)
    left: list[Span] = []
    if frame.knobs is None:
        left = [(" this cluster reports no knobs", "dim")]
    elif not KNOBS["sync"].refusal(frame.kind):
        left = [(" in force: ", "dim"), (frame.knobs.policy + commit_delay_note(frame), "strong")]
    # Warn if the load runs fewer writers than were requested. With Poisson arrivals, that knob has no effect.
    if (
        frame.knobs
        and frame.load
        and not frame.knobs.is_poisson
        and 0 < frame.load.writers < frame.knobs.writers
    ):
        left.append((f"  {frame.load.writers:,} of {frame.knobs.writers:,} writers", "warn"))
    if news := _load_news(frame):
        # If both do not fit, the overload and the latencies replace the policy.
        left = news if width_of([*left, *news, *right]) > width else left + news
    # Nodes short of CPU stretch their election timeout. If that overrides a short timeout that the user set, the
    # warning replaces the text so far. Otherwise it is added only if there is room.
    stretch = stretch_of(frame)
    if stretch and stretch.overrules_user:
        left = _stretched(frame)
    left += fault_spans(frame.faults, width - width_of([*left, *right]))
    if (
        stretch
        and not stretch.overrules_user
        and width_of([*left, *_stretched(frame), *right]) <= width
    ):
        left += _stretched(frame)
    return spread(left, right, width)


def summary_spans(picture: Picture) -> list[Span]:
    """Return notes for the first screen: lost writes, `_load_news`, an unusual sync policy, a stretched timeout."""
    frame = picture.frame
    if frame is None or frame.knobs is None:
        return []
    has_policy = not KNOBS["sync"].refusal(frame.kind) and frame.knobs.policy != Knobs().policy
    policy = [(f"  {frame.knobs.policy} ", "dim")] if has_policy else []
    return _lost(frame) + _load_news(frame) + policy + _stretched(frame)


def _load_news(frame: ClusterFrame) -> list[Span]:
    """Return a warning if the load overloads the cluster, and the median latency of the writes from each region."""
    if (load := frame.load) is None:
        return []
    spans = [(f"  {load.overload} ", "warn")] if load.overload else []
    if medians := [
        f"{writes.region} {writes.p50_ms:,.0f}"
        for writes in load.regions
        if writes.p50_ms is not None
    ]:
        spans.append((f"  from {', '.join(medians)} ms ", "text"))
    return spans


def _stretched(frame: ClusterFrame) -> list[Span]:
    """Return a warning if the nodes have lengthened their election timeout."""
    stretch = stretch_of(frame)
    return [(f"  {stretch} ", "warn")] if stretch else []


def _lost(frame: ClusterFrame) -> list[Span]:
    """Return an alarm if acknowledged writes were lost."""
    lost = frame.load.lost if frame.load else 0
    return [(f" {counted(lost, 'acknowledged write')} LOST ", "bad")] if lost else []


def _load_spans(frame: ClusterFrame, view: View) -> list[Span]:
    """Return the load's status: its acknowledged, lost or stale operations, its problem, or the key that starts it."""
    load = frame.load
    is_on = frame.knobs is not None and frame.knobs.load
    lost = _lost(frame)
    if load and load.is_auditing:
        return [(" counting lost writes … ", "warn")]
    if load and load.problem:
        return [*lost, (f" load: {load.problem} ", "warn")]
    if load and not lost and reading_load(frame):
        return [
            (f" {load.stale:,} of {load.reads:,} answers stale ", "warn" if load.stale else "dim")
        ]
    if load and (lost or is_on):
        # An audit counts the lost writes. Claim "0 lost" only after one has run.
        audited = ", 0 lost" if load.audits else ""
        return lost or [(f" {load.acked:,} acknowledged{audited} ", "dim")]
    can_start = frame.knobs and knobs.takes_load(frame) and not (is_on or view.readonly)
    return [(" W ", "key"), (" starts a load ", "strong")] if can_start else []
