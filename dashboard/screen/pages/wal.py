"""The WAL microscope. `View.scroll` counts frames back from the newest."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from dashboard.presenter.screen import Beside
from dashboard.screen.deck import Deck
from dashboard.screen.file_reader import FileReader
from dashboard.screen.keys import Key, PageSpec, paging, up_and_down
from dashboard.sources.node_files import Microscope


def _reader(data_dir: Path) -> FileReader:
    microscope_of = lru_cache(1)(lambda node: Microscope(node, data_dir))

    def job(deck: Deck) -> Callable[[], Beside]:
        microscope, status = microscope_of(deck.view.selected), deck.frame
        return lambda: Beside(sight=microscope.look(status))

    return FileReader(job)


def _move(deck: Deck, step: int) -> None:
    sight = deck.beside.sight
    oldest = len(sight.frames) - 1 if sight else 0
    deck.view = replace(deck.view, scroll=max(0, min(oldest, deck.view.scroll - step)))


PAGE: Final = PageSpec(
    "wal",
    "WAL",
    Key("w", "wal", "WAL microscope of the selected node", lambda deck: deck.turn_to("wal")),
    (*up_and_down("frame", _move), *paging(_move)),
    _reader,
    _move,
    has_tab=lambda deck: deck.view.mode != "replay",
)
