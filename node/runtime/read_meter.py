"""Counts and times the reads of users' keys that a node answers. Main thread."""

from typing import Final

from node.kv.model import ReadPage, unpack_read
from node.kv.reserved import RESERVED_BELOW, is_reserved
from wal.common.quantiles import RecentTimes

LOAD_PREFIX: Final = b"/raftdeck/load/"
"""The keys of the cluster's own load. It counts its reads itself, because a node cannot tell them from its audits."""


def is_of_user(query: list[object]) -> bool:
    """Tell whether a valid query is a user's get or range, and not a watch or raftdeck's own work."""
    key = query[1]
    if not isinstance(key, bytes):
        return False
    # A query is [type, key, …]. Type 3, an etcd-style read, has a packed request in place of the key.
    # A long range arrives as one such request per page, so count only the first page.
    if query[0] == 3:
        read = unpack_read(key)
        if not isinstance(read, ReadPage) or not read.is_first:
            return False
        key = read.key
    # The first comparison is a shortcut: all of raftdeck's own keys sort below `RESERVED_BELOW`.
    return key >= RESERVED_BELOW or not (key.startswith(LOAD_PREFIX) or is_reserved(key))


class ReadMeter:
    """All groups of a node share one. Its cost is per request, whose first query stands for all."""

    def __init__(self) -> None:
        self.answered = 0
        self.times = RecentTimes()

    def add(self, count: int, arrived_ns: int, now: int) -> None:
        """Note that `count` reads get their reply now."""
        self.answered += count
        self.times.add(now - arrived_ns, now, count)
