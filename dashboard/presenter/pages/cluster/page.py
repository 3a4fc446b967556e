"""The first screen: who leads, the commit index, entries per fsync and MB/s, and what just happened.

tiles           the four values for the whole cluster
table           the same for each node
limit           only on emulated hardware
faults          one row, so that nothing jumps when a fault begins
writes          writes per second over the last minute, and their latency; in a test with a client, its operations
lanes           each node's MB/s in that minute; without room, a column of the table
logs   events   the logs only if there is room
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cluster.view import kafka
from cluster.view.frames import ClusterFrame
from cluster.view.servers import has_traffic
from cluster.view.signs import MEANINGS, has_roles
from dashboard.presenter.pages.cluster.operations_chart import operations_rows
from dashboard.presenter.pages.cluster.table import table_rows, width_min
from dashboard.presenter.pages.cluster.tiles import tile_rows
from dashboard.presenter.pages.cluster.writes_chart import ROWS_MIN, counts_writes, writes_rows
from dashboard.presenter.pages.dlog.kafka import partitions_box
from dashboard.presenter.pages.lab.knobs import takes_load
from dashboard.presenter.pages.lab.page import summary_spans
from dashboard.presenter.pages.overview.page import table_height, table_of_nodes
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.cells import Seen, commit_index, note, seen_by_node
from dashboard.presenter.parts.events import news_rows
from dashboard.presenter.parts.hardware import limit_rows
from dashboard.presenter.parts.logmap import log_rows
from dashboard.presenter.parts.nodes import brief_rows, fault_spans, is_tiny
from dashboard.presenter.parts.throughput import throughput_rows
from dashboard.presenter.text import Row, cut, fit, spread, width_of
from dashboard.presenter.view import Picture, Size, View, nodes_shown

WIDE: Final = 110
"""From this width on, the logs fit beside the events."""
EVENTS_MIN: Final = 3
EVENTS_BELOW_CHART: Final = 5
LANE_ROWS_MAX: Final = 6
IDLE_MS: Final = 2_000


def cluster_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the page in exactly `size`."""
    frame = picture.frame
    if frame is None or is_tiny(frame, size):
        return brief_rows(picture, view, size)
    if size.width < width_min(frame):
        table = min(table_height(picture, size.width), size.height - EVENTS_BELOW_CHART)
        events = news_rows(picture, view, Size(size.width, size.height - table))
        return table_of_nodes(picture, view, Size(size.width, table)) + events
    (width, height), nodes = size, len(frame.nodes)
    seen = seen_by_node(picture, frame, view)
    notes = len(_fault_rows(picture, view, seen.values(), 0, width))
    spare = height - (nodes + 1 + notes) - EVENTS_MIN
    tiles = 6 if spare >= 2 * nodes + 18 else 4 if spare >= 4 else 3
    events_min = max(EVENTS_MIN, height // 3) if view.chosen is not None else EVENTS_MIN
    shown = nodes_shown(frame, view, height - tiles - 1 - notes - events_min)
    rest = height - tiles - 1 - notes - len(shown)
    has_logs = width >= WIDE and has_roles(frame) and rest >= nodes + 2
    has_logs &= not has_traffic(frame) or commit_index(frame, view.group) is not None
    bottom = max(EVENTS_BELOW_CHART, rest // 3, nodes + 2 if has_logs else 0)
    bottom_min = nodes + 2 if has_logs else EVENTS_MIN
    writes, lane = 0, 0
    if view.chosen is None:
        writes, lane = _chart_heights(frame, rest - bottom, rest - bottom_min)

    rows = tile_rows(picture, view, seen, Size(width, tiles))
    rows += table_rows([seen[part.node] for part in shown], width, with_past=lane <= 0)
    rows += _fault_rows(picture, view, seen.values(), nodes - len(shown), width)[:notes]
    if kafka.is_real(frame) and frame.clients is None:  # its partitions take the place of rates
        if view.chosen is None and rest - bottom > 3:
            rows += partitions_box(frame, Size(width, rest - bottom))
        return rows + news_rows(picture, view, Size(width, height - len(rows)))
    if writes and frame.clients is not None:
        rows += operations_rows(picture, frame.clients, Size(width, writes))
    elif writes:
        rows += writes_rows(picture, Size(width, writes))
    if lane > 0:
        edge, *lanes = throughput_rows(picture, view, Size(width, lane * nodes + 2))
        if writes:  # both charts share an edge and the time axis
            rows, edge = rows[:-1], (("├", "frame"), *cut(edge, 1, width - 1), ("┤", "frame"))
        rows += (edge, *lanes)
    bottom = height - len(rows)
    if not has_logs:
        return rows + news_rows(picture, view, Size(width, bottom))
    logs = log_rows(picture, view, Size(width // 3, bottom))
    return rows + side_by_side(logs, news_rows(picture, view, Size(width - width // 3, bottom)))


def _chart_heights(frame: ClusterFrame, room: int, room_max: int) -> tuple[int, int]:
    """Return the rows of the chart of writes, and of each node's lane. Only the former may exceed `room`."""
    nodes = len(frame.nodes)
    if frame.clients is None and not counts_writes(frame):
        return 0, min(LANE_ROWS_MAX, (room - 2) // nodes)
    lane = min(LANE_ROWS_MAX, (room - 1 - max(ROWS_MIN + 2, room // 3)) // nodes)
    if lane > 0:
        return room - 1 - lane * nodes, lane
    return max(ROWS_MIN, room) if room_max >= ROWS_MIN else int(room_max > 0), 0


def _fault_rows(
    picture: Picture, view: View, nodes: Iterable[Seen], hidden: int, width: int
) -> tuple[Row, ...]:
    """Name the standing faults. Notes take the room that is left; the meanings of roles get a second row if needed."""
    assert picture.frame is not None
    left = [(f"  ↑↓ {hidden} more", "dim")] if hidden else []
    left += fault_spans(picture.frame.faults, width - width_of(left))
    notes = [(f" {picture.verdict.text} ", picture.verdict.style)] if picture.verdict else []
    states = dict.fromkeys(
        seen.standing
        for seen in nodes
        if seen.standing.style == "warn" and note(seen) != "catching up"
    )
    said = {x.note or x.word: MEANINGS[x.word] for x in states if x.word in MEANINGS}
    meanings = [(f"  {word}: {meaning} ", "dim") for word, meaning in said.items()]
    below: list[Row] = []
    if meanings and width_of([*left, *notes, *meanings]) > width:
        below.append(fit(meanings, width))
    else:
        notes += meanings
    if _lacks_load(picture, view):
        notes.append(("  no writes: W starts a load ", "key2"))
    notes += summary_spans(picture)
    while notes and width_of([*left, *notes]) > width:
        notes.pop()
    return (*limit_rows(picture.frame, width), spread(left, notes[::-1], width), *below)


def _lacks_load(picture: Picture, view: View) -> bool:
    """Tell whether a working cluster has been idle for a while, and this dashboard could write to it."""
    frame = picture.frame
    if view.mode != "live" or view.readonly or view.demo or view.slide or picture.problem:
        return False
    if frame is None or not takes_load(frame) or frame.faults or frame.leader(view.group) is None:
        return False
    if frame.clients is not None or (frame.knobs and frame.knobs.load):
        return False
    samples = picture.history.between(picture.now_ms - IDLE_MS, picture.now_ms)
    if any(sample.figures.reads_per_s for sample in samples):
        return False
    rates = [rate for sample in samples for rate in sample.written]
    return 0 in rates and not any(rate > 0 for rate in rates)
