"""Turns frames into pictures for a plain terminal or a film: text with colours.

    draw = Film(Size(120, 36), theme="dark")
    for frame in frames:
        print(draw(frame))

Each picture is the main screen at the time of its frame. The film keeps what the charts need from frame to
frame.
"""

from rich.color import ColorSystem

from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.history import History
from dashboard.presenter.screen import PageInputs, compose, layout, screen_text
from dashboard.presenter.text import Row, ascii_row, printable
from dashboard.presenter.view import SOMEBODY, Mode, Picture, Size, View
from dashboard.screen.themes import style_of


class Film:
    """Draws frames. `theme` "" gives plain text without escape sequences."""

    def __init__(
        self,
        size: Size,
        *,
        theme: str = "",
        group: int = 0,
        ascii_only: bool = False,
        mode: Mode = "live",
    ) -> None:
        self._size = size
        self._theme = theme
        self._ascii = ascii_only
        self._view = View(mode=mode, group=group)
        # A film has no tabs and no footer, so the page gets their rows.
        full = layout(self._view, size)
        self._layout = full._replace(tabs=0, footer=0, page=full.page + full.tabs + full.footer)
        self._history = History()
        self._first_ms = 0
        """The time of the first frame; 0 before it."""

    def pass_by(self, frame: ClusterFrame) -> None:
        """Add a frame to the charts' history without drawing it. It must be newer than the last one."""
        self._history.add(frame)
        self._first_ms = self._first_ms or frame.unix_ms

    def rows(self, frame: ClusterFrame) -> tuple[Row, ...]:
        """Return the screen for a frame, which must be newer than the last one."""
        self.pass_by(frame)
        picture = Picture(
            frame,
            self._history,
            frame.events,
            now_ms=frame.unix_ms,
            newest_ms=frame.unix_ms,
            oldest_ms=self._first_ms,
            # Event times count from the first frame, or from the first event if that is older.
            epoch_ms=min([self._first_ms, *(event.unix_ms for event in frame.events[:1])]),
            clock_ms=frame.unix_ms,
            actor=SOMEBODY,
        )
        rows = compose(picture, self._view, self._size, PageInputs(), self._layout)
        rows = tuple(tuple((printable(text), style) for text, style in row) for row in rows)
        return tuple(ascii_row(row) for row in rows) if self._ascii else rows

    def __call__(self, frame: ClusterFrame) -> str:
        """Return the screen for a frame as text for a terminal, without a newline at the end."""
        rows = self.rows(frame)
        if not self._theme:
            return screen_text(rows).rstrip("\n")
        return "\n".join(self._coloured(row) for row in rows)

    def _coloured(self, row: Row) -> str:
        """Return a row as text with the theme's escape sequences."""
        return "".join(
            style_of(self._theme, name).render(text, color_system=ColorSystem.TRUECOLOR)
            for text, name in row
        )
