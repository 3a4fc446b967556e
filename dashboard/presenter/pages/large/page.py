"""The large view, for 80×24 and projectors: the picture of the Raft paper, drawn from a running cluster.

Each node has up to four rows: its role, term and vote, then its log (`logs`), then its messages
(`messages`) or, if they are too fast to follow, its rates. Below are the meanings of the signs and words
on the screen, and the last events. The rows of a node depend only on the size, so nothing jumps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.view.frames import ClusterFrame
from cluster.view.messages import HEARTBEATS, MessageRecord
from cluster.view.signs import MEANINGS, has_roles
from dashboard.presenter.pages.large.logs import BOX_ROWS_MAX, Log, box_rows, grid_for, index_row
from dashboard.presenter.pages.large.messages import arrow_meanings, latest, message_rows, under_way
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.events import newest_event_rows
from dashboard.presenter.parts.nodes import fault_spans
from dashboard.presenter.text import Row, Span, box, fit, one_cell, width_of
from dashboard.presenter.view import Picture, Size, View, nodes_shown

NODE_CELLS: Final = 18
LOG_CELLS_MIN: Final = 17
MESSAGE_CELLS_MIN: Final = 26
_NO_TRAFFIC: Final = Traffic()


class _Column(NamedTuple):
    """A title, and the rows of each node that is shown."""

    title: Row
    width: int
    rows: Sequence[Sequence[Row]]


class _Nodes(NamedTuple):
    """The nodes that are shown, and the rows that each has."""

    frame: ClusterFrame
    view: View
    seen: Sequence[cells.Seen]
    logs: Sequence[Log | None]
    rows: int


def wants_traffic(frame: ClusterFrame) -> bool:
    """Tell whether messages are slow enough to be shown. To record them would slow a fast cluster down."""
    return cells.is_slow(frame) or bool(frame.held())


def large_rows(
    picture: Picture, view: View, size: Size, traffic: Traffic = _NO_TRAFFIC
) -> tuple[Row, ...]:
    """Return the large view in exactly `size`."""
    rows: list[Row] = []
    if picture.frame is not None:
        nodes = _nodes(picture, picture.frame, view, size.height)
        records = _records(nodes, traffic)
        columns, others = _columns(nodes, records, size.width)
        rows += side_by_side(*(_pane(column, nodes.rows) for column in columns))
        legend = _flowed([*_meanings(nodes), *arrow_meanings(records)], size.width)
        room = Size(size.width, max(0, size.height - len(rows) - len(legend)))
        rows += message_rows(others, room, with_senders=True)
        if size.height - len(rows) - len(legend) > (0 if _is_about_logs(view) else 4):
            rows.append(())
        rows += legend
        rows += _events(picture, nodes, Size(size.width, size.height - len(rows)))
    return tuple(fit(row, size.width) for row in [*rows, *[()] * size.height][: size.height])


def _is_about_logs(view: View) -> bool:
    return view.slide is not None and view.slide.large


def _nodes(picture: Picture, frame: ClusterFrame, view: View, height: int) -> _Nodes:
    by_node = cells.seen_by_node(picture, frame, view)
    seen = [by_node[part.node] for part in nodes_shown(frame, view, height - 2)]
    logs = [_log(one) for one in seen]
    below = 3 if view.slide else 4
    box_rows = BOX_ROWS_MAX if frame.kind.reports_log else BOX_ROWS_MAX - 1
    most = box_rows if any(logs) or has_roles(frame) else 1
    rows = max(1, min(most, (height - 1 - below) // max(1, len(seen))))
    return _Nodes(frame, view, seen, logs, rows)


def _log(seen: cells.Seen) -> Log | None:
    if seen.state is None:
        return None
    state = replace(seen.state, contents=()) if seen.view.hides_contents else seen.state
    if not seen.part.knows("commit"):
        return None
    return Log(state, not (seen.part.fresh and seen.part.group(seen.view.group)))


def _records(nodes: _Nodes, traffic: Traffic) -> list[MessageRecord]:
    if not nodes.view.messages.only:
        return under_way(traffic)
    return latest(traffic, max((log.state.term for log in nodes.logs if log), default=0))


def _columns(
    nodes: _Nodes, records: Sequence[MessageRecord], width: int
) -> tuple[list[_Column], Sequence[MessageRecord]]:
    """Return the columns from left to right, and the messages if they have no room beside the logs."""
    left = _state_columns(nodes)
    room = width - sum(column.width for column in left)
    if not wants_traffic(nodes.frame):
        right: list[_Column] = []
        for column in _rate_columns(nodes):
            if room - column.width >= LOG_CELLS_MIN * (1 + any(nodes.logs)):
                right, room = [*right, column], room - column.width
        return [*left, _log_column(nodes, room)._replace(width=room), *right], []
    whole = _log_column(nodes, room)
    share = room - max(MESSAGE_CELLS_MIN, width // 4)
    needs_all = _is_about_logs(nodes.view) and share < min(whole.width, width // 2)
    if needs_all or share < LOG_CELLS_MIN:
        return [*left, whole], [record for record in records if record.family != HEARTBEATS]
    narrow = room * 9 // 20  # two fixed places, so that the messages do not move with every entry
    if whole.width < narrow <= share:
        logs = whole._replace(width=narrow)
    else:
        logs = _log_column(nodes, share - 1)._replace(width=share)
    return [*left, logs, _message_column(nodes, records, room - logs.width)], []


def _pane(column: _Column, height: int) -> list[Row]:
    """Return a column with `height` rows for each node. Fewer rows stand beside the middle of the boxes."""
    rows = [column.title]
    for own in column.rows:
        above = min((height - 1) // 2, height - len(own))
        rows += [*[()] * above, *own, *[()] * height][:height]
    return [fit(row, max(0, column.width)) for row in rows]


def _figures(
    nodes: _Nodes, title: str, cell: Callable[[cells.Seen], Span], least: int = 0
) -> _Column:
    values = [cell(seen) for seen in nodes.seen]
    width = max([least, len(title), *(len(text) for text, _ in values)])
    rows = [[((text.rjust(width), style),)] for text, style in values]
    return _Column(((title.rjust(width), "dim"),), width + 1, rows)


def _state_columns(nodes: _Nodes) -> list[_Column]:
    """Return name, role, term, vote and timer: below each other as far as a node has rows."""
    frame, view = nodes.frame, nodes.view
    has_timers = cells.is_slow(frame) and frame.kind.exposes_timers and not _is_about_logs(view)
    name_cells = max((len(frame.names(part.node)) for part in frame.nodes), default=0)
    blocks: list[list[Row]] = []
    for seen in nodes.seen:
        role, style = cells.role(seen)
        style = {"leader": "crown", "down": "alarm"}.get(style, style)
        cursor = "▸" if seen.part.node == view.selected else " ", "cursor"
        name = frame.names(seen.part.node).ljust(name_cells + 1), "strong"
        rows: list[Row] = [(cursor, name, (f" {role} ", style))]
        rows.append(((" term ", "dim"), cells.term(seen), ("  vote ", "dim"), cells.vote(seen)))
        if has_timers:
            timer = _timer(seen)
            rows.append(((" timer ", "dim"), timer) if timer[0] else ())
        blocks.append(rows[: nodes.rows])
    width = max([NODE_CELLS + has_timers, *(width_of(row) for rows in blocks for row in rows)])
    columns = []
    if has_timers and nodes.rows < 3:
        columns.append(_figures(nodes, "timer", _timer, cells.TIMER_WIDTH))
    if nodes.rows == 1 and any(nodes.logs):
        columns += _figures(nodes, "term", cells.term), _figures(nodes, "vote", cells.vote)
    title = "log index" if any(nodes.logs) and not columns else ""
    return [_Column(((title.rjust(width), "dim"),), width, blocks), *columns]


def _timer(seen: cells.Seen) -> Span:
    """Return an election timer that runs. It is dim until it is about to expire."""
    text, style = cells.timer(seen)
    runs = seen.part.timer_share(seen.view.group) is not None
    return text if runs else "", "dim" if style == "text" else style


def _log_column(nodes: _Nodes, width: int) -> _Column:
    grid = grid_for([log for log in nodes.logs if log], width, nodes.rows)
    unknown: list[Row] = [((" no log reported", "dim"),)]
    rows = [box_rows(log, grid) if log else unknown for log in nodes.logs]
    return _Column(index_row(grid), min(width, max(grid.width, width_of(unknown[0]))), rows)


def _rate_columns(nodes: _Nodes) -> list[_Column]:
    """Return the figures of a fast cluster, the most important first. A lesson needs few of them."""
    columns = [_figures(nodes, " commit", cells.commit)] if any(nodes.logs) else []
    if nodes.view.slide is not None:
        return [] if _is_about_logs(nodes.view) else columns
    columns.append(_figures(nodes, f" {cells.written_title(nodes.frame)}", cells.wal_rate))
    return [*columns, _figures(nodes, " entries/fsync", cells.per_fsync)]


def _message_column(nodes: _Nodes, records: Sequence[MessageRecord], width: int) -> _Column:
    only = nodes.view.messages.only
    title = "messages under way"
    if only:
        title = "selected messages" if nodes.view.slide else f"messages / {one_cell(only)}"
    names = [nodes.frame.names(seen.part.node) for seen in nodes.seen]
    size = Size(width, nodes.rows - (nodes.rows == BOX_ROWS_MAX))
    rows = [message_rows([r for r in records if r.sender == n], size) for n in names]
    return _Column(((title, "dim"),), width, rows)


def _meanings(nodes: _Nodes) -> list[Row]:
    """Explain what is on the screen, the least obvious first."""
    found: list[Row] = []
    if len(nodes.seen) < len(nodes.frame.nodes):
        found.append(((f"{len(nodes.seen)} of {len(nodes.frame.nodes)} nodes shown: j k", "dim"),))
    for word, meaning in MEANINGS.items():
        styles = [one.standing.style for one in nodes.seen if one.standing.word.startswith(word)]
        found += (((word, style), (f": {meaning}", "dim")) for style in styles[:1])
    logs = [log for log in nodes.logs if log]
    if not logs:
        return found
    if old := [s for s, log in zip(nodes.seen, nodes.logs, strict=True) if log and log.is_old]:
        names = ",".join(nodes.frame.names(seen.part.node) for seen in old)
        found.append(((f"{names}: last known log", "dim"),))
    inside = "term and content" if any(log.state.contents for log in logs) else "its term"
    has_terms = nodes.frame.kind.reports_log
    entry = f"box: entry with {inside}" if has_terms else "box: entry, term not reported"
    return [*found, (("┃", "commit"), (" committed up to here", "dim")), ((entry, "dim"),)]


def _flowed(items: Iterable[Row], width: int) -> list[Row]:
    rows: list[Row] = []
    for item in items:
        if rows and width_of(rows[-1]) + 3 + width_of(item) <= width:
            rows[-1] += (("   ", "dim"), *item)
        else:
            rows.append(((" ", "dim"), *item))
    return rows


def _events(picture: Picture, nodes: _Nodes, size: Size) -> Sequence[Row]:
    """Return the standing faults and the last events. A slide about the logs tells the story itself."""
    view, faults = nodes.view, nodes.frame.faults
    if size.height < (5 if _is_about_logs(view) else 1):
        return []
    if size.height < 4:
        rows = [tuple(fault_spans(faults, size.width))] if faults else []
        size = Size(size.width, size.height - len(rows))
        return [*rows, *newest_event_rows(picture, view, size)[0]]
    title: list[Span] = [("Events", "title")]
    if view.filter:
        title.append((f" with {view.filter!r}", "text"))
    title += fault_spans(faults, size.width - width_of(title) - 5)
    rows, _ = newest_event_rows(picture, view, Size(size.width - 2, size.height - 2))
    return box(title, rows, *size)
