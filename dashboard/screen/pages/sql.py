"""An SQL query over logs and telemetry.

`deck` is the controller: the state that all pages share.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster.emulator.status import dlog
from dashboard.presenter.screen import PageInputs
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.keys import Key, PageSpec, paging, scroll
from dashboard.sources.queries import Queries


class _Reader:
    """Runs the page's query again and again."""

    def __init__(self, data_dir: Path) -> None:
        self._queries = Queries(data_dir)

    def poll(self, deck: Deck) -> PageInputs | None:
        """Return the newest answer; None while the past is shown."""
        view = deck.view
        return PageInputs(answer=self._queries.answer(view.query)) if view.mode == "live" else None

    def close(self) -> None:
        """Stop the query."""
        self._queries.close()


def _has_tables(deck: Deck) -> bool:
    """Tell whether there is anything to query: no recording is shown, and a distributed log exists.

    Telemetry is stored in such a log too.
    """
    if deck.frame is None or deck.view.mode == "replay":
        return False
    return any(report.total for report in dlog.reports(deck.frame).values())


def _ask(deck: Deck) -> None:
    """Ask for a query. An empty answer keeps the present one."""

    def entered(query: str) -> None:
        deck.view = replace(deck.view, query=query or deck.view.query, scroll=0)

    deck.dialog = Prompt("SQL (→ edits this query)", deck.view.query, entered)


PAGE: Final = PageSpec(
    "sql",
    "SQL",
    Key("Q", "sql", "SQL over logs and telemetry", lambda deck: deck.toggle("sql")),
    (Key("enter", "query", "change the query", _ask, "query"), *paging(scroll)),
    _Reader,
    has_tab=_has_tables,
)
