"""How keys and pages are declared, and the keys that several pages share.

The bindings, the footer, the help, the palette and docs/reference/keys.md are made from these declarations.

`deck` is the controller: the state that all pages share.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal, Protocol

from dashboard.presenter.screen import PageInputs
from dashboard.presenter.view import Page, Size
from dashboard.screen.deck import Deck

PAGE_STEP: Final = 10
SELECTING: Final = frozenset(
    {"j", "k", "up", "down", "left", "right", "pageup", "pagedown", "tab", "enter", "slash"}
)
"""The keys that move, open or filter what the open page lists. Every other key has one command."""
_LABELS: Final = {
    "up": "↑", "down": "↓", "left": "←", "right": "→", "escape": "esc", "pageup": "pgup",
    "pagedown": "pgdn", "ctrl+l": "^L", "ctrl+z": "^Z", "ctrl+c": "^C", "ctrl+q": "^Q",
    "question_mark": "?", "slash": "/", "comma": ",", "full_stop": ".", "colon": ":", "minus": "-",
    "equals_sign": "=", "apostrophe": "'", "quotation_mark": '"', "less_than_sign": "<",
    "greater_than_sign": ">", "left_square_bracket": "[", "right_square_bracket": "]",
    "left_curly_bracket": "{", "right_curly_bracket": "}", "backspace": "bksp",
    "plus": "+", "underscore": "_",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Key:
    """A command, with its name in the palette. `keys` are Textual's names, separated by spaces."""

    keys: str
    command: str
    """Also the name by which a browser tab, or a dashboard of programs, refuses it."""
    help: str
    run: Callable[[Deck], None]
    footer: str = ""
    """Its word in the footer, if it belongs there."""
    when: Literal["", "act", "demo", "lesson", "slide", "replay"] = ""
    """What it needs of `Deck.features`."""

    @property
    def names(self) -> list[str]:
        """Textual's names of its keys."""
        return self.keys.split()

    @property
    def labels(self) -> list[str]:
        """Its keys, as people read them."""
        return [_LABELS.get(name, name) for name in self.names]


class Reader(Protocol):
    """Reads, in a thread, what a page shows besides frames."""

    def poll(self, deck: Deck) -> PageInputs | None:
        """Return the newest result at once, or None to keep the last one."""

    def close(self) -> None:
        """Stop reading."""


@dataclass(frozen=True, slots=True)
class PageSpec:
    """A page: its tab, the key that opens it, and its own keys.

    Only `SELECTING` keys may mean something else on another page.
    """

    name: Page
    title: str
    opener: Key
    keys: tuple[Key, ...]
    reader: Callable[[Path], Reader] | None = None
    """Makes its reader from the cluster's data directory."""
    wheel: Callable[[Deck, int], None] | None = None
    """What the mouse wheel moves, on a page without a scroll bar."""
    click: Callable[[Deck, int, int, Size], None] | None = None
    """Takes the column and the row of a click, and the size of the page."""
    has_tab: Callable[[Deck], bool] = lambda _: True
    """Whether it has content for a tab. Its key opens it in any case."""


def up_and_down(what: str, move: Callable[[Deck, int], None]) -> tuple[Key, ...]:
    """Declare the keys that select the next and the previous item. `what` names the item, such as "node"."""
    return (
        Key("j down", f"next {what}", f"next {what}", lambda deck: move(deck, 1)),
        Key("k up", f"previous {what}", f"previous {what}", lambda deck: move(deck, -1)),
    )


def paging(move: Callable[[Deck, int], None]) -> tuple[Key, ...]:
    """Declare the keys that move by many rows."""
    return (
        Key("pagedown", "page down", "scroll down", lambda deck: move(deck, PAGE_STEP)),
        Key("pageup", "page up", "scroll up", lambda deck: move(deck, -PAGE_STEP)),
    )


def scroll(deck: Deck, step: int) -> None:
    """Scroll the page by `step` rows. The screen limits the position to the page's length when it paints."""
    deck.view = replace(deck.view, scroll=max(0, deck.view.scroll + step))


def move_node(deck: Deck, step: int) -> None:
    """Select another node."""
    deck.select(deck.neighbour(deck.view.selected, step))
