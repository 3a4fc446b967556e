"""Remembers when the cluster's own load submitted, sent and finished its recent writes.

The nodes choose the writes to trace (`node.tracing.writes`), and the supervisor asks for them afterwards. A leader
knows a write by the id of its request and by its revision, so these are the keys here.
A "turn" is one pass of the client's thread, in which it sends the requests that it can.
"""

import time
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from cluster.emulator.status.write_time import ClientTimes

KEPT_S: Final = 1.0
"""An answered write is kept for one to two times this. The supervisor asks after about 0.5 s."""
SENDS_MAX: Final = 16_384
"""Requests and turns that are kept at least. A slow write was sent long ago, but few requests have followed it."""


class WriteTiming:
    """The client's thread notes the times, and one other thread calls `find`."""

    def __init__(self) -> None:
        self.ended: dict[int, tuple[int, int]] = {}
        """When each write was submitted and answered (ns), by its revision."""
        self._ended_before: dict[int, tuple[int, int]] = {}
        self._forget_s = 0.0
        """When `ended` next replaces `_ended_before`, its older generation."""
        self._sent: dict[int, int] = {}
        """When each request was sent (ns), by its id."""
        self._sent_before: dict[int, int] = {}
        self._turns: list[int] = []
        """When the client's recent turns began (ns)."""

    def sending(self, request_ids: Iterable[int]) -> None:
        """Note a turn of the client, and the requests that it sends in that turn."""
        now = time.monotonic_ns()
        self._turns.append(now)
        for request_id in request_ids:
            self._sent[request_id] = now

    def find(self, writes: Iterable[Sequence[int]]) -> list[tuple[int, int, ClientTimes]]:
        """Look up traced writes, given as (request id, revision). Return both numbers and the times of each known one.

        Each call also drops old times.
        """
        found = []
        for request_id, revision in writes:
            sent = self._sent.get(request_id) or self._sent_before.get(request_id, 0)
            ended = self.ended.get(revision) or self._ended_before.get(revision, (0, 0))
            submitted, answered = ended
            # A time is missing (0) or out of order if the write is another client's, or was forgotten.
            if 0 < submitted <= sent <= answered:
                times = ClientTimes(submitted, self._offered_ns(submitted, sent), sent, answered)
                found.append((request_id, revision, times))
        self._forget()
        return found

    def _offered_ns(self, submitted: int, sent: int) -> int:
        """Return when the client could first have sent a write: in its first turn after the submission.

        If the kept turns do not cover the submission, return the submission's own time.
        """
        turn = bisect_left(self._turns, submitted)
        if 0 < turn < len(self._turns):
            return min(sent, self._turns[turn])
        return submitted

    def _forget(self) -> None:
        """Bound the memory. Each table has two generations, and the older one is dropped as a whole."""
        now = time.monotonic()
        if now >= self._forget_s:
            self._forget_s = now + KEPT_S
            self._ended_before = self.ended
            self.ended = {}
        if len(self._sent) >= SENDS_MAX:
            self._sent_before = self._sent
            self._sent = {}
        del self._turns[:-SENDS_MAX]
