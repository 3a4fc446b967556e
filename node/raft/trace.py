"""What the core says about its own decisions, for people. No decision depends on a remark."""

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from node.raft.log_view import LogView
from node.raft.messages import Message
from node.raft.types import GroupId, Index, Term

OTHER_LAST_TERM: Final = "your log ends in term"
"""Begins the reason of a refused vote. Recordings store it, and their readers recognise it, so it must not change."""
REMARKS_MAX: Final = 8192
"""Remarks of one turn: eight for each of 1,024 groups."""


class Remark(msgspec.Struct, frozen=True):
    """Something that a core did: a timer fired, it committed, or it discarded entries."""

    group: GroupId
    kind: str
    fields: dict[str, int]
    reason: str = ""


class Explanation(msgspec.Struct, frozen=True):
    """Why the core answered with this very `reply` object."""

    reply: Message
    reason: str


class Remarks:
    """The remarks that the caller has not taken yet. The cores of a node share them."""

    def __init__(self) -> None:
        """Begin empty, and with rare remarks only."""
        self.watched = False
        """Whether the caller wants frequent remarks too."""
        self.waiting: deque[Remark | Explanation] = deque(maxlen=REMARKS_MAX)
        self.overflow = 0
        """How many were pushed out of `waiting`."""
        self.take: Callable[[], None] | None = None
        """Takes the waiting remarks. While `watched`, it is called at once, so that each gets its own time."""

    def add(self, remark: Remark | Explanation) -> None:
        """Queue a remark, dropping the oldest if the queue is full. While `watched`, call `take` at once."""
        if len(self.waiting) == REMARKS_MAX:
            self.overflow += 1
        self.waiting.append(remark)
        if self.watched and self.take is not None:
            self.take()


def compare_logs(log: LogView, last_index: Index, last_term: Term) -> str:
    """Tell a candidate how its log compares with ours (Raft §5.4.1)."""
    if last_term != log.last_term:
        return f"{OTHER_LAST_TERM} {last_term}, mine in {log.last_term}"
    if last_index != log.last_index:
        return f"your log ends at index {last_index}, mine at {log.last_index}"
    return "your log ends where mine does"


def explain_mismatch(log: LogView, prev_index: Index, prev_term: Term) -> str:
    """Tell a leader why our log does not contain the entry before its Append (Raft §5.3)."""
    term = log.term_at(prev_index)
    if term is None:
        return f"my log ends at index {log.last_index}, before {prev_index}"
    if term != prev_term:
        return f"my entry {prev_index} is of term {term}, yours of {prev_term}"
    return f"no batch of mine ends at index {prev_index}"
