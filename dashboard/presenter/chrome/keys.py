"""The help: the keys of a page, and the meaning of the signs."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from textwrap import wrap
from typing import Final

from dashboard.presenter.text import Row, box, fit
from dashboard.presenter.view import (
    Scrolled,
    Size,
)

Help = Sequence[tuple[str, Sequence[tuple[str, str]]]]
"""Sections with a title. Each lists keys and what they do."""
SIGNS: Final = (
    ("▲ ○", "leader, follower (OUSTED: of an older term)"),
    ("◐ ◌", "candidate, asks for pre-votes"),
    ("‖ ✖", "frozen by SIGSTOP, no process"),
    ("↻ ⇣", "starts, gets the log"),
    ("╳", "cut off, or lost"),
    ("? –", "silent for its age, unknown"),
    ("┃ • ▸", "commit, match, next in the log map"),
)
_COLUMN: Final = 56
_LABEL: Final = 10


def help_page(sections: Help, size: Size, scroll: int) -> tuple[Row, ...]:
    """Return the help in as many columns as fit. No explanation is cut."""
    count = max(1, (size.width - 2) // _COLUMN)
    width = (size.width - 2) // count
    columns: list[list[Row]] = [[] for _ in range(count)]
    for title, keys in (*sections, ("Signs", SIGNS)):
        column = min(columns, key=len)
        if keys:
            column += [*([()] if column else []), ((f" {title}", "title"),)]
        for label, words in keys:
            lines = wrap(words, max(8, width - _LABEL - 3), break_on_hyphens=False)
            for sign, line in zip_longest([label], lines, fillvalue=""):
                column.append(((f"  {sign:<{_LABEL}}", "key2"), (line, "text")))
    rows = [
        tuple(span for cell in cells for span in fit(cell, width))
        for cells in zip_longest(*columns, fillvalue=())
    ]
    hidden = max(0, len(rows) - size.height + 2)
    return Scrolled(
        box([("Keys of this page", "title")], rows[min(scroll, hidden) :], *size), hidden
    )
