"""Remembers when the cluster's own load submitted, sent and finished its recent writes.

The nodes choose the writes to trace (`node.tracing.writes`), and the supervisor asks for them afterwards. A leader
knows a write by the id of its request and by its revision, so these are the keys here.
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
        self._sent: dict[int, int] = {}
        self._sent_before: dict[int, int] = {}
        self._turns: list[int] = []

    def sending(self, request_ids: Iterable[int]) -> None:
        """The client sends all requests for which it has room. Called in each of its turns."""
        now = time.monotonic_ns()
        self._turns.append(now)
        for request_id in request_ids:
            self._sent[request_id] = now

    def find(self, writes: Iterable[Sequence[int]]) -> list[tuple[int, int, ClientTimes]]:
        """Return the request id, revision and times of those writes (request id, revision) that are the load's."""
        found = []
        for request_id, revision in writes:
            sent = self._sent.get(request_id) or self._sent_before.get(request_id, 0)
            submitted, answered = self.ended.get(revision) or self._ended_before.get(
                revision, (0, 0)
            )
            if 0 < submitted <= sent <= answered:
                place = bisect_left(self._turns, submitted)
                offered = (
                    min(sent, self._turns[place]) if 0 < place < len(self._turns) else submitted
                )
                found.append(
                    (request_id, revision, ClientTimes(submitted, offered, sent, answered))
                )
        self._forget()
        return found

    def _forget(self) -> None:
        if (now := time.monotonic()) >= self._forget_s:
            self._ended_before, self.ended, self._forget_s = self.ended, {}, now + KEPT_S
        if len(self._sent) >= SENDS_MAX:
            self._sent_before, self._sent = self._sent, {}
        del self._turns[:-SENDS_MAX]
