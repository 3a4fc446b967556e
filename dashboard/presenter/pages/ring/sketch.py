"""A grid of cells on which lines of any slope and pieces of text are drawn.

Lines consist of Braille dots. A cell has 2×4 of them, so the dots are about equally far apart in both directions.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from cluster.emulator.status.symbols import BRAILLE
from dashboard.presenter.text import Row, Span, one_cell, width_of
from dashboard.presenter.view import Size

Dot = tuple[int, int]
_BITS: Final = ((1, 2, 4, 64), (8, 16, 32, 128))
"""The bit of each dot in a Braille character, by column and row within a cell."""


class Area(NamedTuple):
    """A rectangle of cells."""

    x: int
    y: int
    width: int
    height: int

    @property
    def centre(self) -> Dot:
        """The dot in the middle of the area. A cell is 2 dots wide and 4 high."""
        return 2 * self.x + self.width, 4 * self.y + 2 * self.height

    def has(self, x: int, y: int) -> bool:
        """Tell whether a cell is inside."""
        return self.x <= x < self.x + self.width and self.y <= y < self.y + self.height


class Backdrop(NamedTuple):
    """The background of a sketch: a character and style for each cell, by row and column.

    Dots and labels avoid the cells that are `taken`. `wall` has the cells of the wall between a partition's sides.
    """

    cells: Sequence[Sequence[Span]]
    taken: frozenset[tuple[int, int]]
    wall: frozenset[tuple[int, int]]


def cell_of(dot: Dot) -> tuple[int, int]:
    """Return the column and the row of a dot."""
    return dot[0] // 2, dot[1] // 4


def line(start: Dot, end: Dot) -> list[Dot]:
    """Return the dots of a straight line."""
    dx, dy = end[0] - start[0], end[1] - start[1]
    steps = max(1, abs(dx), abs(dy))
    return [
        (round(start[0] + dx * step / steps), round(start[1] + dy * step / steps))
        for step in range(steps + 1)
    ]


class Sketch:
    """A drawing in progress. Text covers what was drawn before, and dots cover only dots of another style."""

    def __init__(self, size: Size, backdrop: Backdrop | None = None) -> None:
        self._size = size
        # The backdrop's cells, kept so that dots can take their background colour.
        self._ground = backdrop.cells if backdrop else None
        self._wall = backdrop.wall if backdrop else frozenset()
        blank = [[(" ", "text")] * size.width] * size.height
        self._cells: list[list[Span]] = [list(row) for row in self._ground or blank]
        # The cells (column, row) that hold text or the wall. Dots and labels avoid them.
        self._written: set[tuple[int, int]] = set(backdrop.taken if backdrop else ())

    def dots(self, dots: Iterable[Dot], style: str) -> None:
        """Draw dots, but not over text."""
        ground = self._ground
        for x, y in dots:
            column, row = x // 2, y // 4
            if (column, row) not in self._written:
                cell_style = f"{ground[row][column][1]} {style}" if ground else style
                sign, old_style = self._cells[row][column]
                # A cell has one style. Add to its dots if the style is the same, or else start from blank.
                code = ord(sign) if old_style == cell_style and sign != " " else BRAILLE
                self._cells[row][column] = chr(code | _BITS[x % 2][y % 4]), cell_style

    def before_wall(self, path: Sequence[Dot]) -> Sequence[Dot]:
        """Return the part of a path before a partition's wall, at least one dot; empty if the path meets no wall."""
        for index, dot in enumerate(path):
            if cell_of(dot) in self._wall:
                return path[: max(1, index)]
        return ()

    def write(self, x: int, y: int, row: Row) -> None:
        """Write text from the cell (x, y) to the right. What falls outside the sketch is left out."""
        signs = ((sign, style) for text, style in row for sign in one_cell(text))
        for column, span in enumerate(signs, x):
            if 0 <= column < self._size.width and 0 <= y < self._size.height:
                self._cells[y][column] = span
                self._written.add((column, y))

    def label(self, places: Iterable[Dot], row: Row) -> bool:
        """Centre a text on the first of `places` where it covers no other text. Return whether it was written."""
        width = width_of(row)
        for middle, y in map(cell_of, places):
            x = max(0, min(middle - width // 2, self._size.width - width))
            if y >= 0 and self._written.isdisjoint((column, y) for column in range(x, x + width)):
                self.write(x, y, row)
                return True
        return False

    def rows(self) -> list[Row]:
        """Return the drawing as rows, with adjacent cells of one style joined into a span."""
        sign = itemgetter(0)
        style = itemgetter(1)
        return [
            tuple(("".join(map(sign, run)), name) for name, run in groupby(cells, style))
            for cells in self._cells
        ]
