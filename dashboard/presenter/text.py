"""Rows: plain text in spans that carry the name of a style, and the numbers in them.

A row is a tuple of (text, style name); colours are given to names by `dashboard.screen.themes`, so that a
row is the same on every terminal and in a test. Widths count cells, of which a character such as 日
takes two. Shape and word come first: a reader without colours loses nothing.
"""

import re
import textwrap
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Final, Literal

from rich.cells import get_character_cell_size

from cluster.emulator.status.symbols import ASCII, UNKNOWN, in_ascii

Span = tuple[str, str]
Row = tuple[Span, ...]
Align = Literal["left", "right"]

_PREFIXES: Final = ("", "k", "M", "G", "T")
_OF_UNSURE_WIDTH: Final = re.compile(
    r"[^ -~\u00a1-\u00ac\u00ae-\u02ff\u0370-\u0482\u048a-\u052f" + "".join(map(chr, ASCII)) + "]"
)
"""Everything except ASCII, Latin, Greek, Cyrillic, and the signs of the screen."""
_RIGHT_HALF: Final = "\0"
"""Stands for the second cell of a wide character while a text is measured or cut."""


def printable(text: str) -> str:
    """Replace by "?" what has no cell of its own: control characters, combining marks, right-to-left letters.

    Names and file contents come from outside. They must not move the text to their right, and no escape
    sequence may reach the terminal.
    """
    return _in_cells(text).replace(_RIGHT_HALF, "")


def _in_cells(text: str) -> str:
    """Return a printable text whose length is its width: each wide character is followed by `_RIGHT_HALF`."""
    return _OF_UNSURE_WIDTH.sub(_cells_of_character, text)


def _cells_of_character(found: re.Match[str]) -> str:
    """Return a matched character, padded with `_RIGHT_HALF` to its width; "?" if it has no cell of its own."""
    character = found[0]
    size = get_character_cell_size(character)
    is_mark = unicodedata.category(character).startswith("M")
    is_reordered = unicodedata.bidirectional(character) in ("R", "AL", "AN")  # right-to-left
    if not size or not character.isprintable() or is_mark or is_reordered:
        return "?"
    return character.ljust(size, _RIGHT_HALF)


def cells(text: str) -> int:
    """Return the width of a text on the screen."""
    return len(text) if text.isascii() else len(_in_cells(text))


def _between(text: str, start: int, end: int) -> str:
    """Return the cells from `start` to before `end`. Half of a wide character becomes a space."""
    if cells(text) == len(text):
        return text[start:end]
    whole = _in_cells(text)
    piece = whole[start:end]
    if piece.startswith(_RIGHT_HALF):
        piece = " " + piece[1:]
    if piece and whole.startswith(_RIGHT_HALF, end):
        piece = piece[:-1] + " "
    return piece.replace(_RIGHT_HALF, "")


def plain(row: Row) -> str:
    """Return a row's text."""
    return "".join(text for text, _ in row)


def width_of(row: Iterable[Span]) -> int:
    """Return the width of a row in cells."""
    return cells("".join([text for text, _ in row]))


def ascii_row(row: Row) -> Row:
    """Return the row in ASCII with the same width. A sign without a replacement becomes "?"."""
    return tuple(
        (in_ascii(_in_cells(text).replace(_RIGHT_HALF, "?")), style) for text, style in row
    )


def one_cell(text: str) -> str:
    """Like `printable`, but also replace wide characters, for drawings with one character per cell."""
    return _OF_UNSURE_WIDTH.sub("?", text)


def clip(text: str, width: int) -> str:
    """Cut a text to a width, and show that it was cut."""
    if cells(text) <= width:
        return text
    return _between(text, 0, width - 1) + "…" if width > 0 else ""


def padded(text: str, width: int) -> str:
    """Fill a text with spaces on its right."""
    return text + " " * (width - cells(text))


def cut(row: Sequence[Span], start: int, end: int) -> Row:
    """Return the cells of a row from `start` to before `end`."""
    found: list[Span] = []
    x = 0
    for text, style in row:
        piece = _between(text, max(0, start - x), max(0, end - x))
        if piece:
            found.append((piece, style))
        x += cells(text)
    return tuple(found)


def fit(row: Sequence[Span], width: int, style: str = "text") -> Row:
    """Return a row of exactly `width` cells: cut with an ellipsis, or filled with spaces in `style`."""
    found: list[Span] = []
    remaining = width
    for text, span_style in row:
        if not text:
            continue
        size = cells(text)
        if size > remaining:
            found.append((clip(text, remaining), span_style))
            remaining = 0
            break
        found.append((text, span_style))
        remaining -= size
    if remaining:
        found.append((" " * remaining, style))
    return tuple(found)


def highlighted(row: Row, *, when: bool = True) -> Row:
    """Return a row in the style of a selected list item; unchanged if `when` is false."""
    return tuple((text, f"{style} selected") for text, style in row) if when else row


def first_shown(chosen: int, count: int, room: int) -> int:
    """Return the first of `count` rows to show in `room` rows, so that the row `chosen` is near the middle."""
    return max(0, min(chosen - room // 2, count - room))


def spread(left: Sequence[Span], right: Sequence[Span], width: int, style: str = "text") -> Row:
    """Return a row of `width` cells with `left` and `right` at its ends. If both do not fit, `left` is cut."""
    room = width - width_of(right)
    if room <= 0:
        return fit(right, width, style)
    return (*fit(left, room, style), *right)


def rule(title: Sequence[Span], width: int) -> Row:
    """Draw a line with a title."""
    head: Row = (("─ ", "frame"), *title, (" ", "frame"))
    return (*head, ("─" * (width - width_of(head)), "frame"))


def wrapped(row: Sequence[Span], width: int, indent: int = 0) -> list[Row]:
    """Break a row between words into rows of at most `width`. All but the first are indented."""
    text = plain(tuple(row))
    width = max(1, width)
    if cells(text.rstrip()) <= width:
        return [cut(row, 0, width)]
    text = _in_cells(re.sub(r"\s", " ", text))
    margin = " " * min(indent, width // 2)
    if _RIGHT_HALF in text:  # a character that a break divides goes to the upper row
        width = max(len(margin) + 1, width - 1)
    rows: list[Row] = []
    end = 0
    # Wrap the plain text, and then cut the same cells out of `row`, so that the styles are kept.
    for line in textwrap.wrap(text, width, subsequent_indent=margin, break_on_hyphens=False):
        words = line.removeprefix(margin) if rows else line
        start = text.index(words, end)
        end = start + len(words)
        # A cut must not fall into a wide character.
        cut_start = start + 1 if text.startswith(_RIGHT_HALF, start) else start
        cut_end = end + 1 if text.startswith(_RIGHT_HALF, end) else end
        if piece := cut(row, cut_start, cut_end):
            rows.append(((margin, "text"), *piece) if rows else piece)
    return rows


def box(
    title: Sequence[Span], rows: Sequence[Row], width: int, height: int, note: str = ""
) -> tuple[Row, ...]:
    """Draw a frame with a title (and a note at the right) around rows, which are cut or filled to fit."""
    inner = width - 2
    head = [("╭─ ", "frame"), *title, (" ", "frame")]
    tail: list[Span] = [(f" {note} ", "dim"), ("─╮", "frame")] if note else [("╮", "frame")]
    if width_of(head) + width_of(tail) > width:
        tail = [("╮", "frame")]
    room = width - width_of(tail)
    line = ("─" * (room - width_of(head)), "frame")
    top: Row = (*fit([*head, line], room), *tail)
    body = [(("│", "frame"), *fit(row, inner), ("│", "frame")) for row in rows[: height - 2]]
    blank: Row = (("│", "frame"), (" " * inner, "text"), ("│", "frame"))
    body += [blank] * (height - 2 - len(body))
    bottom: Row = (("╰" + "─" * inner + "╯", "frame"),)
    return (top, *body, bottom)


def count(value: int | None) -> str:
    """Format a whole number with separators. Unknown is a dash, never 0."""
    return UNKNOWN if value is None else f"{value:,}"


def decimal(value: float | None, digits: int = 1) -> str:
    """Format a number with decimals."""
    return UNKNOWN if value is None else f"{value:,.{digits}f}"


def scaled(value: float | None, width: int) -> str:
    """Format a number in at most `width` characters: whole with separators, or else with k, M, G or T.

    Digits are never cut off. If no form fits, the result is all "#". None gives a dash.
    """
    if value is None:
        return UNKNOWN
    whole = f"{round(value):,}"
    if len(whole) <= width:
        return whole
    for size, unit in ((1e3, "k"), (1e6, "M"), (1e9, "G"), (1e12, "T")):
        for digits in (1, 0):
            text = f"{value / size:.{digits}f}{unit}"
            is_zero = not round(value / size, digits)
            if len(text) <= width and abs(value) < size * 1000 and not is_zero:
                return text
    return "#" * width


def _in_thousands(value: float) -> tuple[str, str]:
    """Return at most three characters of a number, and the decimal prefix that goes with them."""
    prefix = 0
    while value >= 999.5 and prefix < len(_PREFIXES) - 1:
        value = value / 1000
        prefix = prefix + 1
    # One decimal for a single digit, as in 1.2k or 0.5, but not for a plain 0 or 7. A value above 0 shows as at least
    # 0.1. The limits 999.5 and 9.95 are where rounding would add a digit.
    has_decimal = value < 9.95 and (prefix or 0 < value < 1)
    return f"{max(value, 0.1):.1f}" if has_decimal else f"{value:.0f}", _PREFIXES[prefix]


def byte_rate(bytes_per_s: float) -> str:
    """Format a rate in the unit that suits it: 850 B/s, 1.2 kB/s, 19 MB/s."""
    number, prefix = _in_thousands(bytes_per_s)
    return f"{number} {prefix}B/s"


def short_byte_rate(bytes_per_s: float) -> str:
    """Format a rate in at most four characters, for a column whose title is B/s: 850, 1.2k, 19M."""
    return "".join(_in_thousands(bytes_per_s))


def duration(ms: float | None) -> str:
    """Format a duration: ms below a second, then s, then m:ss, then h:mm:ss."""
    if ms is None:
        return UNKNOWN
    if ms < 1000:
        return f"{ms:.0f} ms"
    seconds = ms / 1000
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02d}:{rest:02d}" if hours else f"{minutes}:{rest:02d}"
