"""Decides which messages of a user's nodes get a row of their own in a diagram. Pure.

raftdeck does not know the program's protocol. So a message matters if it was sent during an operation or an
election that the report is about, and a heartbeat is any message that repeats the previous one on its link.
"""

import re
from collections.abc import Hashable, Iterable, Sequence
from typing import Final, NamedTuple

from cluster.emulator.status.guests import CLIENTS
from cluster.emulator.status.messages import MessageRecord

DETAILS_MAX: Final = 40
"""Messages of nodes and services with a row each: half of `sequence.ROWS_MAX`."""
_IDS: Final = re.compile(r"\b(msg_id|in_reply_to): \d+")


class Interval(NamedTuple):
    """A time whose messages matter, with the client whose operation it is. None: any client's."""

    begin_us: int
    end_us: int
    client: str | None = None

    def has(self, record: MessageRecord) -> bool:
        """Tell whether a message is from this time, and not that of another client."""
        other = record.fields.get("from", record.fields.get("to"))
        is_foreign = record.family == CLIENTS and self.client not in (None, other)
        return self.begin_us <= record.at_us <= self.end_us and not is_foreign


def without_heartbeats(records: Iterable[MessageRecord]) -> list[MessageRecord]:
    """Leave out each message whose body and fate are those of the previous one of its kind on its link."""
    previous: dict[Hashable, Hashable] = {}
    kept = []
    for record in records:
        link = record.sender, record.receiver, record.kind
        content = _IDS.sub("", record.summary), record.failed, record.duplicate
        may_bring_news = record.summary.endswith("…") and not record.failed  # its end is cut off
        if not record.receiver or may_bring_news or previous.get(link) != content:
            kept.append(record)
        previous[link] = content
    return kept


def relevant(records: Sequence[MessageRecord], intervals: Sequence[Interval]) -> set[int]:
    """Return the numbers of the records that matter. Changes of role and gaps always do.

    If there are too many, the messages of services go first, and then those from the middle.
    """
    during = [r for r in without_heartbeats(records) if any(one.has(r) for one in intervals)]
    details = [record for record in during if record.family not in ("", CLIENTS)]
    if len(details) > DETAILS_MAX:
        details = [record for record in details if record.receiver] or details
    if len(details) > DETAILS_MAX:
        del details[DETAILS_MAX // 2 : -DETAILS_MAX // 2]
    requests = (record for record in during if record.family == CLIENTS)
    rare = (record for record in records if not record.family)
    return {record.sequence for record in (*details, *requests, *rare)}
