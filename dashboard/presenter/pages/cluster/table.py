"""The table of the first screen. The leader and every node in trouble stand out in inverse colours."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from typing import Final, NamedTuple

from cluster.view import columns
from cluster.view.columns import Column
from cluster.view.figures import with_awaited
from cluster.view.frames import ClusterFrame, ProcessState
from cluster.view.limits import has_disk_limits
from cluster.view.returns import WayBack, progress_text
from cluster.view.servers import has_packets, has_traffic, reports_wal
from cluster.view.signs import PROCESSES, ending, has_roles
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import median_ceiling, meter
from dashboard.presenter.parts.cells import TIMER_WIDTH, Seen
from dashboard.presenter.parts.hardware import device_spans
from dashboard.presenter.parts.throughput import SCALE_MIN, ThroughputLanes
from dashboard.presenter.text import Row, Span, duration, fit, highlighted, width_of

NAME_CELLS: Final = 5
ROLE_CELLS: Final = 22
"""The longest role with its note: ○ follower catching up."""
_PROGRESS: Final = {columns.COMMIT: 9, columns.BEHIND: 8}
_OF_LOGS: Final = {columns.PER_FSYNC: 15, columns.WAL_RATE: 7}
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
_TRAFFIC_SPARE: Final = (
    columns.FSYNC_MEDIAN, columns.BYTES_PER_FSYNC, columns.PER_FSYNC, columns.FSYNCS, columns.COMMIT, columns.WAITING,
    columns.WAL_RATE, columns.DISK_RATE, columns.BEHIND, columns.UNSYNCED, columns.PACKETS_IN, columns.LATENCY,
    columns.PACKETS_OUT, columns.DROPPED,
)  # fmt: skip
"""Beside the traffic of real servers, the columns give way in this order."""
_SPARE: Final = (columns.FSYNC_MEDIAN, columns.BYTES_PER_FSYNC)
"""They give way to a note, in this order."""
_OF_DEVICES: Final = (columns.DISK_USE, columns.CARD_USE)
_DEVICE_CELLS: Final = range(10, 24)
"""The possible widths of an emulated device's bar with its number."""
_DEVICE_SPARE: Final = (
    *_SPARE,
    columns.FSYNCS,
    columns.PER_FSYNC,
    columns.UNSYNCED,
    *_TRAFFIC_SPARE,
)
BARE_ROLE_CELLS: Final = 15
"""The figures of watched files fit into 80 cells only beside a role without a note."""
LEFT_CELLS: Final = 1 + NAME_CELLS + ROLE_CELLS + sum(_PROGRESS.values())
"""Cursor, name, role, commit index and entries behind."""
RATES_CELLS: Final = sum(_OF_LOGS.values())
"""Entries per fsync and MB/s, without their bars."""
PAST_CELLS_MIN: Final = 10
MARKED_CELLS_MIN: Final = 20
"""A shorter past has no marks of events, because there is no room to explain them."""
PAST_CELLS_MAX: Final = 60
BAR_CELLS_MIN: Final = 5
RETURN_CELLS: Final = 34
"""The longest phase with its share and rate. Its bar follows."""
STEP_MS: Final = 1_000
SCALE_STEPS: Final = 10
"""A bar's scale covers the values of so many seconds, so that it seldom changes."""
LAG_FULL_MS: Final = 10_000
"""The lag that fills its bar."""


class _Bars(NamedTuple):
    """The width of each bar with the space before it, and the values that fill them."""

    cells: int
    per_fsync: float
    bytes_per_s: float

    def draw(self, share: float, style: str) -> list[Span]:
        return [(" ", "text"), *meter(share, self.cells - 1, style)] if self.cells else []


def width_min(frame: ClusterFrame) -> int:
    """Return the width below which a column would be missing."""
    if has_traffic(frame):
        return LEFT_CELLS + _part_cells(frame) + PAST_CELLS_MIN
    if frame.has_watched_disks:
        return LEFT_CELLS - ROLE_CELLS + BARE_ROLE_CELLS + sum(_OF_DISKS.values())
    return LEFT_CELLS + RATES_CELLS + _has_timers(frame) * (TIMER_WIDTH + 2)


def _plan(nodes: Sequence[Seen], width: int) -> tuple[int, dict[Column, int]]:
    """Return the width of the role, and the columns of rates with their widths."""
    frame = nodes[0].frame
    if not frame.has_watched_disks:
        return ROLE_CELLS, _OF_LOGS
    rates, room = dict(_OF_DISKS), width - LEFT_CELLS - _part_cells(frame)
    if sum(rates.values()) <= room:
        return ROLE_CELLS, rates
    role_cells = ROLE_CELLS if any(map(cells.note, nodes)) else BARE_ROLE_CELLS
    for column in _SPARE:
        if sum(rates.values()) > room + ROLE_CELLS - role_cells:
            del rates[column]
    return role_cells, rates


def _part_cells(frame: ClusterFrame) -> int:
    """Return the width of the columns with each node's part and region; 0 if there are none."""
    return len(_place(frame, "", "")) if frame.parts or frame.emulation else 0


def _place(frame: ClusterFrame, part: str, region: str) -> str:
    """Return a part and a region in their columns, as far as the cluster has these."""
    parts = max((max(len(x.name), 4) + 1 for x in frame.parts if x.name), default=0)
    names = map(cells.short_region, frame.hardware.regions)
    regions = max((max(len(x), 6) + 1 for x in names), default=0)
    return part.ljust(parts)[:parts] + region.ljust(regions)[:regions]


def _with_devices(frame: ClusterFrame, shown: Mapping[Column, int], room: int) -> dict[Column, int]:
    """Add the bars of emulated devices. Other columns give way to them."""
    hardware, kept = frame.hardware, dict(shown)
    devices = [*compress(_OF_DEVICES, (has_disk_limits(hardware), any(hardware.cards.values())))]
    for column in _DEVICE_SPARE:
        if sum(kept.values()) + len(devices) * _DEVICE_CELLS[0] > room:
            kept.pop(column, None)
    each = (room - sum(kept.values())) // max(1, len(devices))
    return kept | dict.fromkeys(devices, max(_DEVICE_CELLS[0], min(each, _DEVICE_CELLS[-1])))


def _title(column: Column, width: int) -> str:
    whole = f"emulated {column.title}"
    return whole if column in _OF_DEVICES and len(whole) + 2 <= width else column.title


def _has_timers(frame: ClusterFrame) -> bool:
    if frame.emulation and not (frame.knobs and frame.knobs.slow):
        return False  # distances make timers long, and the devices need the room
    return cells.is_slow(frame) and frame.kind.exposes_timers


def table_rows(nodes: Sequence[Seen], width: int, *, with_past: bool) -> tuple[Row, ...]:
    """Return the titles and a row per node. A slow cluster shows election timers before it shows the past."""
    picture, frame, view = nodes[0].picture, nodes[0].frame, nodes[0].view
    if has_traffic(frame):
        return _traffic_rows(nodes, width, with_past=with_past)
    role_cells, rates = _plan(nodes, width)
    has_timers = _has_timers(frame)
    room = width - LEFT_CELLS + ROLE_CELLS - role_cells - _part_cells(frame) - sum(rates.values())
    room -= 1 + has_timers * (TIMER_WIDTH + 2)
    if frame.emulation is not None:
        room += sum(rates.values())
        rates = _with_devices(frame, rates, room)
        room -= sum(rates.values())
    has_bars = not frame.has_watched_disks and columns.DISK_USE not in rates
    past = 0
    if with_past and room > PAST_CELLS_MIN:
        past = min(PAST_CELLS_MAX, room // 2 if room > 6 * BAR_CELLS_MIN else room - 1)
    bars = _bars(nodes, (room - past - bool(past)) // 3 if has_bars else 0)
    lanes = ThroughputLanes(picture, view.group, past, STEP_MS)
    gap = " " * bars.cells
    part = _place(frame, columns.PART.title, columns.REGION.title) if _part_cells(frame) else ""
    titles = f" {columns.NODE.title} {part}"
    titles += columns.ROLE.title.ljust(role_cells)
    titles += "".join(x.title.rjust(wide) for x, wide in _progress_columns(frame).items()) + gap
    for column, wide in rates.items():
        # A wide screen's tile also counts all files, so the title takes room from the bar before it.
        title = (
            column.lines.replace("\n", " ")
            if gap and column is columns.WAL_RATE
            else _title(column, wide)
        )
        titles = (titles + " " * wide)[: -len(title)] + title + (gap if column in _OF_LOGS else "")
    titles += f"  {columns.TIMER.title:<{TIMER_WIDTH}}" * has_timers + f"  last {past} s" * bool(
        past
    )
    rows = [fit([(titles, "dim")], width)]
    for seen in nodes:
        spans = [*_identity(seen, role_cells), *_progress(seen, bars)]
        way = (
            None
            if columns.votes_note(seen.reading) or (seen.lag_text and frame.emulation)
            else seen.part.returning
        )
        way = way and with_awaited(frame, way)
        if way and not has_timers:
            rows.append(fit([*spans, *_way_back(way, width - width_of(spans))], width))
            continue
        wide = sum(rates.values()) + 2 * bars.cells
        spans += fit(_way_back(way, wide) if way else _rates(seen, rates, bars), wide)
        if has_timers:
            spans += [("  ", "text"), *fit([cells.timer(seen)], TIMER_WIDTH)]
        if past:
            node = seen.part.node
            lane = lanes.rows(node, 1)[0] if past >= MARKED_CELLS_MIN else lanes.bars(node)
            spans += [("  ", "text"), *lane]
        rows.append(fit(spans, width))
    return tuple(rows)


def _traffic_columns(frame: ClusterFrame, group: int, room: int) -> dict[Column, int]:
    """Return the columns that fit, and of which these servers have the figures."""
    shown = dict(_OF_CLIENTS) if frame.clients else {}
    shown |= _OF_PACKETS if has_packets(frame) else {}
    shown |= _PROGRESS if columns.commit_index(frame, group) is not None else {}
    if frame.has_watched_disks:
        shown |= {**_OF_DISKS, columns.FSYNCS: 10}
    elif reports_wal(frame):
        shown |= _OF_LOGS
    for column in _TRAFFIC_SPARE:
        if sum(shown.values()) > room:
            shown.pop(column, None)
    return shown


def _traffic_rows(nodes: Sequence[Seen], width: int, *, with_past: bool) -> tuple[Row, ...]:
    """The clients of a node that is down go on, so their figures stay."""
    picture, frame, view = nodes[0].picture, nodes[0].frame, nodes[0].view
    room = width - 2 - NAME_CELLS - ROLE_CELLS - _part_cells(frame)
    shown = _traffic_columns(frame, view.group, room)
    if frame.emulation is not None:
        shown = _with_devices(frame, shown, room)
    own = {column: wide for column, wide in shown.items() if column not in _OF_CLIENTS}
    past = min(PAST_CELLS_MAX, room - sum(shown.values()) - 2)
    past = past if with_past and past >= PAST_CELLS_MIN else 0
    lanes = ThroughputLanes(picture, view.group, past, STEP_MS)
    part = _place(frame, columns.PART.title, columns.REGION.title) if _part_cells(frame) else ""
    titles = f" {columns.NODE.title} {part}{columns.ROLE.title:<{ROLE_CELLS}}"
    titles += "".join(_title(column, wide).rjust(wide) for column, wide in shown.items())
    rows = [fit([(titles + (f"  last {past} s" if past else ""), "dim")], width)]
    for seen in nodes:
        spans = list(_identity(seen, ROLE_CELLS))
        spans += [_cell(seen, column, wide) for column, wide in shown.items() if column not in own]
        rates = _rates(seen, own, _Bars(0, 1, 1))
        if past:
            rates = [*fit(rates, sum(own.values())), ("  ", "text"), *lanes.bars(seen.part.node)]
        rows.append(fit([*spans, *rates], width))
    return tuple(rows)


def _bars(nodes: Sequence[Seen], room: int) -> _Bars:
    picture = nodes[0].picture
    samples = picture.history.series(picture.now_ms, STEP_MS, SCALE_STEPS)
    return _Bars(
        room if room >= BAR_CELLS_MIN else 0,
        median_ceiling(sample.per_fsync for sample in samples),
        max(SCALE_MIN, median_ceiling(sample.written for sample in samples)),
    )


def _identity(seen: Seen, role_cells: int) -> Row:
    """Return the cursor, the name, and the role with its note."""
    (words, style), note = cells.noted_role(seen), cells.note(seen)
    if note == "catching up":
        style = "starting block"
    elif note == "cut off":
        style = "alarm"
    elif style == "leader":
        style = "crown"
    elif style in ("candidate", "starting"):
        style += " block"
    elif style not in ("follower", "dim") and seen.part.node not in seen.frame.late(
        seen.view.group
    ):
        style = "alarm"
    is_chosen = seen.part.node == seen.view.selected
    wide = _part_cells(seen.frame)
    place = _place(seen.frame, cells.part_name(seen)[0], cells.region(seen)[0]) if wide else ""
    text = f" {cells.name(seen)[0]:<{NAME_CELLS - 1}}{place}{words}"
    row = fit([(text, style)], NAME_CELLS + wide + role_cells, style)
    return (
        ("▸" if is_chosen else " ", "cursor"),
        *highlighted(row, when=is_chosen and style == "follower"),
    )


def _progress_columns(frame: ClusterFrame) -> Mapping[Column, int]:
    shows_replies = frame.kind.reports_replies and not has_roles(frame)
    return {columns.REPLIES: sum(_PROGRESS.values())} if shows_replies else _PROGRESS


def _progress(seen: Seen, bars: _Bars) -> list[Span]:
    shown = _progress_columns(seen.frame)
    spans = [_cell(seen, column, wide) for column, wide in shown.items()]
    if shown is not _PROGRESS:
        return [*spans, (" " * bars.cells, "text")]
    return spans + bars.draw(seen.lag.ms / LAG_FULL_MS if seen.lag and seen.lags else 0, "warn")


def _way_back(way: WayBack, room: int) -> list[Span]:
    """A returning node shows its phase in the place of its rates and their past."""
    text, bar = f"  {progress_text(way, room - 2)}", min(PAST_CELLS_MAX, room - RETURN_CELLS - 3)
    if way.share is None or bar < BAR_CELLS_MIN:
        return [(text, "starting")]
    return [(text.ljust(RETURN_CELLS + 2), "starting"), *meter(way.share, bar, "starting")]


def _rates(seen: Seen, shown: Mapping[Column, int], bars: _Bars) -> list[Span]:
    """A node that is down writes nothing, and a candidate gets no entries. They say what they wait for."""
    process = seen.part.process
    if process.state in PROCESSES:
        state = "frozen" if process.state is ProcessState.FROZEN else "down"
        age = duration(max(0, seen.frame.unix_ms - process.since_unix_ms))
        why = f"  {ending(process)}" if bars.cells else ""
        return [(f"  {state} for {age}", "down"), (why, "dim")]
    if votes := columns.votes_note(seen.reading):
        return [(f"  {votes}", "candidate")]
    tops = {columns.PER_FSYNC: bars.per_fsync, columns.WAL_RATE: bars.bytes_per_s / 1e6}
    spans: list[Span] = []
    for column, wide in shown.items():
        if column in _OF_DEVICES:
            spans += device_spans(column.of(seen.reading), wide)
            continue
        spans.append(_cell(seen, column, wide))
        if column in tops:
            spans += bars.draw((column.of(seen.reading) or 0) / tops[column], "bar")
    return spans


def _cell(seen: Seen, column: Column, width: int) -> Span:
    text, style = cells.CELLS[column](seen)
    return text.rjust(width), style
