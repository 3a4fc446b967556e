"""Logs as the Raft paper draws them: a box for each entry, with its term and content, below its index.

       1       2       3
    ┌─ 1 ─┐ ┌─ 1 ─┐┃┌╌ 2 ╌┐      the commit mark follows the last committed entry
    └no-op┘ └ x←3 ┘┃└ y←1 ┘

A box is always one entry. If not all entries fit, the ends and commit indexes of the logs are kept, and …
stands for the others. A cell is one character position of the terminal.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, NamedTuple

from cluster.common.text import widths
from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.parts.bars import merged, side_by_side
from dashboard.presenter.parts.logmap import term_at, term_style
from dashboard.presenter.text import Row, Span, clip, count, printable
from node.status.metrics import GroupSnapshot

CONTENT_CELLS: Final = (25, 12, 8, 5)
"""Contents are cut to the first of these widths with which the important entries fit."""
NEWEST_WANTED: Final = 3
BOX_ROWS_MAX: Final = 4
_LEFT_OUT: Final = "… "
_BOX_MARGIN_CELLS: Final = 3
"""The two sides of a box, and the place for the commit mark behind it."""


class Log(NamedTuple):
    """The newest known log of a node. It `is_old` if the node is dead or does not answer."""

    state: GroupSnapshot
    is_old: bool
    has_terms: bool = True
    has_commit: bool = True
    """These two are false until a lesson has explained terms and commits."""

    def term(self, index: int) -> int | None:
        """Return the term of an entry; None if the node did not report it."""
        return term_at(self.state, index)

    def content(self, index: int) -> str:
        """Return what an entry does; empty if the node did not report it."""
        if index <= self.state.start:
            return "snapshot"
        contents = self.state.contents
        # `contents` covers only the newest entries, and ends with the last one.
        back = self.state.last - index
        return printable(contents[-1 - back]) if 0 <= back < len(contents) else ""


class Grid(NamedTuple):
    """The layout that all logs share. `cells` maps each drawn index to the inner width of its box, in order.

    `rows` is the height of a box.
    """

    cells: dict[int, int]
    rows: int

    def skips(self, index: int) -> bool:
        """Tell whether the entry before this one is left out."""
        return index > 1 and index - 1 not in self.cells

    @property
    def width(self) -> int:
        """The cells of the longest log, with a place for the commit mark on both sides of each box."""
        boxes = sum(inside + _BOX_MARGIN_CELLS for inside in self.cells.values())
        gaps = sum(map(self.skips, self.cells))
        return 1 + boxes + gaps * len(_LEFT_OUT)


def grid_for(logs: Sequence[Log], width: int, rows: int) -> Grid:
    """Choose the entries that are drawn in `width` cells, and the widths of their boxes.

    The end and the commit index of each log, and the newest entries, come first. Contents are shortened until those
    fit. Other entries fill the remaining room, newest first.
    """
    # Old logs come first, so their ends and commit indexes are chosen before those of current logs.
    states = [log.state for log in sorted(logs, key=lambda log: not log.is_old)]
    ends = [state.last for state in states]
    commits = [state.commit for state in states]
    newest = max(ends, default=0)
    newest_first = range(newest, 0, -1)
    wanted = [newest, min(ends, default=0), max(commits, default=0), *ends, *commits]
    # Drop duplicates, and index 0, which is no entry.
    wanted = [index for index in dict.fromkeys([*wanted, *newest_first[:NEWEST_WANTED]]) if index]
    grid = Grid({}, rows)
    for content_max in CONTENT_CELLS:
        grid = _filled(logs, chain(wanted, newest_first), width, rows, content_max)
        if grid.cells.keys() >= set(wanted):
            break
    # High boxes get a space on both sides of their text, if there is room.
    padded = Grid({index: cells + 2 for index, cells in grid.cells.items()}, rows)
    return padded if rows > 2 and padded.width <= width else grid


def _filled(
    logs: Sequence[Log], indexes: Iterable[int], width: int, rows: int, content_max: int
) -> Grid:
    """Return a grid with as many of `indexes`, taken in order, as fit into `width`.

    Each box is wide enough for that entry in every log, but a content gets at most `content_max` cells.
    """
    cells: dict[int, int] = {}
    for index in (index for index in indexes if index not in cells):
        with_entry = [log for log in logs if index <= log.state.last]
        term_width = max((len(str(log.term(index) or 0)) for log in with_entry), default=1)
        content_width = min(
            content_max, max((widths.cells(log.content(index)) for log in with_entry), default=0)
        )
        if rows > 1:
            inside = max(term_width + 4, content_width)  # the top edge is "─ 1 ─"
        else:
            inside = term_width + 1 + content_width if content_width else term_width
        # The index above a box must fit too, and may also use the width of the box's two sides.
        with_index = cells | {index: max(inside, len(count(index)) - 2)}
        if Grid(with_index, rows).width > width:
            break
        cells = with_index
    return Grid(dict(sorted(cells.items())), rows)


def index_row(grid: Grid) -> Row:
    """Return the row of indexes, each centred above its column of boxes."""
    text = ""
    for index, cells in grid.cells.items():
        if grid.skips(index):
            text += " " * len(_LEFT_OUT)
        text += " " + count(index).center(cells + 2)
    return ((text, "strong"),)


def box_rows(log: Log, grid: Grid) -> list[Row]:
    """Draw one log: a box for each entry in the grid, … for those left out, and ┃ after the commit index."""
    state = log.state
    middle = (grid.rows - 1) // 2
    shown = [index for index in grid.cells if index <= state.last]

    def words(text: str) -> list[Row]:
        """Return a text in the middle row of a box's height."""
        return [((text if y == middle else " " * len(text), "dim"),) for y in range(grid.rows)]

    if not shown:
        return words(f" ends at {count(state.last)}" if state.last else " empty log")
    space = words(" ")
    mark = space
    if log.has_commit:
        mark = [(("┃", "dim" if log.is_old else "commit"),)] * grid.rows
    # Each piece is a column of rows. With nothing committed, the commit mark precedes the first entry.
    pieces = [space if state.commit else mark]
    previous = 0
    for index in [*shown, state.last + 1]:  # the last turn draws only a final ellipsis
        if index > previous + 1:
            # If the commit index is among the entries left out, the mark follows the ellipsis.
            pieces += words("…"), mark if previous < state.commit < index else space
        if index <= state.last:
            pieces += _box(log, index, grid), mark if index == state.commit else space
        previous = index
    return [tuple(merged(row)) for row in side_by_side(*pieces)]


def _box(log: Log, index: int, grid: Grid) -> list[Row]:
    """Draw one entry with its term and content, in `grid.rows` rows.

    A committed entry has a solid border, and an uncommitted one a dashed border. In a single row, they are [entry]
    and (entry).
    """
    cells = grid.cells[index]
    term = log.term(index)
    content = log.content(index)
    term_text = UNKNOWN if term is None else str(term)
    is_committed = index <= log.state.commit or not log.has_commit
    edge_style = "bar" if term is None else term_style(term)
    if log.is_old:
        edge_style = "dim"
    fill_style = f"{edge_style} block" if is_committed and not log.is_old else edge_style
    if not log.has_terms:
        term_text = ""
        edge_style = "dim" if log.is_old else "bar"
        fill_style = "dim" if log.is_old else "text"
    label = f" {term_text} " if term_text else ""
    if grid.rows == 1:
        text = f"{term_text} {_shortened(content, cells - len(term_text) - 1)}".strip()
        text = widths.ljust(text, cells) if content else widths.center(text, cells)
        return [((f"[{text}]" if is_committed else f"({text})", fill_style),)]
    line, side = "─│" if is_committed else "╌┊"
    content = _shortened(content, cells)

    def row(ends: str, inside: Span, pad: str) -> Row:
        """Return a row of the box: `inside` centred between the two `ends`, filled with `pad`."""
        left, odd = divmod(cells - widths.cells(inside[0]), 2)
        return (
            (ends[0] + pad * left, edge_style),
            inside,
            (pad * (left + odd) + ends[1], edge_style),
        )

    if grid.rows == 2:
        if content:
            content = widths.center(content, min(cells, widths.cells(content) + 2))
        return [row("┌┐", (label, fill_style), line), row("└┘", (content, edge_style), line)]
    title = ""
    texts = [term_text, content]
    if grid.rows < BOX_ROWS_MAX and content:  # with one row inside, the term moves to the edge
        title = label
        texts = [content]
    elif grid.rows < BOX_ROWS_MAX:
        texts = [term_text]
    body = [row(side * 2, (widths.center(text, cells), fill_style), " ") for text in texts]
    return [row("┌┐", (title, edge_style), line), *body, row("└┘", ("", edge_style), line)]


def _shortened(content: str, cells: int) -> str:
    """Shorten an entry's content, such as "key←value", to `cells`.

    The key is cut first, because the value usually tells entries apart. A value that is only a
    size, such as "(100 B)", is dropped before that.
    """
    key, arrow, value = content.partition("←")
    if not arrow:
        return clip(content, cells)
    is_too_long = widths.cells(content) > cells
    if is_too_long and re.fullmatch(r"\(\d+ B\)", value):
        value = "…"
    beside_value = cells - widths.cells(value)
    if is_too_long and 0 <= beside_value < 3 and value != "…":  # no room for a key and the arrow
        return clip(value, cells)
    # The key gets what the value leaves, but at least a third of the width.
    key_width = max(2, cells // 3, beside_value - len(arrow))
    return clip(clip(key, key_width) + arrow + value, cells)
