"""The four tiles of the first screen: leader, commit index, entries per fsync, and MB/s.

A watched server or program that reports no index or no entries shows the metrics of its files in their place.
Real servers with a test's clients or on the packet switch show that traffic, and no tile that would stay empty.

A `NodeContext` is one node at the shown moment. A part is a set of nodes with one job, in a system of several kinds
of servers; `frame.serving()` keeps only the part that serves clients.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from cluster.emulator.status.columns import commit_index
from cluster.emulator.status.figures import (
    figures_of,
    megabytes,
    short_number,
)
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import lacks_wal
from cluster.emulator.status.parts import missing_leaders, rivals
from cluster.emulator.status.servers import has_packets, has_traffic, reports_wal
from cluster.emulator.status.symbols import INFERRED, ROLES, UNKNOWN, are_roles_inferred, has_roles
from cluster.emulator.status.traffic import ClientFigures
from dashboard.presenter.chrome.header import HANDING_OVER, is_handing_over, leaderless
from dashboard.presenter.history import Sample
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import column, nice_ceiling, side_by_side
from dashboard.presenter.parts.cells import NodeContext
from dashboard.presenter.parts.panels import byte_size
from dashboard.presenter.text import (
    Row,
    Span,
    box,
    count,
    duration,
    fit,
    scaled,
)
from dashboard.presenter.view import Picture, Size, View

STEP_MS: Final = 1_000
LONG_WAIT_MS: Final = 1_000
TILE_CELLS: Final = 24
"""With this room for each, real servers get more than four tiles."""
FRAME_CELLS: Final = 5
"""What a box draws around its title."""


class _Tile(NamedTuple):
    """A box with a value and a line of detail. `titles` are alternatives, best first; `past` gives a point of its chart."""

    titles: tuple[str, ...]
    value: Span
    detail: str
    past: Callable[[Sample], float | None] | None = None


def tile_rows(
    picture: Picture, view: View, contexts: Mapping[int, NodeContext], size: Size
) -> tuple[Row, ...]:
    """Return the tiles side by side. A height of 3 shows the values, 4 adds their details, and more adds small charts."""
    frame = picture.frame
    assert frame is not None
    # The tiles of a single node show the leader, or else the selected node, or else the first.
    featured_node = contexts.get(frame.leader(view.group) or view.selected) or next(
        iter(contexts.values())
    )
    widths = _tile_widths(frame, size.width)
    tiles: tuple[_Tile, ...] = (
        _leader_tile(picture, frame, view.group),
        _commit_tile(picture, frame, view.group),
        _batching_tile(featured_node),
        _written_tile(frame),
    )
    if frame.has_watched_disks:
        tiles = _with_watched_disks(tiles, featured_node)
    if has_traffic(frame):
        tiles = _with_traffic(tiles, frame, view.group)[: max(4, size.width // TILE_CELLS)]
        tile_width, remainder = divmod(size.width, len(tiles))
        widths = [tile_width + remainder, *[tile_width] * (len(tiles) - 1)]
    if picture.problem:
        # The metrics are outdated. A lesson that restarts its cluster on purpose gets no alarm.
        is_planned = view.slide is not None and view.slide.is_restoring
        state = (UNKNOWN, "dim") if is_planned else ("CLUSTER DOWN", "alarm")
        tiles = (
            _Tile(tiles[0].titles, state, "last state below"),
            *(_Tile(tile.titles, (UNKNOWN, "dim"), "") for tile in tiles[1:]),
        )
    sizes = (Size(width, size.height) for width in widths)
    return side_by_side(*(_draw_tile(picture, *pair) for pair in zip(tiles, sizes, strict=True)))


def _tile_widths(frame: ClusterFrame, width: int) -> list[int]:
    """Divide the width among the four tiles."""
    quarter = width // 4
    leader = width - 3 * quarter
    if quarter not in (20, 21):
        return [leader, quarter, quarter, quarter]
    # At 80 to 87 columns, "Entries per fsync" fits only if the tile of the commit index gives up two cells.
    if frame.kind.lacks("clients"):  # not raftdeck's own nodes: the leader's tile keeps its width
        return [leader, quarter - 2, quarter + 2, quarter]
    return [leader - 2, quarter - 2, quarter + 2, quarter + 2]


def _with_watched_disks(tiles: tuple[_Tile, ...], context: NodeContext) -> tuple[_Tile, ...]:
    """Return the four tiles for nodes whose file writes raftdeck traces (watched disks).

    The last tile shows all disk writes. Unsynced bytes replace an unknown commit index, and bytes per fsync replace
    unknown entries per fsync.
    """
    frame = context.frame
    (leader, commit, batching, _) = tiles
    disks = [node_frame.disk for node_frame in frame.nodes if node_frame.fresh and node_frame.disk]
    unsynced = byte_size(sum(disk.unsynced_bytes for disk in disks)) if disks else UNKNOWN
    if commit_index(frame, context.view.group) is None:
        commit = _Tile(
            ("A power cut would lose", "Not synced"), (unsynced, "strong"), "of all nodes"
        )
    if not cells.counts_entries(frame):
        batching = _Tile(
            ("Bytes per fsync", "Per fsync"), cells.bytes_per_fsync(context), batching.detail
        )
    written = _Tile(
        ("Written to disk", "Written"),
        (f"{megabytes(figures_of(frame).all_bytes_per_s)} MB/s", "strong")
        if disks
        else (UNKNOWN, "dim"),
        f"{unsynced} unsynced" if disks else "",
        lambda sample: sample.figures.all_bytes_per_s,
    )
    return leader, commit, batching, written


def _with_traffic(tiles: tuple[_Tile, ...], frame: ClusterFrame, group: int) -> tuple[_Tile, ...]:
    """Add tiles for clients and packets, and drop the usual `tiles` that would stay empty.

    The most important come first, because a narrow screen cuts off the last ones.
    """
    leader, commit, batching, written = tiles
    has_log = frame.has_watched_disks or reports_wal(frame)
    return (
        *([leader] if has_roles(frame.serving()) else []),
        *(_client_tiles(frame.clients) if frame.clients else []),
        *([_packet_tile(frame)] if has_packets(frame) else []),
        *([commit] if commit_index(frame, group) is not None else []),
        *([written, batching] if has_log else []),
    )


def _client_tiles(clients: ClientFigures) -> list[_Tile]:
    """Return three tiles about a test's clients: operations, errors and latency."""
    now = clients.all
    latency = _Tile(
        ("Latency, median", "Latency"),
        (UNKNOWN, "dim") if now.p50_ms is None else (f"{short_number(now.p50_ms)} ms", "strong"),
        "" if now.p99_ms is None else f"p99 {short_number(now.p99_ms)} ms",
        lambda sample: sample.clients.all.p50_ms if sample.clients else None,
    )
    if (
        now.waiting_ms >= LONG_WAIT_MS
    ):  # a hanging operation has no latency yet, so p99 would hide it
        latency = latency._replace(detail=f"one waits {duration(round(now.waiting_ms))}")
    return [
        _Tile(
            ("Operations",),
            (f"{scaled(now.answered_per_s, width=7)}/s", "strong"),
            f"{scaled(clients.answered, width=7)} answered",
            lambda sample: sample.clients.all.answered_per_s if sample.clients else None,
        ),
        _Tile(
            ("Errors",),
            (f"{scaled(now.errors_per_s, width=7)}/s", "warn" if now.errors_per_s else "strong"),
            f"{scaled(clients.failed + clients.unknown, width=7)} so far",
            lambda sample: sample.clients.all.errors_per_s if sample.clients else None,
        ),
        latency,
    ]


def _packet_tile(frame: ClusterFrame) -> _Tile:
    """Return the tile of the packets that all nodes send per second."""
    titles = "Packets sent", "Packets"
    current = (node_frame for node_frame in frame.nodes if node_frame.fresh)
    rates = [node_frame.packets for node_frame in current if node_frame.packets]
    if not rates:
        return _Tile(titles, (UNKNOWN, "dim"), "")
    sent = sum(rate.sent_per_s for rate in rates)
    dropped = sum(rate.dropped_per_s for rate in rates)

    def past(sample: Sample) -> float | None:
        """Return the packets per second of all nodes in a sample; None if unknown."""
        known = [rate for rate in sample.packets if rate >= 0]  # this drops NaN, which is unknown
        return sum(known) if known else None

    value = f"{scaled(sent, width=7)}/s", "warn" if dropped else "strong"
    return _Tile(titles, value, f"{scaled(dropped, width=5)}/s dropped", past)


def _draw_tile(picture: Picture, tile: _Tile, size: Size) -> tuple[Row, ...]:
    """Draw a tile in a box: its value, its detail, and a small chart if there are rows left."""
    (text, style) = tile.value
    inner_width = size.inner_width
    chart_height = max(0, size.height - 4)  # less two borders, the value and the detail
    title = next(
        (choice for choice in tile.titles if len(choice) + FRAME_CELLS <= size.width),
        tile.titles[-1],
    )
    rows: list[Row] = [((f" {text}", style),), ((f" {tile.detail}", "dim"),)]
    if style == "alarm":  # an alarm fills the whole tile with its colour, and has no chart
        margin = [""] * (chart_height // 2)
        texts = (*margin, text, tile.detail, *margin)
        rows = [fit([(words.center(inner_width), style)], inner_width) for words in texts]
    elif tile.past is not None and chart_height:
        samples = picture.history.series(picture.now_ms, STEP_MS, inner_width - 2)
        # A sample without members is a gap in the history.
        values = [tile.past(sample) if sample.members else None for sample in samples]
        scale_max = nice_ceiling(max(filter(None, values), default=0))
        for line in range(chart_height, 0, -1):
            rows.append(
                (
                    (
                        " "
                        + "".join(column(value, scale_max, chart_height, line) for value in values),
                        "calm",
                    ),
                )
            )
    return box([(title, "title")], rows, size.width, size.height)


def _leader_tile(picture: Picture, frame: ClusterFrame, group: int) -> _Tile:
    """Return the leader's tile, such as "▲ n2 term 3", or an alarm if the group cannot commit."""
    # More specific titles go in front, and the first one that fits is shown.
    titles: tuple[str, ...] = ("Leader",)
    if frame.groups > 1:
        titles = (f"Leader of group {group}", *titles)
    frame = frame.serving()
    titles = (*(f"Leader of {part.name}" for part in frame.parts if part.name), *titles)
    if not has_roles(frame):
        return _Tile(titles, (UNKNOWN, "dim"), frame.kind.words.no_roles_short)
    if are_roles_inferred(frame):
        titles = (f"Leader ({INFERRED})", *titles)
    if any(not part.needs_majority for part in frame.parts) and frame.leaders():
        return _without_quorum(frame, titles)
    if frame.is_leader_unknown(group):
        return _Tile(titles, ("unknown", "stale"), "status is late")
    leader = frame.leader(group)
    has_quorum = not frame.lacks_quorum(group)
    if leader is None or (state := frame.node(leader).group(group)) is None:
        if has_quorum and is_handing_over(picture, group):
            return _Tile(titles, (HANDING_OVER, "starting"), "")
        detail = leaderless(picture, group).strip() if has_quorum else "NO QUORUM"
        return _Tile(titles, ("NO LEADER", "alarm"), detail)
    text = f"{ROLES['leader'].sign} {frame.names(leader)} term {state.term or UNKNOWN}"
    if not has_quorum or frame.is_leader_cut_off(group):
        return _Tile(titles, (text, "alarm"), "NO QUORUM")
    if not frame.node(leader).fresh:
        return _Tile(titles, (text, "leader"), "status is late")
    reached_count = sum(_gets_entries(frame, group, leader, node) for node in frame.present(group))
    style = "leader" if reached_count >= frame.quorum(group) else "alarm"
    voters = len(frame.deciding(group))
    return _Tile(
        titles,
        (text, style),
        f"reaches {reached_count} of {voters}" if reached_count < voters else "",
    )


def _without_quorum(frame: ClusterFrame, titles: tuple[str, ...]) -> _Tile:
    """Return the leader's tile for a part that needs no majority: it is sharded, or its leaders are elected elsewhere.

    The tile lists all leaders, and is an alarm if there are too many or too few.
    """
    # Terms tell a deposed leader from the current one, so only without terms are extra leaders an alarm.
    has_terms = any(frame.node(node).knows("term") for node in frame.claimants())
    too_many = () if has_terms else rivals(frame)
    text = f"{ROLES['leader'].sign} {frame.names.join(too_many or frame.leaders(), ' ')}"
    if too_many:
        return _Tile(titles, (text, "alarm"), f"{len(too_many)} LEADERS")
    if missing := missing_leaders(frame):
        return _Tile(titles, (text, "alarm"), f"{missing} MISSING")
    return _Tile(titles, (text, "leader"), f"{len(frame.healthy())} of {len(frame.nodes)} healthy")


def _gets_entries(frame: ClusterFrame, group: int, leader: int, node: int) -> bool:
    """Tell whether a node has the leader's new entries: it is the leader, or no fault cuts its Appends and it is not stuck.

    A follower that only answers heartbeats counts as present, but does not help to commit.
    """
    is_cut = any(fault.cuts_appends(leader, node) for fault in frame.faults)
    return node == leader or not (is_cut or group in frame.node(node).stuck)


def _commit_tile(picture: Picture, frame: ClusterFrame, group: int) -> _Tile:
    """Return the tile of the commit index and its growth per second."""
    rate = picture.history.commit_rate(group, picture.now_ms)
    return _Tile(
        ("Commit index", "Commit"),
        (count(commit_index(frame, group)), "strong"),
        "" if rate is None else f"+{scaled(rate, width=7)}/s",
        lambda sample: picture.history.commit_rate(group, sample.unix_ms),
    )


def _batching_tile(context: NodeContext) -> _Tile:
    """Return the tile of one node's entries per fsync. Its chart shows each moment's leader, or else this node."""
    name = context.name
    node = context.node
    group = context.view.group
    is_idle = context.rates is not None and not context.syncs
    # A cell is (text, style).
    rate = "no fsync now" if is_idle else f"{cells.fsyncs(context)[0]} fsyncs/s"
    return _Tile(
        ("Entries per fsync", "Per fsync"),
        cells.per_fsync(context),
        f"{name}: {rate}" if context.rates else "",
        lambda sample: sample.entries_per_fsync(sample.leader(group) or node),
    )


def _written_tile(frame: ClusterFrame) -> _Tile:
    """Return the tile of the MB/s that all nodes together write to their logs."""
    titles = ("Written to logs", "Logs")
    wal = figures_of(frame).wal_bytes_per_s
    reporting = [node_frame for node_frame in frame.nodes if node_frame.snapshot]
    # A user's program has a log only once it uses raftdeck's `wal` service.
    if reporting and all(lacks_wal(node_frame, frame.kind) for node_frame in reporting):
        return _Tile(titles, (UNKNOWN, "dim"), "no node uses wal")
    if wal is None:
        return _Tile(titles, (UNKNOWN, "dim"), "")
    value = f"{megabytes(wal)} MB/s", "strong"
    return _Tile(titles, value, "all nodes together", lambda sample: sample.figures.wal_bytes_per_s)
