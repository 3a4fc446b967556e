"""A released name of the help, which now lists the `terms` of the screen. raftdeck itself does not use it."""

from typing import Final

from dashboard.presenter.chrome.terms import all_terms

SIGNS: Final = tuple(term[:2] for term in all_terms() if not term.label.isascii())
