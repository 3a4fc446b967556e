"""The rows of the fault menu, which follow the cluster while it is open.

A verb is an `Action` of the fault table, such as kill or net-isolate.
"""

import re
from dataclasses import dataclass
from math import ceil
from typing import Final

from dashboard.presenter.text import Row, cells, fit, padded, spread, width_of
from dashboard.presenter.view import (
    Size,
)

PAGE_CHOICES: Final = 6
_NAME_CELLS_MIN: Final = 8
MORE_KEY: Final = "space"


@dataclass(frozen=True, slots=True)
class Choice:
    """One verb of the fault menu: its key, its name, its exact effect, and why it does not apply now (empty: it does)."""

    key: str
    name: str
    effect: str
    lasts: str = ""
    """How long the fault lasts, such as "for 5 s"."""
    asks: bool = False
    """Whether the dashboard asks for confirmation."""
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
    """Return at most `size.height` rows: a page of verbs, the key for the next page, and the effect on the quorum.

    The verbs that do not apply now come last. The keys of all pages work.
    """
    choices = sorted(menu.choices, key=lambda choice: bool(choice.refused))
    page_size = max(1, min(PAGE_CHOICES, size.height - 2))  # two rows follow the verbs
    page_count = max(1, ceil(len(choices) / page_size))
    page_number = menu.page % page_count
    on_page = choices[page_number * page_size : (page_number + 1) * page_size]
    name_width = max([_NAME_CELLS_MIN, *(cells(choice.name) for choice in menu.choices)]) + 1
    rows = [_choice_row(choice, name_width, size.width) for choice in on_page]
    if page_count > 1:
        more = (f" {MORE_KEY} ", "key2"), (f"more (page {page_number + 1} of {page_count})", "text")
        blank_rows: list[Row] = [()] * (page_size - len(rows))
        rows += [*blank_rows, more]
    rows.append(((f" {menu.outlook}", "warn"),))
    return tuple(fit(row, size.width) for row in rows)


def _choice_row(choice: Choice, name_width: int, width: int) -> Row:
    """Return a verb's key, name and effect, with a note at the right. A refused verb is dim, and says why."""
    if choice.refused:
        words = f"not now: {choice.refused}"
        note = ""
        styles = "dim", "dim", "dim"
    else:
        words = choice.effect
        note = "asks first" if choice.asks else choice.lasts
        styles = "key2", "strong", "text"
    right = [(f" {note} ", "dim")] if note else []
    if cells(f" {choice.key} {words}") + name_width + width_of(right) > width:
        words = re.sub("; .*", " …", words)  # keep only the first clause
    texts = f" {choice.key} ", padded(choice.name, name_width), words
    return spread(list(zip(texts, styles, strict=True)), right, width)


def key_at(row: Row, x: int) -> str:
    """Return the key that a click in column `x` of a menu's row stands for; empty if there is none."""
    for index, (text, style) in enumerate(row):
        if style != "key2":  # only keys have this style
            continue
        # A verb's name has the style "strong", and its whole row can be clicked. Otherwise only a key or its label can.
        is_verb_row = index + 1 < len(row) and row[index + 1][1] == "strong"
        is_on_key_or_label = width_of(row[:index]) <= x < width_of(row[: index + 2])
        if is_verb_row or is_on_key_or_label:
            return text.strip()
    return ""
