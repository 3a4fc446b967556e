"""Writes screens as an SVG picture that needs no other files: one screen, or several in a loop.

Every piece of text states its own length, so browsers align the columns in any fixed-width font. librsvg ignores
that length and strips leading spaces, so the font size also matches the cells, and spaces are preserved.

An animation is a strip of screens that CSS moves past the window, and equal rows are stored once. It has no script,
so it also plays in an `<img>`. A viewer that does not animate, or was asked for less motion, shows the last screen.
"""

import re
from collections.abc import Iterator, Sequence
from html import escape
from typing import Final

from rich.cells import cell_len
from rich.color import Color

from dashboard.presenter.text import Row, printable, width_of
from dashboard.screen.themes import style_of

_FONTS: Final = "'DejaVu Sans Mono', Menlo, Consolas, 'Liberation Mono', monospace"
_FONT_PX: Final = 20.27
"""Cells are 12.2 px wide, as Rich's are, and a character of these fonts advances by 0.602 of the font size."""
_CELL_PX: Final = 12.2
_ROW_PX: Final = 24
_BASELINE_PX: Final = 19
_MARGIN_PX: Final = 12
_TITLE_PX: Final = 40
_MONO_INK: Final = "#c5c8c6"
_MONO_PAPER: Final = "#292929"


def self_contained(svg: str) -> str:
    """Make an SVG screenshot from Rich or Textual work offline: replace its web font by local fonts.

    The font size and the preserved spaces keep the columns aligned (see the module docstring).
    """
    head, end, body = svg.partition("</style>")
    head = re.sub(r"@font-face \{.*?\}\s*", "", head, flags=re.DOTALL)
    head = head.replace("Fira Code, monospace", _FONTS).replace("size: 20px", f"size: {_FONT_PX}px")
    return (
        head.replace('class="rich-terminal"', 'class="rich-terminal" xml:space="preserve"')
        + end
        + body
    )


def animation_of(screens: Sequence[Sequence[Row]], theme: str, title: str, *, hz: float) -> str:
    """Return an SVG picture of a titled window that shows these screens in a loop, `hz` per second."""
    distinct_rows = dict.fromkeys(row for rows in screens for row in rows)
    row_ids = {row: number for number, row in enumerate(distinct_rows)}
    width = round(_CELL_PX * max(map(width_of, row_ids), default=1))
    height = _ROW_PX * max(map(len, screens))
    outer_size = f'width="{width + 2 * _MARGIN_PX}" height="{height + _TITLE_PX + _MARGIN_PX}"'
    ink, paper = _colours(theme, "text")  # foreground and background
    count = len(screens)
    stride_px = width + _MARGIN_PX
    motion = (
        f"@keyframes play {{ from {{ transform: translateX({(count - 1) * stride_px}px) }} }}"
        " @media (prefers-reduced-motion: no-preference) {"
        f" #strip {{ animation: play {count / hz:g}s steps({count}, jump-none) infinite }} }}"
    )
    lines = [
        '<svg xmlns="http://www.w3.org/2000/svg" xmlns:xlink="http://www.w3.org/1999/xlink" xml:space="preserve"',
        f' viewBox="0 0 {width + 2 * _MARGIN_PX} {height + _TITLE_PX + _MARGIN_PX}" fill="{ink}">',
        f"<style>text {{ font-family: {_FONTS}; font-size: {_FONT_PX}px; white-space: pre }}",
        f"{motion if count > 1 else ''}</style>",
        f'<rect {outer_size} rx="8" fill="{paper}" stroke="{ink}" stroke-opacity="0.35"/>',
        f'<text x="50%" y="27" text-anchor="middle" opacity="0.6">{escape(printable(title))}</text>',
        "<defs>",
        *(
            f'<g id="r{number}">{"".join(_pieces(row, theme))}</g>'
            for row, number in row_ids.items()
        ),
        "</defs>",
        f'<svg x="{_MARGIN_PX}" y="{_TITLE_PX}" width="{width}" height="{height}"><g id="strip">',
    ]
    # The last screen is at offset 0 and the others are to its left, so it is the one shown without animation.
    for position, rows in enumerate(screens, 1 - count):
        uses = (
            f'<use xlink:href="#r{row_ids[row]}" y="{y * _ROW_PX}"/>' for y, row in enumerate(rows)
        )
        lines.append(f'<g transform="translate({position * stride_px})">{"".join(uses)}</g>')
    return "\n".join([*lines, "</g></svg></svg>", ""])


def _pieces(row: Row, theme: str) -> Iterator[str]:
    """Yield the SVG elements of a row: a rectangle for each coloured background, and the texts."""
    plain_foreground, plain_background = _colours(theme, "text")
    column = 0
    for raw, style_name in row:
        text = printable(raw)
        style = style_of(theme, style_name)
        foreground, background = _colours(theme, style_name)
        if background != plain_background:
            box = f'x="{column * _CELL_PX:g}" width="{cell_len(text) * _CELL_PX:g}" height="{_ROW_PX}"'
            yield f'<rect {box} fill="{background}" shape-rendering="crispEdges"/>'
        if words := text.strip(" "):
            start = column + len(text) - len(text.lstrip(" "))
            attributes = f' fill="{foreground}"' if foreground != plain_foreground else ""
            attributes += ' font-weight="bold"' if style.bold else ""
            attributes += ' font-style="italic"' if style.italic else ""
            attributes += ' text-decoration="underline"' if style.underline else ""
            attributes += ' opacity="0.6"' if style.dim else ""
            place = f'x="{start * _CELL_PX:g}" y="{_BASELINE_PX}" textLength="{cell_len(words) * _CELL_PX:g}"'
            yield f"<text {place}{attributes}>{escape(words, quote=False)}</text>"
        column += cell_len(text)


def _colours(theme: str, name: str) -> tuple[str, str]:
    """Return the text colour and the background colour of the style `name`, each as "#rrggbb"."""
    style = style_of(theme, name)
    ink = _hex(style.color, _MONO_INK)
    paper = _hex(style.bgcolor, _MONO_PAPER)
    return (paper, ink) if style.reverse else (ink, paper)


def _hex(colour: Color | None, default: str) -> str:
    """Return a colour as "#rrggbb", or `default` for the terminal's own colour."""
    return default if colour is None or colour.is_default else colour.get_truecolor().hex
