"""The keys of the replicated map.

`deck` is the controller: the state that all pages share.
"""

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from dashboard.presenter.screen import PageInputs
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.keys import Key, PageSpec, paging, scroll
from dashboard.sources.map_keys import MapKeys


class _Reader:
    """Reads the selected node's keys for the page."""

    def __init__(self, data_dir: Path) -> None:
        self._keys = MapKeys(data_dir)

    def poll(self, deck: Deck) -> PageInputs | None:
        """Return the newest listing; None while the past is shown, so that the last listing stays."""
        if deck.view.mode != "live":
            return None
        return PageInputs(listing=self._keys.listing(deck.view.selected, deck.view.prefix))

    def close(self) -> None:
        """Stop reading."""
        self._keys.close()


def _set_prefix(deck: Deck, prefix: str) -> None:
    """List only the keys with this prefix, from the top."""
    deck.view = replace(deck.view, prefix=prefix, scroll=0)


def _ask(deck: Deck) -> None:
    """Ask for a prefix."""
    deck.dialog = Prompt("Keys that begin with", deck.view.prefix, partial(_set_prefix, deck))


def _back(deck: Deck) -> None:
    """Clear the prefix, or else leave the page."""
    if deck.view.prefix:
        _set_prefix(deck, "")
    else:
        deck.go_back()


def _has_content(deck: Deck) -> bool:
    """Tell whether the page deserves a tab: some node has keys, watches or leases."""
    reports = (node_frame.reported for node_frame in deck.frame.nodes) if deck.frame else ()
    return any(
        report and (report.map.keys or report.map.watchers or report.map.leases)
        for report in reports
    )


_KEYS: Final = (
    Key("escape backspace", "back", "clear the prefix, then leave the page", _back, "back"),
    Key("slash", "prefix", "only keys with this prefix", _ask, "prefix"),
    *paging(scroll),
)
PAGE: Final = PageSpec(
    "keys",
    "Stored keys",
    Key("d", "keys", "keys, watches, leases, engine", lambda deck: deck.toggle("keys")),
    _KEYS,
    _Reader,
    has_tab=_has_content,
)
