"""The table of nodes, in full and in brief: what each node reports beside what the kernel says.

Each column has a rank, and a narrow screen shows only the columns with the lowest ranks.

A `NodeContext` is one node at the shown moment. The spark is the small chart of applied entries per second at
the end of each row. `inner` is the width inside the table's box.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import ceil
from typing import Final

from cluster.emulator.status import columns as declared
from cluster.emulator.status.columns import Column
from cluster.emulator.status.faults import FaultTruth, without_duration
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.symbols import event_sign, has_roles
from dashboard.presenter.history import Sample
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import BLOCKS, nice_ceiling, sparkline
from dashboard.presenter.parts.cells import TIMER_WIDTH, NodeContext, is_slow, node_contexts
from dashboard.presenter.text import (
    Align,
    Row,
    Span,
    box,
    clip,
    fit,
    highlighted,
    rule,
    scaled,
    width_of,
)
from dashboard.presenter.view import Picture, Size, View, nodes_shown
from node.status.metrics import MapSnapshot

SPARK_STEP_MS: Final = 1_000
SPARK_CELLS_MAX: Final = 60
WORD_CELLS: Final = 16
"""Width of a node with its role, as ◐ n11 CANDIDATE, on the smallest screens."""
_NAME_CELLS: Final = 7
"""Width of a node without its role's word."""
_BRIEF_CELLS_MIN: Final = 5
_SPARK_CELLS_MIN: Final = 7
_RANK_MAX: Final = 9
NOTE_CELLS_MIN: Final = 7
TITLE_FRAME_CELLS: Final = 5
"""What a box draws around its title."""
_OF_ROLES: Final = (declared.TERM, declared.VOTE, declared.LAST, declared.COMMIT, declared.BEHIND)
_NOTES: Final = Column("", "a note on the role")


@dataclass(frozen=True, slots=True)
class _Column:
    """The place of a declared column in this table. With `rank` 0 it is always shown."""

    of: Column
    width: int
    rank: int
    align: Align = "right"

    @property
    def title(self) -> str:
        """The column's title, in two lines if it has such a form."""
        return self.of.lines or self.of.title

    def cell(self, context: NodeContext) -> Span:
        """Return this column's text and style for a node."""
        return cells.notes(context) if self.of is _NOTES else cells.CELLS[self.of](context)


def node_rows(picture: Picture, view: View, size: Size, *, boxed: bool) -> tuple[Row, ...]:
    """Return the table of nodes in exactly `size`, in a box or under a line. Its title names the active faults."""
    frame = picture.frame
    if frame is None:
        return tuple(fit([], size.width) for _ in range(size.height))
    inner = size.inner_width if boxed else size.width
    contexts = node_contexts(picture, frame, view)
    note_cells = max(len(cells.notes(context)[0]) for context in contexts.values())
    columns, spark_width = _fitting_columns(inner, frame, note_cells)
    rows = _titles(columns, spark_width, inner)
    past = picture.history.series(picture.now_ms, SPARK_STEP_MS, spark_width)
    ceiling = _ceiling(past)
    # The column titles take two rows, and the box two more or the line one.
    shown = nodes_shown(frame, view, size.height - (4 if boxed else 3))
    for node_frame in shown:
        values = [sample.applied_per_s(node_frame.node) for sample in past]
        rows.append(
            _row(contexts[node_frame.node], columns, sparkline(values, ceiling, len(past)), inner)
        )
    title: list[Span] = [("Nodes", "title")]
    if len(shown) < len(frame.nodes):
        title += [(f"  {frame.names(shown[0].node)}-{frame.names(shown[-1].node)} shown", "dim")]
    title += fault_spans(frame.faults, size.width - width_of(title) - TITLE_FRAME_CELLS)
    summary = f"  {map_summary(frame)}".rstrip()
    summary_fits = width_of(title) + len(summary) + TITLE_FRAME_CELLS <= size.width
    # Without faults in the title, a summary that is too long may be cut.
    if summary and (summary_fits or not frame.faults):
        title += [(summary, "dim")]
    if boxed:
        note = f"applied: 0 to {scaled(ceiling, width=6)}/s" if has_roles(frame) else ""
        return box(title, rows, size.width, size.height, note)
    blank = fit([], size.width)
    return (rule(title, size.width), *rows, *[blank] * size.height)[: size.height]


def fault_spans(faults: Sequence[FaultTruth], room: int) -> list[Span]:
    """Name the active faults, newest first, and count those that do not fit.

    Many faults, such as those of clients, change no cell of the table.
    """
    spans: list[Span] = []
    for shown, fault in enumerate(reversed(faults)):
        sign, style = event_sign("stopped") if fault.action == "stop" else ("!", "warn")
        text = f"  {sign} {without_duration(fault.text)}"
        time_left = "" if fault.left_ms is None else f" ({ceil(fault.left_ms / 1_000)} s left)"
        more = f"  +{len(faults) - shown} more"
        # Unless this fault is the last, keep room for the "+N more" that may follow it.
        free = (
            room - width_of(spans) - len(time_left) - (len(more) if shown + 1 < len(faults) else 0)
        )
        if spans and len(text) > free:
            return [*spans, (more, "warn")]
        spans.append((clip(text, max(1, free)) + time_left, style))
    return spans


def is_tiny(frame: ClusterFrame, size: Size) -> bool:
    """Tell whether a page is too small for its table, and must show `brief_rows` instead.

    A slow cluster needs a little more width, for the seconds of its timers.
    """
    return size.width < (62 if is_slow(frame) else 60) or size.height < 10


def brief_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return every node as sign, number and (if there is room) word, for the smallest screens."""
    frame = picture.frame
    if frame is None:
        return tuple(fit([], size.width) for _ in range(size.height))
    node_width = _brief_width(frame, size)
    rows: list[Row] = []
    per_row = max(1, size.width // node_width)
    contexts = node_contexts(picture, frame, view)
    for start in range(0, len(frame.nodes), per_row):
        spans: list[Span] = []
        for node_frame in listed(frame)[start : start + per_row]:
            words = _brief(contexts[node_frame.node], node_width)
            style = contexts[node_frame.node].standing.style
            text: Row = ((clip(words, node_width - 1).ljust(node_width - 1), style),)
            spans += [*highlighted(text, when=node_frame.node == view.selected), (" ", "text")]
        rows.append(fit(spans, size.width))
    blank = fit([], size.width)
    return (*rows, *[blank] * size.height)[: size.height]


def _brief_width(frame: ClusterFrame, size: Size) -> int:
    """Return the largest width per node with which all nodes fit into `size`."""
    widths = [WORD_CELLS, _NAME_CELLS]
    if is_slow(frame):
        widths.insert(0, WORD_CELLS + 3)  # with room for the timer
    for width in widths:
        if (size.width // width) * size.height >= len(frame.nodes):
            return width
    return _BRIEF_CELLS_MIN


def _brief(context: NodeContext, cell: int) -> str:
    """Return a node's sign, name and role for a width of `cell`, such as "▲ n1 leader". A narrow one drops the role.

    In a slow cluster, one bar character after the name shows the time left on the election timer.
    """
    sign = context.standing.sign
    word = context.standing.note or context.standing.role
    share = context.node_frame.timer_share(context.view.group) if is_slow(context.frame) else None
    bar = "" if share is None else BLOCKS[round(share * (len(BLOCKS) - 1))]
    if cell >= WORD_CELLS:
        return f"{sign} {context.name}{bar} {word}"
    words = f"{sign} {context.name}{bar}"
    if len(words) < cell or not bar:
        return words
    return f"{sign}{context.frame.names.digit(context.node)}{bar}"


def _fitting_columns(inner: int, frame: ClusterFrame, note_cells: int) -> tuple[list[_Column], int]:
    """Return the columns that fit into `inner` cells, and the width that is left for the small chart."""
    columns = list(_COLUMNS)
    if not frame.kind.exposes_timers:
        columns = _guest_columns(frame)
    elif is_slow(frame):
        # The last column is the timer. A slow one is always shown, with its seconds.
        columns[-1] = replace(columns[-1], width=TIMER_WIDTH, rank=0)
    if note_cells:
        # The notes get what the cursor and the columns of rank 0 leave. If that is no more than their minimum, they may
        # be dropped too.
        fixed_width = sum(column.width + 1 for column in columns if not column.rank)
        room = max(NOTE_CELLS_MIN, inner - 3 - fixed_width)
        notes_rank = 1 if room == NOTE_CELLS_MIN else 0
        columns.insert(2, _Column(_NOTES, min(note_cells, room), notes_rank, "left"))
    if part_width := max((len(system_part.name) for system_part in frame.parts), default=0):
        columns.insert(1, _Column(declared.PART, max(4, part_width), 0, "left"))
    if any(
        node_frame.snapshot and node_frame.snapshot.clock_offset_ns for node_frame in frame.nodes
    ):
        columns.append(_Column(declared.CLOCK, 6, 1))
    # Drop columns, highest rank first, until the spark fits. The cursor takes 2 cells, and each gap 1.
    for rank in range(_RANK_MAX, -1, -1):
        used = 2 + sum(column.width + 1 for column in columns)
        if inner - used >= _SPARK_CELLS_MIN or rank == 0:
            break
        columns = [column for column in columns if column.rank < rank]
    used = 2 + sum(column.width + 1 for column in columns)
    spark = max(0, min(SPARK_CELLS_MAX, inner - used)) if has_roles(frame) else 0
    return columns, spark


def _guest_columns(frame: ClusterFrame) -> list[_Column]:
    """Return the columns for a user's program or a real server, without those that such nodes cannot fill."""
    left_out = (declared.TIMER, declared.TIME_BEHIND, *(() if has_roles(frame) else _OF_ROLES))
    columns = [column for column in _COLUMNS if column.of not in left_out]
    if frame.has_watched_disks:
        columns = _with_watched_disks(columns, frame)
    if not frame.kind.reports_replies:
        unknown = (
            declared.VOTE,
            declared.TRAFFIC,
            *(() if frame.has_watched_disks else [declared.FSYNC_TIMES]),
        )
        return [column for column in columns if column.of not in unknown]
    return [*columns, _Column(declared.REPLIES, 7, 5)]


def _with_watched_disks(columns: list[_Column], frame: ClusterFrame) -> list[_Column]:
    """Replace the columns about the WAL with those about all files, for nodes whose file writes raftdeck observes.

    Entries per fsync stay if some node reports its entries.
    """
    of_logs = declared.WAL_RATE, declared.PER_FSYNC, declared.FSYNCS, declared.FSYNC_TIMES
    place = next(index for index, column in enumerate(columns) if column.of in of_logs)
    rest = [column for column in columns[place:] if column.of not in of_logs]
    entries = [_Column(declared.PER_FSYNC, 7, 6)] if cells.counts_entries(frame) else []
    return [*columns[:place], *_OF_DISKS, *entries, *rest]


def _titles(columns: list[_Column], spark: int, inner: int) -> list[Row]:
    """Return the two rows of column titles. `spark` is the width of the small chart at the right."""
    upper = [" "]
    lower = [" "]
    for column in columns:
        first_line, _, second_line = column.title.rpartition("\n")
        upper.append(_aligned(first_line, column))
        lower.append(_aligned(second_line, column))
    if spark >= _SPARK_CELLS_MIN:
        upper.append("applied")
        lower.append(f"per s, last {spark} s" if spark >= 16 else "per s")
    return [fit([(" ".join(titles), "dim")], inner) for titles in (upper, lower)]


def _row(context: NodeContext, columns: list[_Column], spark: str, inner: int) -> Row:
    """Return a node's row: the cursor, its value in each column, and its small chart."""
    chosen = context.node == context.view.selected
    spans: list[Span] = [("▸ " if chosen else "  ", "cursor")]
    for column in columns:
        text, style = column.cell(context)
        spans += [(_aligned(clip(text, column.width), column), style), (" ", "text")]
    return highlighted(fit([*spans, (spark, "spark")], inner), when=chosen)


def _aligned(text: str, column: _Column) -> str:
    """Pad a text to the width of its column."""
    return text.ljust(column.width) if column.align == "left" else text.rjust(column.width)


def _ceiling(past: list[Sample]) -> float:
    """Return the top of the sparks' scale: the leaders' highest rate of applied entries, rounded up.

    Followers count only while there is no leader, because one that catches up applies ten times as much and would
    flatten the other charts.
    """
    highest = 0.0
    for sample in past:
        leaders = {leader for leader, _, _ in sample.groups if leader} or sample.members
        highest = max([highest, *(sample.applied_per_s(node) or 0.0 for node in leaders)])
    return nice_ceiling(highest)


_COLUMNS: Final = (
    _Column(declared.NODE, 4, 0, "left"),
    _Column(declared.ROLE, 12, 0, "left"),
    _Column(declared.PROCESS, 8, 2, "left"),
    _Column(declared.TERM, 4, 0),
    _Column(declared.VOTE, 4, 6),
    _Column(declared.LAST, 9, 8),
    _Column(declared.COMMIT, 9, 0),
    _Column(declared.BEHIND, 7, 0),
    _Column(declared.TIME_BEHIND, 6, 4),
    _Column(declared.WAL_RATE, 6, 0),
    _Column(declared.PER_FSYNC, 7, 1),
    _Column(declared.FSYNCS, 6, 3),
    _Column(declared.FSYNC_TIMES, 9, 5),
    _Column(declared.TRAFFIC, 9, 4),
    _Column(declared.CPU, 3, 5),
    _Column(declared.MEMORY, 5, 7),
    _Column(declared.TIMER, 8, 9, "left"),
)

_OF_DISKS: Final = (
    _Column(declared.DISK_RATE, 6, 0),
    _Column(declared.UNSYNCED, 8, 1),
    _Column(declared.FSYNCS, 6, 1),
    _Column(declared.BYTES_PER_FSYNC, 8, 3),
    _Column(declared.FSYNC_TIMES, 9, 3),
)


def map_summary(frame: ClusterFrame) -> str:
    """Summarize the replicated map for the table's title: "[d] keys 120 · watches 2 · leases 0"; empty if unknown."""
    maps = [found for node_frame in frame.nodes if (found := _map_of(node_frame))]
    if not maps:
        return ""
    leader = frame.leader()
    shown = (leader and _map_of(frame.node(leader))) or maps[0]
    # Watches are counted on every node. The other numbers are the leader's, or else those of the first node.
    watchers = sum(snapshot.watchers for snapshot in maps)
    text = (
        f"[d] keys {scaled(shown.keys, width=7)} · watches {watchers:,} · leases {shown.leases:,}"
    )
    return (
        f"{text} · {shown.engine} writes {cells.amplification(shown)} so far"
        if shown.user_bytes
        else text
    )


def _map_of(node_frame: NodeFrame) -> MapSnapshot | None:
    """Return the metrics of a node's map; None if it has none, or if its status is old."""
    return (
        node_frame.snapshot.map
        if node_frame.fresh and node_frame.snapshot and node_frame.snapshot.map.engine
        else None
    )
