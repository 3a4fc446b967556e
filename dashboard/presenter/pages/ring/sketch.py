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
"""By column and row within a cell."""


class Area(NamedTuple):
    """A rectangle of cells."""

    x: int
    y: int
    width: int
    height: int

    @property
    def centre(self) -> Dot:
        """The dot in its middle."""
        return 2 * self.x + self.width, 4 * self.y + 2 * self.height

    def has(self, x: int, y: int) -> bool:
        """Tell whether a cell is inside."""
        return self.x <= x < self.x + self.width and self.y <= y < self.y + self.height


class Backdrop(NamedTuple):
    """The cells on which a sketch begins. Dots and labels avoid those that are `taken`."""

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
    """What is drawn later covers what was drawn before. Only dots of one style share a cell."""

    def __init__(self, size: Size, backdrop: Backdrop | None = None) -> None:
        self._size = size
        self._ground = backdrop.cells if backdrop else None
        self._wall = backdrop.wall if backdrop else frozenset()
        blank = [[(" ", "text")] * size.width] * size.height
        self._cells: list[list[Span]] = [list(row) for row in self._ground or blank]
        self._written: set[tuple[int, int]] = set(backdrop.taken if backdrop else ())

    def dots(self, dots: Iterable[Dot], style: str) -> None:
        """Draw dots, but not over text."""
        ground = self._ground
        for x, y in dots:
            column, row = x // 2, y // 4
            if (column, row) not in self._written:
                name = f"{ground[row][column][1]} {style}" if ground else style
                sign, before = self._cells[row][column]
                code = ord(sign) if before == name and sign != " " else BRAILLE
                self._cells[row][column] = chr(code | _BITS[x % 2][y % 4]), name

    def before_wall(self, path: Sequence[Dot]) -> Sequence[Dot]:
        """Return a path as far as the wall; nothing if it meets none."""
        for index, dot in enumerate(path):
            if cell_of(dot) in self._wall:
                return path[: max(1, index)]
        return ()

    def write(self, x: int, y: int, row: Row) -> None:
        """Write from a cell on. What lies outside is left out."""
        signs = ((sign, style) for text, style in row for sign in one_cell(text))
        for column, span in enumerate(signs, x):
            if 0 <= column < self._size.width and 0 <= y < self._size.height:
                self._cells[y][column] = span
                self._written.add((column, y))

    def label(self, places: Iterable[Dot], row: Row) -> bool:
        """Centre a text on the first place where it covers no other text. Tell whether there was one."""
        width = width_of(row)
        for middle, y in map(cell_of, places):
            x = max(0, min(middle - width // 2, self._size.width - width))
            if y >= 0 and self._written.isdisjoint((column, y) for column in range(x, x + width)):
                self.write(x, y, row)
                return True
        return False

    def rows(self) -> list[Row]:
        """Return the drawing."""
        sign = itemgetter(0)
        style = itemgetter(1)
        return [
            tuple(("".join(map(sign, run)), name) for name, run in groupby(cells, style))
            for cells in self._cells
        ]
