"""The table of the first screen: each node's role, figures and last minute in one place.

Every row has the commit index, the batching and MB/s. Other columns give way to them. The leader and every node in
trouble stand out in inverse colours, and red is only for faults.
"""

from collections.abc import Mapping, Sequence
from itertools import compress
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
from dashboard.presenter.parts.cells import TIMER_WIDTH, Seen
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
_OF_DEVICES: Final = {columns.DISK_USE: 6, columns.CARD_USE: 5}
_SPARE: Final = (
    columns.FSYNC_MEDIAN, columns.FSYNCS, columns.WAITING, columns.BEHIND, columns.UNSYNCED, columns.PACKETS_IN,
    columns.LATENCY, columns.PACKETS_OUT, columns.CARD_USE, columns.DISK_USE, columns.DROPPED, columns.ERRORS,
)  # fmt: skip
"""On a narrow screen, the columns give way in this order."""
_ROOMY: Final = {
    columns.PER_FSYNC: 15,
    columns.FSYNCS: 10,
    columns.DISK_USE: 12,
    columns.CARD_USE: 12,
}
"""With room, these get their whole title or a bar."""
_LASTING: Final = frozenset((*_OF_CLIENTS, *_PROGRESS, columns.REPLIES))
"""A node that is down keeps these: its last index, and the figures of its clients, who go on."""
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
    """The figures with their widths, and the cells of the timers and of the past; 0: not shown."""

    shown: dict[Column, int]
    timer: int
    past: int


def width_min(frame: ClusterFrame) -> int:
    """Return the width below which one of the main figures would be missing."""
    return LEFT_CELLS + RATES_CELLS + _timer_cells(frame)


def _figures(frame: ClusterFrame, group: int) -> dict[Column, int]:
    """Return the columns of which these nodes have the figures."""
    is_plain = not has_traffic(frame)
    shown = dict(_OF_CLIENTS) if frame.clients else {}
    if is_plain and frame.kind.reports_replies and not has_roles(frame):
        shown[columns.REPLIES] = sum(_PROGRESS.values())
    elif (is_plain and not frame.has_watched_disks) or columns.commit_index(
        frame, group
    ) is not None:
        shown |= _PROGRESS
    shown |= _OF_PACKETS if has_packets(frame) else {}
    if frame.has_watched_disks:
        shown |= _OF_DISKS
    elif is_plain or reports_wal(frame):
        shown |= _OF_LOGS
    if frame.emulation is not None:
        limits = any(frame.hardware.disks.values()), any(frame.hardware.cards.values())
        shown |= dict(compress(_OF_DEVICES.items(), limits))
    return shown


def _plan(frame: ClusterFrame, group: int, width: int) -> _Plan:
    shown = _figures(frame, group)
    timer = _timer_cells(frame)
    room = width - 1 - NAME_CELLS - ROLE_CELLS - _part_cells(frame) - timer
    for column in _SPARE:
        if sum(shown.values()) > room:
            shown.pop(column, None)
    roomy = {column: _ROOMY.get(column, wide) for column, wide in shown.items()}
    shown = roomy if sum(roomy.values()) <= room else shown
    past = min(PAST_CELLS_MAX, room - sum(shown.values()) - 2)
    return _Plan(shown, timer, past if past >= PAST_CELLS_MIN else 0)


def has_wide_past(frame: ClusterFrame, group: int, width: int) -> bool:
    """Tell whether each node's past is wide enough to gain from several rows."""
    return _plan(frame, group, width).past >= 2 * MARKED_CELLS_MIN


def _part_cells(frame: ClusterFrame) -> int:
    """Return the width of the columns with each node's part and region; 0 if there are none."""
    return len(_place(frame, "", "")) if frame.parts or frame.emulation else 0


def _place(frame: ClusterFrame, part: str, region: str) -> str:
    """Return a part and a region in their columns, as far as the cluster has these."""
    parts = max((max(len(x.name), 4) + 1 for x in frame.parts if x.name), default=0)
    names = map(cells.short_region, frame.hardware.regions)
    regions = max((max(len(x), 6) + 1 for x in names), default=0)
    return part.ljust(parts)[:parts] + region.ljust(regions)[:regions]


def _timer_cells(frame: ClusterFrame) -> int:
    """A slow cluster shows its election timers before it shows the past."""
    if frame.emulation and not (frame.knobs and frame.knobs.slow):
        return 0  # distances make timers long, and the devices need the room
    return (TIMER_WIDTH + 2) * (cells.is_slow(frame) and frame.kind.exposes_timers)


def table_rows(nodes: Sequence[Seen], width: int, *, height: int = 1) -> tuple[Row, ...]:
    """Return the titles, and `height` rows for each node. The last of them has its figures."""
    picture = nodes[0].picture
    frame = nodes[0].frame
    view = nodes[0].view
    plan = _plan(frame, view.group, width)
    past = plan.past
    step_ms = min(STEP_MS, WINDOW_MS // max(1, past))
    lanes = ThroughputLanes(picture, view.group, past, step_ms)
    part = _place(frame, columns.PART.title, columns.REGION.title) if _part_cells(frame) else ""
    titles = f" {columns.NODE.title} {part}{columns.ROLE.title:<{ROLE_CELLS}}"
    for column, wide in plan.shown.items():
        is_short = len(column.title) >= wide and column in SHORT_TITLES
        titles += (SHORT_TITLES[column] if is_short else column.title).rjust(wide)
    titles += f"  {columns.TIMER.title:<{TIMER_WIDTH}}" if plan.timer else ""
    span = f"last {round(past * step_ms / 1000)} s"
    texts = f"{lanes.measure.title}, {lanes.scale}, {span}", f"{lanes.scale}, {span}", span, ""
    rows: list[Row] = [((f"{titles}  {next(x for x in texts if len(x) <= past)}".rstrip(), "dim"),)]
    for seen in nodes:
        node = seen.part.node
        lane = lanes.rows(node, height) if past >= MARKED_CELLS_MIN else [lanes.bars(node)]
        upper = [[] if seen.part.returning else line for line in lane[:-1]]
        rows += [((" " * (len(titles) + 2), "text"), *line) for line in upper]
        rows.append((*_identity(seen), *_figures_and_past(seen, plan, lane[-1])))
    return tuple(fit(row, width) for row in rows)


def _figures_and_past(seen: Seen, plan: _Plan, lane: list[Span]) -> list[Span]:
    """A returning node shows its phase in the place of its past, and if that is narrow, also of its rates."""
    spans = [_cell(seen, x, wide) for x, wide in plan.shown.items() if x in _LASTING]
    rates = {column: wide for column, wide in plan.shown.items() if column not in _LASTING}
    wide = sum(rates.values())
    way = seen.part.returning
    if columns.votes_note(seen.reading) or (seen.lag_text and seen.frame.emulation):
        way = None
    way = way and with_awaited(seen.frame, way)
    past = [("  ", "text"), *lane] if plan.past else []
    if way and plan.past >= RETURN_CELLS:
        past = _way_back(way, plan.past + 2)
        way = None
    if way and not plan.timer:
        return [*spans, *_way_back(way, wide + plan.past + 2 * bool(plan.past))]
    own = _way_back(way, wide) if way else _rates(seen, rates)
    timer = [("  ", "text"), *fit([cells.timer(seen)], TIMER_WIDTH)] if plan.timer else []
    return [*spans, *fit(own, wide), *timer, *past]


def _identity(seen: Seen) -> Row:
    """Return the cursor, the name, and the role with its note."""
    (words, style) = cells.noted_role(seen)
    note = cells.note(seen)
    if note == "catching up" or (seen.part.process.planned and style != "leader"):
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
    has_fault = any(x.nodes == (seen.part.node,) for x in seen.frame.faults)
    if has_fault and style in ("follower", "crown") and not note:  # such as a slow disk
        words = f"{words} !"
        style = "warn" if style == "follower" else style
    is_chosen = seen.part.node == seen.view.selected
    wide = _part_cells(seen.frame)
    place = _place(seen.frame, cells.part_name(seen)[0], cells.region(seen)[0]) if wide else ""
    text = f" {cells.name(seen)[0]:<{NAME_CELLS - 1}}{place}{words}"
    row = fit([(text, style)], NAME_CELLS + wide + ROLE_CELLS, style)
    return (
        ("▸" if is_chosen else " ", "cursor"),
        *highlighted(row, when=is_chosen and style == "follower"),
    )


def _way_back(way: CatchUp, room: int) -> list[Span]:
    text = f"  {progress_text(way, room - 2)}"
    bar = min(RETURN_CELLS, room - RETURN_CELLS - 3)
    if way.share is None or bar < BAR_CELLS_MIN:
        return [(text, "starting")]
    return [(text.ljust(RETURN_CELLS + 2), "starting"), *meter(way.share, bar, "starting")]


def _rates(seen: Seen, shown: Mapping[Column, int]) -> list[Span]:
    """A node that is down writes nothing, and a candidate gets no entries. They say what they wait for."""
    process = seen.part.process
    room = sum(shown.values())
    if process.state in PROCESSES and process.planned:
        return [(f"  {process.planned}", "starting")]
    if process.state in PROCESSES:
        state = "frozen" if process.state is ProcessState.FROZEN else "down"
        age = duration(max(0, seen.frame.unix_ms - process.since_unix_ms))
        words = f"  {state} for {age}"
        why = f"  {ending(process)}"
        return [(words, "down"), (why * (len(words + why) <= room), "dim")]
    if votes := columns.votes_note(seen.reading, room - 2):
        return [(f"  {votes}", "candidate")]
    spans: list[Span] = []
    for column, wide in shown.items():
        is_device = column in _OF_DEVICES
        spans += (
            device_spans(column.of(seen.reading), wide)
            if is_device
            else [_cell(seen, column, wide)]
        )
    return spans


def _cell(seen: Seen, column: Column, width: int) -> Span:
    text, style = cells.CELLS[column](seen)
    return text.rjust(width), style
