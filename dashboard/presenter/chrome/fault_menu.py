"""The rows of the fault menu, which follow the cluster while it is open."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from dashboard.presenter.text import Row, Span, cells, fit, padded, spread, width_of
from dashboard.presenter.view import (
    Size,
)


@dataclass(frozen=True, slots=True)
class Choice:
    """One verb of the chord: its key, its name, its exact effect, and why it does not apply now (empty: it does)."""

    key: str
    name: str
    effect: str
    lasts: str = ""
    asks: bool = False
    refused: str = ""


@dataclass(frozen=True, slots=True)
class ChordView:
    """The open chord: the nodes it applies to, and the effect of each second key."""

    target: str
    outlook: str
    """What would be left of the quorum without these nodes."""
    choices: tuple[Choice, ...]


def menu_rows(menu: ChordView, size: Size) -> tuple[Row, ...]:
    """Return at most `size.height` rows: the verbs, and below them the outlook."""
    named = max([8, *(cells(choice.name) for choice in menu.choices)]) + 1
    rows: list[Row] = []
    for choice in menu.choices:
        style = "dim" if choice.refused else "text"
        words = f"not now: {choice.refused}" if choice.refused else choice.effect
        note = "" if choice.refused else "asks first" if choice.asks else choice.lasts
        if cells(f" {choice.key} {words}") + named + (len(note) + 2 if note else 0) > size.width:
            words = re.sub("; .*", " …", words)
        spans = [
            (f" {choice.key} ", "dim" if choice.refused else "key2"),
            (padded(choice.name, named), "dim" if choice.refused else "strong"),
            (words, style),
        ]
        rows.append(spread(spans, [(f" {note} ", "dim")] if note else [], size.width))
    if len(rows) >= size.height:
        rows = _squeezed(menu.choices, rows, Size(size.width, size.height - 1))
    return tuple(fit(row, size.width) for row in (*rows, ((f" {menu.outlook}", "warn"),)))


def key_at(row: Row, x: int) -> str:
    """Return the key of the verb at a cell of a row of the menu; empty if none is there."""
    starts = [at for at, (_, style) in enumerate(row) if style == "key2"]
    for at in starts:
        has_whole_row = row[at + 1 : at + 2] and row[at + 1][1] == "strong"
        if has_whole_row or width_of(row[:at]) <= x < width_of(row[: at + 2]):
            return row[at][0].strip()
    return ""


def _squeezed(choices: Sequence[Choice], rows: Sequence[Row], size: Size) -> list[Row]:
    """Keep the effects of as many verbs as fit, and only name the others. Leave out those that do not apply."""
    usable = [choice for choice in choices if not choice.refused]
    full = [row for choice, row in zip(choices, rows, strict=True) if not choice.refused]
    for whole in range(min(len(usable), size.height), -1, -1):
        names = [
            row
            for lasts in sorted({choice.lasts for choice in usable[whole:]})
            for row in _names(
                [one for one in usable[whole:] if one.lasts == lasts], lasts, size.width
            )
        ]
        if whole + len(names) <= size.height:
            return [*full[:whole], *names]
    return [*_names(usable, "", size.width)[: size.height - 1], ((" … more: use :", "dim"),)]


def _names(choices: Sequence[Choice], lasts: str, width: int) -> list[Row]:
    note = [(f"{lasts} ", "dim")] if lasts else []
    lines: list[list[Span]] = []
    for choice in choices:
        spans = [(f" {choice.key}", "key2"), (f" {choice.name} ", "text")]
        if not lines or width_of([*lines[-1], *spans, *note]) > width:
            lines.append([])
        lines[-1] += spans
    return [spread(line, note, width) for line in lines]
