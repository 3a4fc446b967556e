"""The rows of the fault menu, which follow the cluster while it is open.

A verb is an `Action` of the fault table, such as kill or net-isolate.
"""

import re
from dataclasses import dataclass
from typing import Final

from dashboard.presenter.text import Row, cells, fit, padded, spread, width_of
from dashboard.presenter.view import (
    Size,
)

PAGE_CHOICES: Final = 6
MORE_KEY: Final = "space"


@dataclass(frozen=True, slots=True)
class Choice:
    """One verb of the fault menu: its key, its name, its exact effect, and why it does not apply now (empty: it does)."""

    key: str
    name: str
    effect: str
    lasts: str = ""
    asks: bool = False
    refused: str = ""


@dataclass(frozen=True, slots=True)
class FaultMenu:
    """The open fault menu: the nodes it applies to, and the effect of each second key."""

    target: str
    outlook: str
    """What would be left of the quorum without these nodes."""
    choices: tuple[Choice, ...]
    page: int = 0
    """How often the user has asked for more."""


def menu_rows(menu: FaultMenu, size: Size) -> tuple[Row, ...]:
    """Return at most `size.height` rows: a page of verbs, the key for more, and the outlook.

    The verbs that do not apply now come last. The keys of all pages work.
    """
    choices = sorted(menu.choices, key=lambda choice: bool(choice.refused))
    page_size = max(1, min(PAGE_CHOICES, size.height - 2))
    pages = [choices[start : start + page_size] for start in range(0, len(choices), page_size)] or [
        []
    ]
    page_number = menu.page % len(pages)
    name_width = max([8, *(cells(choice.name) for choice in menu.choices)]) + 1
    rows: list[Row] = []
    for choice in pages[page_number]:
        style = "dim" if choice.refused else "text"
        words = f"not now: {choice.refused}" if choice.refused else choice.effect
        note = ""
        if not choice.refused:
            note = "asks first" if choice.asks else choice.lasts
        note_width = len(note) + 2 if note else 0
        if cells(f" {choice.key} {words}") + name_width + note_width > size.width:
            words = re.sub("; .*", " …", words)  # keep only the first clause
        spans = [
            (f" {choice.key} ", "dim" if choice.refused else "key2"),
            (padded(choice.name, name_width), "dim" if choice.refused else "strong"),
            (words, style),
        ]
        rows.append(spread(spans, [(f" {note} ", "dim")] if note else [], size.width))
    if len(pages) > 1:
        more = (f" {MORE_KEY} ", "key2"), (f"more (page {page_number + 1} of {len(pages)})", "text")
        blank_rows: list[Row] = [()] * (page_size - len(rows))
        rows += [*blank_rows, more]
    return tuple(fit(row, size.width) for row in (*rows, ((f" {menu.outlook}", "warn"),)))


def key_at(row: Row, x: int) -> str:
    """Return the key of the verb at a cell of a row of the menu; empty if none is there."""
    for index, (text, style) in enumerate(row):
        if style != "key2":  # only keys have this style
            continue
        is_verb_row = index + 1 < len(row) and row[index + 1][1] == "strong"
        is_on_key_or_label = width_of(row[:index]) <= x < width_of(row[: index + 2])
        if is_verb_row or is_on_key_or_label:
            return text.strip()
    return ""
