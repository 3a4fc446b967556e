"""Reads of events that wait for news: the node parks them, so that no client polls (docs/contributing/adr/0020).

Theory of operation. A read is parked when it could be answered, so it keeps the promise of its mode. After each
batch, the parked reads are compared with the keys that the batch changed. A read that ends is answered like any
other, but from the first revision that was not compared yet. So it never falls out of the history while it waits.

A node does not learn that a client has gone. The read of such a client ends with its time, and the answer is dropped.
"""

from bisect import bisect_left
from collections import deque
from itertools import islice
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from node.kv.model import ReadEvents, pack, upper_bound, waiting_query
from node.kv.reads import SCANNED_MAX
from node.kv.state import State
from node.raft.types import FOREVER
from node.wire.client import ReadRequest
from wal.common.quantities import MS

PARKED_MAX: Final = 4_096
"""To compare so many reads with a batch takes about 1 ms, and their keys take at most 100 MiB."""
_COMPARED_MAX: Final = 4 * SCANNED_MAX
"""After a batch with more events, all reads end. Then their clients read through the events in pages."""


class TooManyWaitsError(Exception):
    """`PARKED_MAX` reads are parked."""


class _Parked(msgspec.Struct, frozen=True):
    request: ReadRequest
    query: ReadEvents
    bound: bytes
    until: int


class _Name(NamedTuple):
    """Identifies a parked read. A new read of the same reader replaces the old one; without a reader, its id counts."""

    client: bytes
    reader: int
    request_id: int


class LongPolls:
    """The parked reads of one group. Times are in ns."""

    def __init__(self) -> None:
        self.parked: dict[_Name, _Parked] = {}
        """The reads that wait for an event or for their deadline."""
        self.ended: deque[ReadRequest] = deque()
        """Reads that the caller must answer now."""
        self.next_deadline = FOREVER
        self._now = 0
        self._compared = 0
        """No parked read has an event up to this revision."""

    def park(self, request: ReadRequest, state: State) -> bool:
        """Park a read if it is a long poll for events and no matching event exists yet. Return whether it was parked.

        An earlier parked read of the same reader is ended. Raises `TooManyWaitsError` if too many reads wait.
        """
        # A long poll has exactly one query. Its tag, 3, marks a packed query of etcd's data model.
        match request.queries:
            case [[3, packed]] if type(packed) is bytes:
                query = waiting_query(packed)
            case _:
                return False
        if not query:
            return False
        # A read without a reader is named by its request id, so that it replaces no other read.
        name = _Name(request.client, query.reader, 0 if query.reader else request.request_id)
        if name in self.parked:
            self._end(name)
        bound = upper_bound(query.key, query.end)
        if _has_news(state, query, bound):
            return False
        if len(self.parked) + len(self.ended) >= PARKED_MAX:
            raise TooManyWaitsError
        assert not self.parked or self._compared == state.revision, "`notice` follows each batch"
        # `_has_news` has just compared this read with all events so far.
        self._compared = state.revision
        until = self._now + query.wait_ms * MS
        self.parked[name] = _Parked(request, query, bound, until)
        self.next_deadline = min(self.next_deadline, until)
        return True

    def notice(self, state: State) -> None:
        """End the parked reads whose key range contains a key that has changed since the last call.

        While any read is parked, the caller must call this after each batch and snapshot.
        """
        first_new = self._compared + 1
        if state.revision < first_new:
            return
        events = islice(state.history.since(first_new), _COMPARED_MAX)
        keys = sorted(event.item.key for event in events)
        # If we cannot see all new events, any read may have news.
        is_incomplete = first_new < state.history.kept_from or len(keys) == _COMPARED_MAX
        for name, read in list(self.parked.items()):
            # This read waits for a revision that does not exist yet.
            if read.query.revision > state.revision:
                continue
            # The two positions differ if a changed key lies in the range from `key` up to `bound`.
            is_touched = bisect_left(keys, read.query.key) < bisect_left(keys, read.bound)
            if is_touched or is_incomplete:
                self._end(name)
        self._compared = state.revision

    def tick(self, now: int) -> None:
        """Record the current time, and end the parked reads whose waiting time is over."""
        if now < self._now:  # a clock that was set back must not keep them
            self._expire(FOREVER)
        self._now = now
        if now >= self.next_deadline:
            self._expire(now)

    def _expire(self, now: int) -> None:
        """End the parked reads whose deadline is at or before `now`, and find the next deadline."""
        for name, read in list(self.parked.items()):
            if read.until <= now:
                self._end(name)
        self.next_deadline = min((read.until for read in self.parked.values()), default=FOREVER)

    def _end(self, name: _Name) -> None:
        """Move a parked read to `ended`, where it waits for its answer.

        Its query is rewritten to start after the revisions that were already compared, which have no events for it.
        The query is packed again under the tag that it came with, 3 (see `park`).
        """
        read = self.parked.pop(name)
        query = replace(read.query, revision=max(read.query.revision, self._compared + 1))
        self.ended.append(replace(read.request, queries=([3, pack(query)],)))


def _has_news(state: State, query: ReadEvents, bound: bytes) -> bool:
    """Tell whether a read of events must be answered at once, and not be parked.

    That is so if a key from `query.key` up to `bound` has an event. It is also so if the read continues an earlier
    page, if its revision was compacted, or if this node is behind the revision that the client has seen.
    """
    is_continued = query.skip > 0
    is_compacted = query.revision < state.history.kept_from
    is_node_behind = state.revision < query.reached
    if is_continued or is_compacted or is_node_behind:
        return True
    for count, event in enumerate(state.history.since(query.revision)):
        # After so many events of other keys, the answer tells the client where to continue.
        if count == SCANNED_MAX or query.key <= event.item.key < bound:
            return True
    return False
