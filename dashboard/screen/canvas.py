"""The whole screen as one Textual widget. The presenter says what each line shows.

The widget remembers the rows that it shows. When it paints, it asks Textual to refresh only the lines
whose rows changed.
"""

from __future__ import annotations

from collections.abc import Callable

from rich.segment import Segment
from textual.geometry import Region
from textual.strip import Strip
from textual.widget import Widget

from dashboard.presenter.text import Row, ascii_row, one_cell
from dashboard.presenter.view import Size
from dashboard.screen.themes import style_of


class Canvas(Widget):
    """Shows the rows that `draw` returns for the size of the terminal."""

    DEFAULT_CSS = "Canvas { width: 100%; height: 100%; }"

    def __init__(
        self, draw: Callable[[Size], tuple[Row, ...]], shade: str, *, ascii_only: bool = False
    ) -> None:
        super().__init__(id="canvas")
        self.rows: tuple[Row, ...] = ()
        self.shade = shade
        """The name of the colour theme; call `refresh` after a change."""
        self._draw = draw
        self._ascii_only = ascii_only

    def on_resize(self) -> None:
        """Draw for the new size."""
        self.paint()

    def paint(self) -> None:
        """Draw again, and refresh the lines that changed."""
        width, height = self.size
        if not width or not height:
            return
        before, self.rows = self.rows, self._draw(Size(width, height))
        changed = [
            Region(0, y, width, 1)
            for y, row in enumerate(self.rows)
            if y >= len(before) or row != before[y]
        ]
        if changed:
            self.refresh(*changed)

    def render_line(self, y: int) -> Strip:
        """Return one line in colours, for Textual."""
        if y >= len(self.rows):
            return Strip.blank(self.size.width, style_of(self.shade, "text"))
        row = ascii_row(self.rows[y]) if self._ascii_only else self.rows[y]
        segments = [Segment(one_cell(text), style_of(self.shade, name)) for text, name in row]
        return Strip(segments).simplify()
