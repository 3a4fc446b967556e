"""Measures, pads, cuts and wraps text by the cells of a terminal: 日 takes two, and a combining accent none."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from typing import Final

_CLOSING: Final = "、。」』】〉》ー\uff09\uff0c\uff01\uff1f\uff1a\uff1b.,!?:;)"
"""No line of Chinese or Japanese begins with one of these."""


def cells(text: str) -> int:
    """Return the width of a text."""
    return len(text) if text.isascii() else sum(map(_cells_of, text))


def _cells_of(character: str) -> int:
    if unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in ("W", "F") else 1


def ljust(text: str, width: int) -> str:
    """Fill a text with spaces on its right."""
    return text + " " * (width - cells(text))


def rjust(text: str, width: int) -> str:
    """Fill a text with spaces on its left."""
    return " " * (width - cells(text)) + text


def center(text: str, width: int) -> str:
    """Fill a text with spaces on both sides."""
    return text.center(width - cells(text) + len(text))


def head(text: str, width: int) -> str:
    """Return the longest beginning of a text that fits a width."""
    for at, character in enumerate(text):
        if (width := width - _cells_of(character)) < 0:
            return text[:at]
    return text


def clip(text: str, width: int) -> str:
    """Cut a text to a width, and show that it was cut."""
    return text if cells(text) <= width else head(text, width - 1) + "…"


def shorten(text: str, width: int) -> str:
    """Return as many of the first words as fit one line, and show if more follow."""
    text = " ".join(text.split())
    return text if cells(text) <= width else wrap(text, width - 2)[0] + " …"


def wrap(text: str, width: int, indent: str = "", *, break_long_words: bool = True) -> list[str]:
    """Break a text at spaces and between wide letters. All lines but the first begin with `indent`."""
    lines, line = [], ""
    for piece in _pieces(re.sub(r"[\n\v\f\r]", " ", text.expandtabs())):
        is_long = break_long_words and cells(indent + piece) > width
        for part in piece if is_long else [piece]:
            if part.strip(" ") and cells(line + part) > width:
                lines.append(line)
                line = indent
            line += part
    return [one.rstrip(" ") for one in (*lines, line) if one.strip(" ")]


def _pieces(text: str) -> Iterator[str]:
    """Split a text wherever a line can end."""
    for word in re.findall(r" +|[^ ]+", text):
        start = 0
        for at in range(1, len(word)):
            before, size = _cells_of(word[at - 1]), _cells_of(word[at])
            if size and 2 in (before, size) and word[at] not in _CLOSING:
                yield word[start:at]
                start = at
        yield word[start:]
