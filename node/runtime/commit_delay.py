"""Decides when a busy leader waits for the writers that it has just answered. Pure; times are in ns.

Theory of operation
-------------------
A batch costs the cluster as much as dozens of the small writes in it: messages, syncs and thread wake-ups on every node.
Writers that each wait for their answer before they write again (a *closed loop*) split into two halves by themselves: one
half is being committed while the other half returns. If the leader waits until all of them are there, they need half as
many batches. PostgreSQL's `commit_delay` follows the same idea. The log's own timer (`gather_us`) cannot do this, because
it delays the sync after the batches have been built and sent.

Waiting harms any other load, so the leader first needs evidence of a closed loop, which it gets without waiting. Before
each answer it counts the write requests that it holds. N writers in a closed loop reach the count N again and again,
and never exceed it. Writes that arrive on a schedule of their own rarely reach their highest count twice.

The leader then holds a batch until it has N requests, for at most the delay. Two things end that. A count above N is a
new maximum, which has yet to prove itself. And if the delay runs out, the writers have left, so the counts are forgotten.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from node.raft.types import FOREVER
from node.runtime.backlog import Backlog

_BYTES_MAX: Final = 128 << 10
"""A larger backlog never waits: its bytes already cost more than the batch itself."""
_COUNTS_KEPT: Final = 32
_REPEATS_MIN: Final = 10
"""So many of the kept counts must equal their maximum. With random arrivals, that happens in under 1 of 1,000 windows."""


class CommitDelay:
    """The evidence of one group, and the wait that is under way."""

    def __init__(self, delay_ns: int = 0, siblings: int = 0) -> None:
        """Wait for at most `delay_ns` (0: never), and only for `siblings` or more writers."""
        self._delay_ns = delay_ns
        self._siblings = siblings
        self.writers = 0
        """The number of writers in a closed loop; 0 if there is no evidence of one."""
        self._counts: deque[int] = deque(maxlen=_COUNTS_KEPT)
        self._commit_ns = 0
        """How long the latest batch took, from its proposal to its answer."""
        self._answered_at = 0
        self._ends_at = FOREVER
        """When the present wait is over; FOREVER if there is none."""

    def note_answer(self, requests: int, proposed_at: int, now: int) -> None:
        """Take the number of requests that the leader holds as it answers a batch, including those in that batch."""
        self._counts.append(requests)
        self._commit_ns = now - proposed_at
        self._answered_at = now
        peak = max(self._counts)
        is_closed_loop = peak >= self._siblings and self._counts.count(peak) >= _REPEATS_MIN
        if is_closed_loop and self._delay_ns:
            self.writers = peak
        else:
            self.writers = 0
            self._ends_at = FOREVER

    def wait_ns(self, backlog: Backlog, proposed: int, now: int) -> int:
        """Return how much longer the backlog waits, while `proposed` requests are being committed; 0: no longer."""
        if not self._is_worth_waiting(backlog, proposed):
            self._ends_at = FOREVER
            return 0
        if self._ends_at == FOREVER:
            # With no batch under way, the missing writers have had their answers, and their time is running.
            began_at = now if proposed else self._answered_at
            self._ends_at = began_at + self._delay_ns
        left_ns = self._ends_at - now
        if 0 < left_ns <= self._delay_ns:  # more is left only if the clock was set back
            return left_ns
        self._forget()
        return 0

    def _is_worth_waiting(self, backlog: Backlog, proposed: int) -> bool:
        """Tell whether writers of the closed loop are missing from the backlog, and can arrive in time."""
        if backlog.requests >= self.writers or backlog.requests + proposed > self.writers:
            return False
        if proposed and self._commit_ns > self._delay_ns:
            return False  # their batch will not even be committed before the delay is over
        return backlog.bytes < _BYTES_MAX

    def _forget(self) -> None:
        """Drop the evidence, because the writers have not come back."""
        self.writers = 0
        self._counts.clear()
        self._ends_at = FOREVER
