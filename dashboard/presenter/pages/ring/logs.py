"""Logs as the Raft paper draws them: a box for each entry, with its term and content, below its index.

       1       2       3
    ┌─ 1 ─┐ ┌─ 1 ─┐┃┌╌ 2 ╌┐      the commit mark follows the last committed entry
    └no-op┘ └ x←3 ┘┃└ y←1 ┘

A box is always one entry. If not all fit, those stay at which the logs differ, and … stands for the others.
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
        back = self.state.last - index
        return printable(contents[-1 - back]) if 0 <= back < len(contents) else ""


class Grid(NamedTuple):
    """The indexes that are drawn, in order, with the cells inside their boxes; and the rows of a box."""

    cells: dict[int, int]
    rows: int

    def skips(self, index: int) -> bool:
        """Tell whether the entry before this one is left out."""
        return index > 1 and index - 1 not in self.cells

    @property
    def width(self) -> int:
        """The cells of the longest log, with a place for the commit mark on both sides of each box."""
        return 1 + sum(n + 3 + len(_LEFT_OUT) * self.skips(at) for at, n in self.cells.items())


def grid_for(logs: Sequence[Log], width: int, rows: int) -> Grid:
    """Choose the entries that are drawn in `width` cells."""
    states = [log.state for log in sorted(logs, key=lambda log: not log.is_old)]
    ends = [state.last for state in states]
    commits = [state.commit for state in states]
    newest = max(ends, default=0)
    tail = range(newest, 0, -1)
    wanted = [newest, min(ends, default=0), max(commits, default=0), *ends, *commits]
    wanted = [index for index in dict.fromkeys([*wanted, *tail[:NEWEST_WANTED]]) if index]
    grid = Grid({}, rows)
    for most in CONTENT_CELLS:
        grid = _filled(logs, chain(wanted, tail), width, rows, most)
        if grid.cells.keys() >= set(wanted):
            break
    padded = Grid({index: cells + 2 for index, cells in grid.cells.items()}, rows)
    return padded if rows > 2 and padded.width <= width else grid


def _filled(logs: Sequence[Log], indexes: Iterable[int], width: int, rows: int, most: int) -> Grid:
    cells: dict[int, int] = {}
    for index in (index for index in indexes if index not in cells):
        having = [log for log in logs if index <= log.state.last]
        term = max((len(str(log.term(index) or 0)) for log in having), default=1)
        content = min(most, max((widths.cells(log.content(index)) for log in having), default=0))
        inside = max(term + 4, content) if rows > 1 else term + bool(content) + content
        more = cells | {index: max(inside, len(count(index)) - 2)}
        if Grid(more, rows).width > width:
            break
        cells = more
    return Grid(dict(sorted(cells.items())), rows)


def index_row(grid: Grid) -> Row:
    """Return the indexes, each above its boxes."""
    labels = (
        " " * (1 + len(_LEFT_OUT) * grid.skips(index)) + count(index).center(cells + 2)
        for index, cells in grid.cells.items()
    )
    return (("".join(labels), "strong"),)


def box_rows(log: Log, grid: Grid) -> list[Row]:
    """Return the rows of one log."""
    state = log.state
    middle = (grid.rows - 1) // 2
    shown = [index for index in grid.cells if index <= state.last]

    def words(text: str) -> list[Row]:
        return [((text if at == middle else " " * len(text), "dim"),) for at in range(grid.rows)]

    if not shown:
        return words(f" ends at {count(state.last)}" if state.last else " empty log")
    mark: list[Row] = [(("┃", "dim" if log.is_old else "commit"),)] * grid.rows
    mark = mark if log.has_commit else words(" ")
    pieces = [words(" ") if state.commit else mark]
    for before, index in zip([0, *shown], [*shown, state.last + 1], strict=True):
        if index > before + 1:
            pieces += words("…"), mark if before < state.commit < index else words(" ")
        if index <= state.last:
            pieces += _box(log, index, grid), mark if index == state.commit else words(" ")
    return [tuple(merged(row)) for row in side_by_side(*pieces)]


def _box(log: Log, index: int, grid: Grid) -> list[Row]:
    cells = grid.cells[index]
    term = log.term(index)
    content = log.content(index)
    number = UNKNOWN if term is None else str(term)
    is_committed = index <= log.state.commit or not log.has_commit
    edge = "dim" if log.is_old else "bar" if term is None else term_style(term)
    fill = f"{edge} block" if is_committed and not log.is_old else edge
    if not log.has_terms:
        number = ""
        edge = "dim" if log.is_old else "bar"
        fill = "dim" if log.is_old else "text"
    label = number and f" {number} "
    if grid.rows == 1:
        text = f"{number} {_shortened(content, cells - len(number) - 1)}".strip()
        text = widths.ljust(text, cells) if content else widths.center(text, cells)
        return [((f"[{text}]" if is_committed else f"({text})", fill),)]
    line, side = "─│" if is_committed else "╌┊"
    content = _shortened(content, cells)

    def row(ends: str, inside: Span, pad: str) -> Row:
        left, odd = divmod(cells - widths.cells(inside[0]), 2)
        return (ends[0] + pad * left, edge), inside, (pad * (left + odd) + ends[1], edge)

    if grid.rows == 2:
        content = content and widths.center(content, min(cells, widths.cells(content) + 2))
        return [row("┌┐", (label, fill), line), row("└┘", (content, edge), line)]
    title = ""
    texts = [number, content]
    if grid.rows < BOX_ROWS_MAX:
        title, texts = (label, [content]) if content else ("", [number])
    body = [row(side * 2, (widths.center(text, cells), fill), " ") for text in texts]
    return [row("┌┐", (title, edge), line), *body, row("└┘", ("", edge), line)]


def _shortened(content: str, cells: int) -> str:
    """Cut the key of a put before its value, which usually tells the entries apart. A mere size goes first."""
    key, arrow, value = content.partition("←")
    if widths.cells(content) > cells and re.fullmatch(r"\(\d+ B\)", value):
        value = "…"
    if (
        arrow
        and widths.cells(content) > cells
        and 0 < cells - widths.cells(value) + 1 < 4
        and value != "…"
    ):
        return clip(value, cells)
    if arrow:
        content = clip(key, max(2, cells // 3, cells - 1 - widths.cells(value))) + arrow + value
    return clip(content, cells)
