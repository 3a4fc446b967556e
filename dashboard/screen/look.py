"""The look of an app: Textual's themes from our colours, and ASCII for all widgets."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, override

from rich.segment import Segment
from textual.color import Color
from textual.filter import LineFilter
from textual.theme import Theme

from dashboard.presenter.text import ascii_row, plain
from dashboard.screen.terminal import TerminalApp
from dashboard.screen.themes import BACKGROUNDS, THEMES, style_of

TICK_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Look:
    """How an app looks and refreshes. `theme` is dark, light or mono.

    Tests that control the time set `ticking` to False. Pages read the cluster's files from `data_dir`, and screenshots
    go to `shots_dir`.
    """

    theme: str = "dark"
    ascii_only: bool = False
    tick_s: float = TICK_S
    ticking: bool = True
    data_dir: Path | None = None
    shots_dir: Path = Path()


class StyledApp[Result](TerminalApp[Result], inherit_bindings=False):
    """An app with a `Look`, and without Textual's own keys and commands."""

    ENABLE_COMMAND_PALETTE = False
    ALLOW_SELECT = False

    def __init__(self, look: Look) -> None:
        super().__init__(ansi_color=True if look.theme == "mono" else None)
        self.look = look
        self.animation_level = "none"
        for name in (*THEMES, "mono"):
            self.register_theme(_theme(name))
        self.theme = look.theme
        self._own_filters = [_Ascii()] if look.ascii_only else []

    @override
    def get_line_filters(self) -> Sequence[LineFilter]:
        """Return Textual's filters for output lines, and ours if the look is ASCII only."""
        return [*super().get_line_filters(), *self._own_filters]


class _Ascii(LineFilter):
    """Replaces the signs of every widget by ASCII, for terminals without Unicode."""

    @override
    def apply(self, segments: list[Segment], background: Color) -> list[Segment]:
        """Return a line's segments in ASCII, with the same widths."""
        return [
            # `ascii_row` takes a row of (text, style) pairs, so wrap the text in one and unwrap it again.
            segment._replace(text=plain(ascii_row(((segment.text, ""),))))
            for segment in segments
        ]


def _theme(name: str) -> Theme:
    """Build Textual's theme from our styles, so that its widgets match the pages."""
    if name == "mono":  # the terminal's own colours, with cursors in reverse video
        styles = dict.fromkeys(("block-cursor-text-style", "input-cursor-text-style"), "reverse")
        colours = dict.fromkeys(("ansi-background", "ansi-foreground", "dim"), "ansi_default")
        return Theme(
            name,
            "ansi_default",
            foreground="ansi_default",
            background="ansi_default",
            surface="ansi_default",
            panel="ansi_default",
            variables=styles | colours,
        )

    def colour(style: str, attribute: str = "color") -> str:
        """Return the text colour of one of our styles, or its background with "bgcolor"."""
        return str(getattr(style_of(name, style), attribute).name)

    background = BACKGROUNDS[name]
    variables = {
        "dim": colour("dim"),
        "footer-background": colour("footer", "bgcolor"),
        "footer-description-foreground": colour("footer"),
        "footer-key-foreground": colour("key2"),
        "block-cursor-foreground": colour("strong"),
        "block-cursor-background": colour("selected", "bgcolor"),
        "block-cursor-blurred-background": colour("selected", "bgcolor"),
        "scrollbar": colour("bar"),
        "scrollbar-background": colour("footer", "bgcolor"),
    }
    return Theme(
        name,
        colour("title"),  # the primary colour
        warning=colour("warn"),
        foreground=colour("text"),
        background=background,
        surface=background,
        panel=colour("footer", "bgcolor"),
        dark=name == "dark",
        variables=variables,
    )
