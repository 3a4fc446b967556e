"""The distributed logs.

`deck` is the controller: the state that all pages share.
"""

from typing import Final

from cluster.emulator.status import dlog, kafka
from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key, PageSpec, paging, scroll


def _has_content(deck: Deck) -> bool:
    """Tell whether the page needs a tab: there are logs, a real Kafka, or a missing catalog of logs to report."""
    if (frame := deck.frame) is None:
        return False
    has_logs = any(report.total for report in dlog.reports(frame).values())
    return has_logs or kafka.is_real(frame) or dlog.lacks_catalog(frame)


PAGE: Final = PageSpec(
    "dlog",
    "Dlog",
    Key(
        "D",
        "dlog",
        "distributed logs: partitions, groups, copysets",
        lambda deck: deck.toggle("dlog"),
    ),
    paging(scroll),
    has_tab=_has_content,
)
