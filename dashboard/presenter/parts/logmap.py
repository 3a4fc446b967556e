"""The log map: one line per node, with the last digit of the term for each part of the log.

A cell shows the first of its entries, so a column is the same index in every line, and Raft's rules hold for what is drawn.
┃ is the commit index; entries to the right of it are not committed. What the leader knows about a follower: •
is its match index, if that is behind the log shown, and ▸ its next index. ░ is a part that is only in the
snapshot. · marks entries whose term the node did not report. Once a log has been compacted, each line ends with
its first index.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

from cluster.emulator.status.columns import commit_index, is_outdated, proven_state
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.symbols import has_roles, standings
from dashboard.presenter.parts.bars import merged
from dashboard.presenter.text import Row, Span, box, count, fit, scaled
from dashboard.presenter.view import Picture, Size, View, nodes_shown
from node.status.metrics import GroupSnapshot, PeerSnapshot

NAME_CELLS: Final = 7
CELLS_MIN: Final = 8
BEGINNINGS_FROM: Final = 34
"""A narrower map has no room to say where each log begins."""
TERM_STYLES: Final = 6
_TITLE_CELLS: Final = len("╭─ Logs ╮")
SPAN_MS: Final = 20_000
"""The map covers at least the entries of this time, so that its scale does not follow every batch."""


class _Scale(NamedTuple):
    """The part of the log that is drawn: `step` indexes per cell from `first` on."""

    first: int
    step: int
    cells: int

    def cell(self, index: int) -> int:
        """Return the cell of an index. It is below 0 or above `cells` if the index is outside."""
        return (index - self.first) // self.step

    def first_of(self, cell: int) -> int:
        """Return the index that a cell shows."""
        return self.first + cell * self.step

    def last_of(self, cell: int) -> int:
        """Return the last index of a cell."""
        return self.first + (cell + 1) * self.step - 1


def log_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the log map in a box of exactly `size`. The row of indexes is left out if a node needs its place."""
    title: list[Span] = [("Logs", "title")]
    frame = picture.frame
    if frame is None:
        return box(title, [], size.width, size.height)
    # The system has no Raft log, or it is a real server whose API reports no commit index.
    if not has_roles(frame) or (frame.kind.is_polled and commit_index(frame, view.group) is None):
        where = f" in the part {frame.serving().parts[0].name}" if frame.parts[1:] else ""
        words = f" – {frame.kind.words.no_log}{where}"
        return box(title, [((words, "dim"),)], size.width, size.height)
    inner = size.inner_width
    room = size.inner_height
    first_indexes = _beginnings(frame, view.group) if inner >= BEGINNINGS_FROM else {}
    # Drop the first indexes if they would leave too little room for the logs.
    if inner - NAME_CELLS - max(map(len, first_indexes.values()), default=0) <= CELLS_MIN + 1:
        first_indexes = {}
    log_width = inner - NAME_CELLS - max(map(len, first_indexes.values()), default=1)
    # One cell of each line is for the commit mark.
    scale = _scale(picture, frame, view.group, max(CELLS_MIN, log_width - 1))
    nodes = nodes_shown(frame, view, room)
    title.append((_legend(frame, nodes, scale, size.width - _TITLE_CELLS), "dim"))
    rows = [_ruler(scale, inner)] if room > len(nodes) else []
    leader = frame.leader(view.group)
    standing = standings(frame, view.group)
    leader_state = None if leader is None else frame.node(leader).group(view.group)
    for node_frame in nodes:
        sign, _, style = standing[node_frame.node]
        state = proven_state(frame, node_frame, view.group) if node_frame.knows("commit") else None
        name = ((f" {sign}", style), (f" {frame.names(node_frame.node):<4}", "text"))
        log_spans = _log(frame, node_frame, state, leader_state, scale)
        log = fit(log_spans, log_width if first_indexes else log_width + 1)
        rows.append((*name, *log, (first_indexes.get(node_frame.node, ""), "dim")))
    return box(title, rows, size.width, size.height)


def _legend(frame: ClusterFrame, nodes: Sequence[NodeFrame], scale: _Scale, room: int) -> str:
    """Return the legend for the map's title: the longest form that fits `room`.

    If a cell stands for several entries, their number is always given.
    """
    legends = ["digit = term, ┃ = commit"] if frame.kind.reports_log else []
    legends.append("┃ = commit")
    if len(nodes) < len(frame.nodes):
        shown = f"{frame.names(nodes[0].node)}-{frame.names(nodes[-1].node)} shown"
        legends = [f"{shown} · ┃ = commit", shown]
    if scale.step == 1:
        return f"  {legends[0]}"
    step = scaled(scale.step, width=6)
    texts = [
        f"  {step}{unit} per cell · {legend}" for legend in legends for unit in (" entries", "")
    ]
    return next(
        (text for text in texts if len(text) <= room), f"  {scaled(scale.step, width=4)} per cell"
    )


def _beginnings(frame: ClusterFrame, group: int) -> dict[int, str]:
    """Return a text with the first index of each log, by node; empty if no log has been compacted.

    It shows why a node needs a snapshot: its log ends before the leader's begins.
    """
    starts = {
        node_frame.node: state.start
        for node_frame in frame.nodes
        if (state := node_frame.last_group(group))
    }
    if not (frame.kind.reports_log and any(starts.values())):
        return {}
    return {node: f" first index {scaled(start + 1, width=7)} " for node, start in starts.items()}


def term_at(state: GroupSnapshot, index: int) -> int | None:
    """Return the term of an entry; None if the node did not report it."""
    # `state.log` is flat: first index, term, first index, term, with one pair for each run of equal terms.
    run = bisect_right(state.log[0::2], index) - 1
    return state.log[2 * run + 1] if run >= 0 else None


def _scale(picture: Picture, frame: ClusterFrame, group: int, cells: int) -> _Scale:
    """Choose the range of indexes that the map draws in `cells` cells.

    The range includes the newest entry, the lowest commit index, and the entries of the last `SPAN_MS`.
    """
    states = [
        state for node_frame in frame.nodes if (state := node_frame.last_group(group)) is not None
    ]
    if not states:
        return _Scale(1, 1, cells)
    newest = max(state.last for state in states)
    lowest = min(state.commit for state in states)
    past = picture.history.between(picture.now_ms - SPAN_MS, picture.now_ms)
    if past and group < len(past[0].high):
        # `high` is the highest commit index that was known at that time.
        lowest = min(lowest, past[0].high[group])
    wanted = max(newest - lowest, 1) * 4 // 3  # with a margin of a third
    step = 1
    while step * cells < wanted:
        step = _next_step(step)
    # The right edge moves in steps of a tenth, so that the digits do not change with every frame.
    stride = step * max(1, cells // 10)
    end = (newest // stride + 1) * stride
    return _Scale(max(1, end - step * cells + 1), step, cells)


def _next_step(step: int) -> int:
    """Return the next of 1, 2, 5, 10, 20, 50, and so on."""
    first = int(str(step)[0])
    return step * 5 // 2 if first == 2 else step * 2


def _ruler(scale: _Scale, inner: int) -> Row:
    """Return the row that names the first and the last index of the map."""
    left = count(scale.first)
    right = count(scale.last_of(scale.cells - 1))
    line = left.ljust(scale.cells - len(right)) + right
    if scale.cells <= 24:  # too narrow for a number at each end
        line = f"{left} … {right}"
        line = line if len(line) <= inner - NAME_CELLS else f"… {right}"
    return fit([(" index ", "dim"), (line, "dim")], inner)


def _log(
    frame: ClusterFrame,
    node_frame: NodeFrame,
    state: GroupSnapshot | None,
    leader_state: GroupSnapshot | None,
    scale: _Scale,
) -> list[Span]:
    """Draw one node's log. If the node's status is not current, the log is dim and lacks the match and next marks."""
    if state is None:
        return [("– no report", "dim")]
    if state.last < scale.first:
        return [(f"← ends at {count(state.last)}" if state.last else "empty", "dim")]
    if not node_frame.fresh or is_outdated(frame, node_frame, state):
        return [("".join(text for text, _ in _cells(state, None, scale)), "dim")]
    return merged(_cells(state, _peer(leader_state, node_frame.node), scale))


def _peer(leader_state: GroupSnapshot | None, node: int) -> PeerSnapshot | None:
    """Return what the leader knows about a follower; None without a leader."""
    if leader_state is None:
        return None
    return next((peer for peer in leader_state.peers if peer.node == node), None)


def _cells(state: GroupSnapshot, peer: PeerSnapshot | None, scale: _Scale) -> list[Span]:
    """Draw a log as one span for each cell, plus the commit mark after the last committed entry.

    `peer` is the leader's progress for this node, and adds the marks for its match and next index.
    """
    commit_cell = scale.cell(state.commit)
    spans: list[Span] = []
    for cell in range(scale.cells):
        index = scale.first_of(cell)
        if index > state.last:
            spans.append((" ", "text"))
        elif index <= state.start:
            spans.append(("░", "dim"))
        else:
            term = term_at(state, index)
            sign, style = ("·", "dim") if term is None else (str(term % 10), term_style(term))
            spans.append((sign, style if cell <= commit_cell else f"{style} uncommitted"))
    if commit_cell < -1:  # the commit mark would be left of the map
        spans[0] = ("←", "warn")
    elif commit_cell + 1 < scale.cells:
        spans.insert(commit_cell + 1, ("┃", "commit"))
    else:
        spans.append(("┃", "commit"))
    if peer is not None:
        match_cell = scale.cell(peer.match)
        last_cell = scale.cell(state.last)
        if match_cell < last_cell:
            # The commit mark has moved the uncommitted cells one to the right.
            _mark(spans, match_cell + 1 if peer.match > state.commit else match_cell, "•")
        next_cell = scale.cell(peer.next)
        if next_cell > last_cell:
            _mark(spans, next_cell + 1, "▸")
    return spans[: scale.cells + 1]


def _mark(cells: list[Span], index: int, sign: str) -> None:
    """Put a sign into a cell, unless that is outside the map or has the commit mark."""
    if 0 <= index < len(cells) and cells[index][0] != "┃":
        cells[index] = (sign, "mark")


def term_style(term: int) -> str:
    """Return the style of a term's digits: six colours in turn, as in RaftScope."""
    return f"term{term % TERM_STYLES}"
