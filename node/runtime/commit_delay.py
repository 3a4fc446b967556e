"""Decides when a busy leader waits for the writers that it has just answered. Pure; times are in ns.

Theory of operation
-------------------
A batch costs the cluster as much as dozens of the small writes in it: messages, syncs and thread wake-ups on every node.
Writers that each wait for their answer before they write again (a *closed loop*) split into two halves by themselves: one
half is being committed while the other half returns. If the leader waits until all of them are there, they need half as
many batches. PostgreSQL's `commit_delay` follows the same idea. The log's own timer (`gather_us`) cannot do this, because
it delays the sync after the batches have been built and sent.

Waiting harms any other load, so the leader first needs evidence of a closed loop, which it gets without waiting. Before
each answer it counts the write requests that it holds. N writers in a closed loop reach the count N again and again, in
a few large batches, and never exceed it. Writes that arrive on a schedule of their own rarely repeat their highest count,
and if they come evenly, they form many small batches.

The leader then holds a batch until it has N requests, for at most the delay. A wait *fails* if the delay runs out, because
the writers have left, or if more than N requests arrive. Regular bursts can imitate a closed loop until they fail this test.
So after a failed wait the leader forgets its evidence and pauses, twice as long each time. It excuses only a rare timeout
of a loop that has proved itself, because a busy machine makes writers late.
"""

from collections import deque
from typing import Final

from node.raft.types import FOREVER, LONG_AGO
from node.runtime.backlog import Backlog
from wal.common.quantities import MS

_BYTES_MAX: Final = 128 << 10
"""A larger backlog never waits: its bytes already cost more than the batch itself."""
_SAMPLES_KEPT: Final = 32
_REPEATS_MIN: Final = 10
"""So many of the kept samples must have the highest count, and a large batch."""
_BATCHES_MAX: Final = 4
"""A batch is large if it has at least a quarter of the requests that the leader holds."""
_TRUSTED_BATCHES: Final = 8
"""After so many batches with all writers, one timeout is excused. The next one is only after `_SAMPLES_KEPT` more."""
NEXT_TURN_NS: Final = 1
"""A wait of this length lasts until the next turn, which must follow without a sleep."""
_PAUSE_NS_MIN: Final = 25 * MS
_PAUSE_NS_MAX: Final = 6_400 * MS
"""A load that keeps imitating a closed loop has a few delayed batches in this time."""


class CommitDelay:
    """Recognizes a closed loop of writers in one group, and delays the next batch until all of them have written."""

    def __init__(self, delay_ns: int = 0, siblings: int = 0) -> None:
        """Wait for at most `delay_ns` (0: never), and only for `siblings` or more writers."""
        self.delay_ns = delay_ns
        self.siblings = siblings
        self.writers = 0
        """The number of writers in a closed loop; 0 if there is no evidence of one."""
        self._samples: deque[tuple[int, bool]] = deque(maxlen=_SAMPLES_KEPT)
        """For each recent answer: how many requests the leader held, and whether the answered batch was large."""
        self._commit_ns = 0
        """How long the latest batch took, from its proposal to its answer."""
        self._answered_at = 0
        self._ends_at = FOREVER
        """When the present wait is over; FOREVER if there is none."""
        self._is_lone_write = False
        """Whether the leader has held just one request during the whole present wait."""
        self._complete_batches = 0
        """The batches since the last timeout at whose answer all writers were present."""
        self._batches_for_excuse = _TRUSTED_BATCHES
        self._pause_ns = _PAUSE_NS_MIN
        self._paused_until = LONG_AGO
        """After a failed wait, no samples are taken until then. `_pause_ns` is the length of the next such pause."""

    def note_answer(self, answered: int, held: int, proposed_at: int, now: int) -> None:
        """Take a sample as the leader answers a batch, and update `writers`, the size of the closed loop.

        The batch has `answered` requests. `held` counts all requests that the leader has, including those.
        """
        self._commit_ns = now - proposed_at
        self._answered_at = now
        if not self.delay_ns or now < self._paused_until:
            return
        if held < self.siblings and not self._samples:
            return  # a light load needs no samples
        self._samples.append((held, _BATCHES_MAX * answered >= held))
        # N writers in a closed loop reach the highest count N again and again, each time with a large batch.
        peak, _ = max(self._samples)
        repeats = self._samples.count((peak, True))
        if peak >= self.siblings and repeats >= _REPEATS_MIN:
            self.writers = peak
            if held == peak:
                self._complete_batches += 1
            if self._complete_batches == _SAMPLES_KEPT:
                # The loop has proved itself, so earlier failed waits need not lengthen the next pause.
                self._pause_ns = _PAUSE_NS_MIN
        elif self.writers and held > self.writers:
            # More requests have arrived than the loop has writers, so the load only looked like a closed loop.
            self._back_off(now)
        else:
            self.writers = 0
            self._ends_at = FOREVER

    def wait_ns(self, backlog: Backlog, proposed: int, now: int) -> int:
        """Return how much longer the backlog waits, while `proposed` requests are being committed; 0: no longer."""
        if not self._is_worth_waiting(backlog, proposed):
            self._ends_at = FOREVER
            return 0
        is_waiting = self._ends_at != FOREVER
        if not is_waiting:
            # If no batch is being committed, the missing writers have been free to write since the last answer,
            # so the delay counts from that answer.
            began_at = now if proposed else self._answered_at
            self._ends_at = began_at + self.delay_ns
            self._is_lone_write = True
        if backlog.requests + proposed > 1:
            self._is_lone_write = False
        left_ns = self._ends_at - now
        if self._is_lone_write and left_ns > 0:
            # This may be a lone writer, which must not wait. But the node also wakes at the first request of a
            # burst. So it reads its sockets once more, without sleeping, and then proposes a write that is still alone.
            if is_waiting:
                self._ends_at = FOREVER
                return 0
            return NEXT_TURN_NS
        if 0 < left_ns <= self.delay_ns:  # more is left only if the clock was set back
            return left_ns
        # The delay has run out before the missing writers came.
        if is_waiting and self._complete_batches >= self._batches_for_excuse:
            # Short jobs that each end with a few writes would otherwise be excused, and wait, every time.
            self._batches_for_excuse = _SAMPLES_KEPT
            self._complete_batches = 0
            self._ends_at = FOREVER
        else:
            self._back_off(now)
        return 0

    def end_wait(self) -> None:
        """Forget a wait whose writes have left for another reason, so that later writes do not inherit it."""
        self._ends_at = FOREVER

    def _is_worth_waiting(self, backlog: Backlog, proposed: int) -> bool:
        """Tell whether writers of the closed loop are missing from the backlog, and can arrive in time."""
        # Do not wait if nobody is missing, or if there are more requests than a closed loop could have sent.
        # The first writer to return may have gone ahead alone. It is not worth a round trip of all the others.
        has_all = backlog.requests + min(proposed, 1) >= self.writers
        has_too_many = backlog.requests + proposed > self.writers
        if has_all or has_too_many:
            return False
        if proposed and self._commit_ns > self.delay_ns:
            return False  # their batch will not even be committed before the delay is over
        return backlog.bytes < _BYTES_MAX

    def _back_off(self, now: int) -> None:
        """Forget the evidence after a failed wait, and collect none for a while."""
        self.writers = 0
        self._samples.clear()
        self._complete_batches = 0
        self._ends_at = FOREVER
        self._paused_until = now + self._pause_ns
        self._pause_ns = min(2 * self._pause_ns, _PAUSE_NS_MAX)
