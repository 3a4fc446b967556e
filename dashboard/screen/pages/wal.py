"""The WAL page (the "microscope"), which lists the frames (records) of the selected node's log.

`View.sought` is the entry that the user has asked to go to. `View.scroll` counts frames back from that entry,
or else from the newest frame. The followed write is a put that the user has sent from the dashboard.

`deck` is the controller: the state that all pages share.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

from dashboard.presenter.screen import PageInputs
from dashboard.presenter.view import Sought
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.file_reader import FileReader
from dashboard.screen.keys import Key, PageSpec, paging, up_and_down
from dashboard.screen.pages.messages import Messages
from dashboard.sources.microscope import Microscope


def _reader(data_dir: Path) -> FileReader:
    """Return the reader of the selected node's WAL."""
    # A cache of one: the microscope keeps its place in the log until another node is selected.
    microscope_of = lru_cache(1)(lambda node: Microscope(node, data_dir))

    def job(deck: Deck) -> Callable[[], PageInputs]:
        """Return the function that reads the selected WAL in another thread. A scrolled list gets no new frames."""
        _go_to_write(deck)
        view = deck.view
        status = deck.frame
        microscope = microscope_of(view.selected)
        is_held = view.scroll != 0
        return lambda: PageInputs(sight=microscope.read(status, view.sought, is_held=is_held))

    return FileReader(job)


def _open(deck: Deck) -> None:
    """Open the page, at the followed write if there is one."""
    deck.turn_to("wal")
    _go_to_write(deck)


def _go_to_write(deck: Deck) -> None:
    """Seek the entry of the followed write, if its index is known by now. This happens once per write."""
    if (write := deck.part(Messages).take_entry()) is not None:
        deck.view = replace(deck.view, sought=Sought(write.group, write.index), scroll=0)


def _move(deck: Deck, step: int) -> None:
    """Move the selection by `step` frames, but not beyond the listed ones."""
    if (sight := deck.page_inputs.sight) is not None and sight.frames:
        # `sight.chosen(n)` is the list index at scroll position n, clamped to the list.
        index = sight.chosen(deck.view.scroll - step)
        deck.view = replace(deck.view, scroll=sight.chosen(0) - index)


def _ask_place(deck: Deck) -> None:
    """Ask for an index or a key to go to."""
    title = "Go to an index, or to the newest entry of a key"
    deck.dialog = Prompt(title, "", partial(_seek, deck), "1377, colour, or key 42")


def _seek(deck: Deck, typed: str) -> None:
    """Go to a typed index ("1,377") or key ("colour", "key 42"). An empty text follows the log again."""
    sought = None
    group = deck.view.group
    if re.fullmatch(r"[0-9][0-9,]{0,24}", typed):
        sought = Sought(group, int(typed.replace(",", "")))
    elif typed:
        sought = Sought(group, key=typed.removeprefix("key ").encode(errors="replace"))
    deck.view = replace(deck.view, sought=sought, scroll=0)


PAGE: Final = PageSpec(
    "wal",
    "WAL",
    Key("w", "wal", "WAL microscope of the selected node", _open),
    (
        Key("slash", "find entry", "go to an index or a key, and stay there", _ask_place, "find"),
        *up_and_down("frame", _move),
        *paging(_move),
    ),
    _reader,
    _move,
    has_tab=lambda deck: deck.view.mode != "replay",
)
