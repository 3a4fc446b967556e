"""What the dashboard says about a key that does not do what the user may expect."""

from __future__ import annotations

import unicodedata
from typing import Final

from dashboard.presenter.view import Page

_MOVED: Final = {
    "t": "t opens Groups on every page; a lets a node's timer expire",
    "d": "d opens Stored keys on every page; g delivers a held message",
    "D": "D opens Dlog on every page; X drops a held message",
    "w": "w opens the WAL on every page; i writes a key",
    "W": "W starts and stops the load on every page; r asks for its rate",
    "c": "c cuts the power in the laboratory; Y duplicates a held message",
}
_MOVED_ON: Final[dict[Page, str]] = {"messages": "tdDwWc", "ring": "tdw"}
"""The keys that had another meaning on these pages up to version 0.4."""
_CYRILLIC: Final = "йцукенгшщзхъфывапролджэячсмитьбюіїє"
_LATIN: Final = "qwertyuiop[]asdfghjkl;'zxcvbnm,.s]'"
_SHIFTED: Final = 'QWERTYUIOP{}ASDFGHJKL:"ZXCVBNM<>S}"'
_SAME_KEY: Final = dict(zip(_CYRILLIC + _CYRILLIC.upper(), _LATIN + _SHIFTED, strict=True))
"""For the letters of the Russian and Ukrainian layouts, what their keys type in the US layout."""


def moved_hint(page: Page, name: str) -> str:
    """Say which key now does what this one did on a page; empty if its meaning is unchanged."""
    return _MOVED[name] if name in _MOVED and name in _MOVED_ON.get(page, "") else ""


def layout_hint(typed: str) -> str:
    """Say that a key or a command was typed in a layout that is not Latin; empty if it was not."""
    if not any(_is_foreign(letter) for letter in typed):
        return ""
    latin = "".join(_SAME_KEY.get(letter, letter) for letter in typed)
    there = f", where it is {latin}" if latin.isascii() else ""
    return f"{typed}: switch the keyboard to a Latin layout{there}"


def _is_foreign(letter: str) -> bool:
    is_letter = unicodedata.category(letter)[0] in "LM"
    return is_letter and not letter.isascii() and "LATIN" not in unicodedata.name(letter, "")
