"""Reads the selected node's files in a thread, for the pages that show them.

`deck` is the controller: the state that all pages share.
"""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from dashboard.presenter.screen import PageInputs
from dashboard.screen.deck import Deck

READ_EVERY: Final = 5
"""Files are read at every n-th tick: twice a second."""


class FileReader:
    """A `dashboard.screen.keys.Reader`. `job` takes the controller, and returns the function that reads the files."""

    def __init__(self, job: Callable[[Deck], Callable[[], PageInputs]]) -> None:
        self._job = job
        self._thread = ThreadPoolExecutor(1, "reader")
        self._reading: Future[PageInputs] | None = None
        self._subject: object = None
        """The node and the log entry that the last read was for."""
        self._ticks = 0

    def poll(self, deck: Deck) -> PageInputs | None:
        """Return the result of a read that has just ended, or else None. Start the next read if one is due.

        A live display reads periodically. Any display reads when the user selects another node or log entry.
        """
        found = None
        view = deck.view
        self._ticks += 1
        if self._reading is not None and self._reading.done():
            found = self._reading.result()
            self._reading = None
        is_due = view.mode == "live" and self._ticks % READ_EVERY == 0
        subject = view.selected, view.sought
        if self._reading is None and (is_due or self._subject != subject):
            self._subject = subject
            self._reading = self._thread.submit(self._job(deck))
        return found

    def close(self) -> None:
        """Stop reading."""
        self._thread.shutdown(wait=False, cancel_futures=True)
