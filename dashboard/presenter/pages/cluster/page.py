"""The first screen: who leads, the commit index, entries per fsync and MB/s, and what just happened.

tiles           the four values for the whole cluster
table           the same for each node, and its last minute
limit           only on emulated hardware
faults          one row, so that nothing jumps when a fault begins
writes          writes per second over the last minute, and their latency; in a test with a client, its operations
events   logs   the logs only while they have something to tell

A `NodeContext` is one node at the shown moment. `view.chosen` is set while the list of events is open.
The logs are the log map, which draws each node's Raft log. A node's past is the small chart in its row of the table.
"""

from collections.abc import Iterable
from typing import Final

from cluster.emulator.status import kafka
from cluster.emulator.status.columns import commit_index
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import has_traffic
from cluster.emulator.status.symbols import MEANINGS, has_roles
from dashboard.presenter.pages.cluster.operations_chart import operations_rows
from dashboard.presenter.pages.cluster.table import has_wide_past, table_rows, width_min
from dashboard.presenter.pages.cluster.tiles import tile_rows
from dashboard.presenter.pages.cluster.writes_chart import ROWS_MIN, counts_writes, writes_rows
from dashboard.presenter.pages.dlog.kafka import partitions_box
from dashboard.presenter.pages.lab.knobs import takes_load
from dashboard.presenter.pages.lab.page import summary_spans
from dashboard.presenter.pages.overview.page import table_height, table_of_nodes
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.cells import NodeContext, is_slow, node_contexts, note
from dashboard.presenter.parts.events import news_rows
from dashboard.presenter.parts.hardware import limit_rows
from dashboard.presenter.parts.logmap import SPAN_MS, log_rows
from dashboard.presenter.parts.nodes import brief_rows, fault_spans, is_tiny
from dashboard.presenter.text import Row, fit, spread, width_of
from dashboard.presenter.view import Picture, Size, View, nodes_shown

WIDE: Final = 110
"""From this width on, the logs fit beside the events."""
EVENTS_MIN: Final = 3
EVENTS_BELOW_CHART: Final = 5
LANE_ROWS_MAX: Final = 3
CHART_ROWS: Final = 8
"""The chart of writes gets so many rows before the nodes get more than one."""
IDLE_MS: Final = 2_000


def cluster_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the first page in exactly `size`. The tiles, the table and the faults get their rows first."""
    frame = picture.frame
    if frame is None or is_tiny(frame, size):
        return brief_rows(picture, view, size)
    if size.width < width_min(frame):  # too narrow: only a simpler table and the events
        nodes_height = min(table_height(picture, size.width), size.height - EVENTS_BELOW_CHART)
        events = news_rows(picture, view, Size(size.width, size.height - nodes_height))
        return table_of_nodes(picture, view, Size(size.width, nodes_height)) + events
    width, height = size
    nodes = len(frame.nodes)
    contexts = node_contexts(picture, frame, view)
    fault_height = len(_fault_rows(picture, view, contexts.values(), 0, width))
    tile_height = _tile_height(nodes, spare=height - (nodes + 1 + fault_height) - EVENTS_MIN)
    events_min = max(EVENTS_MIN, height // 3) if view.chosen is not None else EVENTS_MIN
    below_titles = height - tile_height - 1 - fault_height
    shown = nodes_shown(frame, view, below_titles - events_min)
    rows_left = below_titles - len(shown)
    # The log map needs a row per node and two borders. With client or packet metrics, it also needs a commit index.
    logs_fit = width >= WIDE and has_roles(frame) and rows_left >= nodes + 2
    logs_fit &= not has_traffic(frame) or commit_index(frame, view.group) is not None
    events_height = max(EVENTS_BELOW_CHART, rows_left // 3, nodes + 2 if logs_fit else 0)
    has_chart = view.chosen is None and (frame.clients is not None or counts_writes(frame))
    has_partitions = view.chosen is None and kafka.is_real(frame) and frame.clients is None
    node_height = 1  # spare rows make each node's small chart taller
    if view.chosen is None and not has_partitions and has_wide_past(frame, view.group, width):
        spare = rows_left - events_height - (CHART_ROWS if has_chart else 0)
        node_height = max(1, min(LANE_ROWS_MAX, 1 + spare // nodes))
    rows_left -= (node_height - 1) * len(shown)

    rows = tile_rows(picture, view, contexts, Size(width, tile_height))
    rows += table_rows(
        [contexts[node_frame.node] for node_frame in shown], width, height=node_height
    )
    rows += _fault_rows(picture, view, contexts.values(), nodes - len(shown), width)[:fault_height]
    if kafka.is_real(frame) and frame.clients is None:  # its partitions take the place of rates
        if has_partitions and rows_left - events_height > 3:
            rows += partitions_box(frame, Size(width, rows_left - events_height))
        return rows + news_rows(picture, view, Size(width, height - len(rows)))
    chart_height_max = rows_left - (nodes + 2 if logs_fit else EVENTS_MIN)
    chart_height = max(ROWS_MIN, rows_left - events_height)
    if chart_height_max < ROWS_MIN:
        chart_height = 1 if chart_height_max > 0 else 0  # only the chart's title, or nothing
    chart = Size(width, chart_height)
    if has_chart and chart.height:
        clients = frame.clients
        if clients:
            rows += operations_rows(picture, clients, chart)
        else:
            rows += writes_rows(picture, chart, view.group)
    events_height = height - len(rows)
    if not (logs_fit and _have_logs_news(picture, view, contexts.values())):
        return rows + news_rows(picture, view, Size(width, events_height))
    logs = log_rows(picture, view, Size(width // 3, events_height))
    return rows + side_by_side(
        news_rows(picture, view, Size(width - width // 3, events_height)), logs
    )


def _tile_height(nodes: int, spare: int) -> int:
    """Return the height of the tiles with their borders, given the rows that the table and the events leave spare."""
    if spare >= 2 * nodes + 18:
        return 6  # value, detail and a small chart
    if spare >= 4:
        return 4  # value and detail
    return 3  # only the value


def redraw_key(frame: ClusterFrame, group: int) -> object:
    """Return a value that changes whenever this page must be redrawn at once.

    The controller compares it between frames. Everything else on the page can wait for the next
    second.
    """
    node_states = [
        (
            node_frame.process.state,
            node_frame.process.planned,
            node_frame.fresh,
            node_frame.returning,
            node_frame.rates and node_frame.rates.shown_bytes_per_s,
            node_frame.packets,
        )
        for node_frame in frame.nodes
    ]
    raft_states = [
        (state.role, state.term, state.leader, state.commit)
        for node_frame in frame.nodes
        if (state := node_frame.group(group))
    ]
    # Slow election timers are shown counting down, so then every frame needs a redraw.
    timers = frame.unix_ms if is_slow(frame) else None
    cluster_state = (
        frame.name,
        frame.events[-1:],
        frame.faults,
        frame.knobs,
        frame.load,
        frame.clients,
    )
    return node_states, raft_states, timers, cluster_state


def _have_logs_news(picture: Picture, view: View, nodes: Iterable[NodeContext]) -> bool:
    """Tell whether the log map is worth its room: a node lags, or there was a recent election or outage."""
    samples = picture.history.series(picture.now_ms, 1_000, SPAN_MS // 1_000)
    # A sample has (leader, term, commit index) per group; term 0 is unknown. Several terms mean an election.
    terms = {
        sample.groups[view.group][1] for sample in samples if view.group < len(sample.groups)
    } - {0}
    is_unusual = any(
        context.lags or context.note or not context.node_frame.fresh for context in nodes
    )
    return is_unusual or len(terms) > 1 or any(sample.halted for sample in samples)


def _fault_rows(
    picture: Picture, view: View, nodes: Iterable[NodeContext], hidden: int, width: int
) -> tuple[Row, ...]:
    """Return the rows below the table: the hardware limit, then active faults on the left and notes on the right.

    `hidden` counts the nodes that the table has no room for. Notes that do not fit are dropped, the last one first.
    The meanings of unusual node states, such as DEPOSED, move to a second row instead.
    """
    assert picture.frame is not None
    left = [(f"  ↑↓ {hidden} more", "dim")] if hidden else []
    left += fault_spans(picture.frame.faults, width - width_of(left))
    for node_frame in picture.frame.nodes:
        # A node that is down shows its planned work, such as a rolling restart, in its own row of the table.
        if node_frame.process.planned and node_frame.process.state.alive:
            left.append(
                (
                    f"  planned: {picture.names(node_frame.node)} {node_frame.process.planned}",
                    "starting",
                )
            )
    notes = [(f" {picture.verdict.text} ", picture.verdict.style)] if picture.verdict else []
    warning_states = dict.fromkeys(
        context.standing
        for context in nodes
        if context.standing.style == "warn" and note(context) != "catching up"
    )
    meaning_by_word = {
        state.note or state.word: MEANINGS[state.word]
        for state in warning_states
        if state.word in MEANINGS
    }
    meanings = [(f"  {word}: {meaning} ", "dim") for word, meaning in meaning_by_word.items()]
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
    """Tell whether to suggest a load: the cluster is healthy but idle, and this dashboard may write to it."""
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
    # An unknown rate is NaN, so this needs at least one node that is known to write nothing.
    return 0 in rates and not any(rate > 0 for rate in rates)
