"""The table of the first screen. The leader and every node in trouble stand out in inverse colours."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from cluster.view.frames import ClusterFrame, ProcessState
from cluster.view.obstacles import Obstacle
from cluster.view.parts import part_of
from cluster.view.signs import OBSTACLES, PROCESSES, ROLES, ending, has_roles
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import median_ceiling, meter
from dashboard.presenter.parts.cells import Seen
from dashboard.presenter.parts.throughput import SCALE_MIN, ThroughputLanes
from dashboard.presenter.text import Row, Span, duration, fit, highlighted

LEFT_CELLS: Final = 39
"""Cursor, name, role, commit index and entries behind."""
RATES_CELLS: Final = 25
"""Entries per fsync and MB/s, without their bars."""
_OF_DISKS: Final = {
    " fsyncs/s": cells.fsyncs,
    "   ms": cells.median_sync,
    "  B/fsync": cells.bytes_per_fsync,
    "   MB/s": cells.wal_rate,
    "  unsynced": cells.unsynced,
}
"""What takes their place if the files are watched. A title is as wide as its column, and all fit into 80 cells."""
PAST_CELLS_MIN: Final = 14
PAST_CELLS_MAX: Final = 60
BAR_CELLS_MIN: Final = 5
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
    return LEFT_CELLS + _rates_cells(frame) + _has_timers(frame) * (PAST_CELLS_MIN + 2)


def _rates_cells(frame: ClusterFrame) -> int:
    return sum(map(len, _OF_DISKS)) if frame.has_watched_disks else RATES_CELLS


def _part_cells(frame: ClusterFrame) -> int:
    """Return the width of the column with each node's part; 0 if the recipe has no parts."""
    return max((max(len(part.name), 4) + 1 for part in frame.parts if part.name), default=0)


def _has_timers(frame: ClusterFrame) -> bool:
    return cells.is_slow(frame) and frame.kind.exposes_timers


def table_rows(nodes: Sequence[Seen], width: int, *, with_past: bool) -> tuple[Row, ...]:
    """Return the titles and a row per node. A slow cluster shows election timers before it shows the past."""
    picture, frame, view = nodes[0].picture, nodes[0].frame, nodes[0].view
    rates_cells, is_watched = _rates_cells(frame), frame.has_watched_disks
    room = width - LEFT_CELLS - _part_cells(frame) - rates_cells - 1
    has_timers = _has_timers(frame)
    room -= has_timers * (PAST_CELLS_MIN + 1)
    past = 0
    if with_past and room > PAST_CELLS_MIN:
        past = min(PAST_CELLS_MAX, room // 2 if room > 6 * BAR_CELLS_MIN else room - 1)
    bars = _bars(nodes, 0 if is_watched else (room - past - bool(past)) // 3)
    lanes = ThroughputLanes(picture, view.group, past, STEP_MS)
    gap = " " * bars.cells
    middle = "replies/s" if _shows_replies(frame) else "   commit  behind"
    part = "part".ljust(_part_cells(frame)) if _part_cells(frame) else ""
    titles = f"  node  {part}role          {middle:>17}{gap}"
    titles += "".join(_OF_DISKS) if is_watched else f"  entries/fsync{gap}  WAL MB/s{gap}"
    titles += "  election timer" * has_timers + f"  last {past} s" * bool(past)
    rows = [fit([(titles, "dim")], width)]
    cut_off = {
        node
        for own in frame.by_part()
        if own.leader(view.group)
        for node in set(own.deciding(view.group)) - set(own.present(view.group))
    }
    for seen in nodes:
        spans = [*_progress(seen, bars), *fit(_rates(seen, bars), rates_cells + 2 * bars.cells)]
        if has_timers:
            spans += [("  ", "text"), *fit([cells.timer(seen)], PAST_CELLS_MIN)]
        if past:
            spans += [("  ", "text"), *lanes.rows(seen.part.node, 1)[0]]
        rows.append(fit([*_identity(seen, cut_off), *spans], width))
    return tuple(rows)


def _bars(nodes: Sequence[Seen], room: int) -> _Bars:
    picture = nodes[0].picture
    samples = picture.history.series(picture.now_ms, STEP_MS, SCALE_STEPS)
    return _Bars(
        room if room >= BAR_CELLS_MIN else 0,
        median_ceiling(sample.per_fsync for sample in samples),
        max(SCALE_MIN, median_ceiling(sample.written for sample in samples)),
    )


def _identity(seen: Seen, cut_off: Collection[int]) -> Row:
    """Return the cursor, the name and the role."""
    words, style = cells.role(seen)
    follows = seen.standing in (ROLES["follower"], OBSTACLES[Obstacle.FAR_BEHIND])
    if (follows or seen.standing == ROLES["pre_candidate"]) and seen.part.node in cut_off:
        words, style = "╳ CUT OFF", "alarm"
    elif follows and seen.lags and seen.rates and seen.rates.shown_bytes_per_s:
        words, style = "↻ CATCHING UP", "starting block"
    elif style == "leader":
        style = "alarm" if seen.part.node in cut_off else "crown"
    elif style in ("candidate", "starting"):
        style += " block"
    elif style not in ("follower", "dim"):
        style = "alarm"
    is_chosen = seen.part.node == seen.view.selected
    wide = _part_cells(seen.frame)
    part = part_of(seen.frame, seen.part.node).ljust(wide)
    text = fit([(f" {cells.name(seen)[0]:<5} {part}{words}", style)], 21 + wide, style)
    return (
        ("▸" if is_chosen else " ", "cursor"),
        *highlighted(text, when=is_chosen and style == "follower"),
    )


def _shows_replies(frame: ClusterFrame) -> bool:
    return frame.kind.reports_replies and not has_roles(frame)


def _progress(seen: Seen, bars: _Bars) -> list[Span]:
    if _shows_replies(seen.frame):
        return [_right(cells.replies(seen), 17), (" " * bars.cells, "text")]
    lag = bars.draw(seen.lag.ms / LAG_FULL_MS if seen.lag and seen.lags else 0, "warn")
    return [_right(cells.commit(seen), 9), _right(cells.behind(seen), 8), *lag]


def _rates(seen: Seen, bars: _Bars) -> list[Span]:
    process, rates = seen.part.process, seen.rates
    if process.state in PROCESSES:
        state = "frozen" if process.state is ProcessState.FROZEN else "down"
        age = duration(max(0, seen.frame.unix_ms - process.since_unix_ms))
        why = f"  {ending(process)}" if bars.cells else ""
        return [(f"  {state} for {age}", "down"), (why, "dim")]
    if seen.frame.has_watched_disks:
        return [_right(cell(seen), len(title)) for title, cell in _OF_DISKS.items()]
    per_fsync, written = (rates.entries_per_fsync or 0, rates.wal_bytes_per_s) if rates else (0, 0)
    return [
        _right(cells.per_fsync(seen), 15),
        *bars.draw(per_fsync / bars.per_fsync, "bar"),
        _right(cells.wal_rate(seen), 10),
        *bars.draw(written / bars.bytes_per_s, "bar"),
    ]


def _right(cell: Span, width: int) -> Span:
    return cell[0].rjust(width), cell[1]
