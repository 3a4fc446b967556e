"""A widget for the rows of a presenter, by Textual's line API.

It remembers its rows, and asks Textual to refresh only the lines whose rows changed.
"""

from collections.abc import Callable
from typing import override

from rich.segment import Segment
from textual import geometry
from textual.geometry import Region
from textual.scroll_view import ScrollView
from textual.strip import Strip

from dashboard.presenter.text import Row, printable
from dashboard.presenter.view import Scrolled, Size
from dashboard.screen.themes import style_of


class Canvas(ScrollView, can_focus=False):
    """Shows the rows that `draw` returns for its size, in the colours of the app's theme.

    A presenter that returns `Scrolled` rows gets a scroll bar. It draws the visible part itself, so that its
    frame and titles stay in place.
    """

    DEFAULT_CSS = "Canvas { width: 100%; height: 1fr; overflow: hidden auto; scrollbar-size: 0 1; }"

    def __init__(self, draw: Callable[[Size], tuple[Row, ...]], id: str) -> None:
        super().__init__(id=id)
        self.rows: tuple[Row, ...] = ()
        self._draw = draw

    def on_resize(self) -> None:
        """Draw for the new size."""
        self.paint()

    def paint(self) -> None:
        """Draw the rows again, show or hide the scroll bar, and refresh the lines that changed."""
        width, height = self.size
        if not width or not height:
            return
        # The virtual height is set only while there is a scroll bar, which takes one column.
        has_bar = self.virtual_size.height > 0
        rows = self._draw(Size(width - 1 if has_bar else width, height))
        hidden_rows = rows.hidden if isinstance(rows, Scrolled) else 0
        needs_bar = hidden_rows > 0
        if needs_bar != has_bar:  # the rows were drawn for the wrong width
            rows = self._draw(Size(width - 1 if needs_bar else width, height))
        self.virtual_size = geometry.Size(0, height + hidden_rows if hidden_rows else 0)
        self.show_vertical_scrollbar = needs_bar  # now, so that the next keys can scroll
        old_rows = self.rows
        self.rows = rows
        changed = [
            Region(0, y, width, 1) for y in range(height) if rows[y : y + 1] != old_rows[y : y + 1]
        ]
        if changed:
            self.refresh(*changed)

    @override
    def render_line(self, y: int) -> Strip:
        """Return one line in colours, for Textual."""
        theme = self.app.theme
        row = self.rows[y] if y < len(self.rows) else ()
        segments = [Segment(printable(text), style_of(theme, name)) for text, name in row]
        return (
            Strip(segments).simplify().adjust_cell_length(self.size.width, style_of(theme, "text"))
        )
