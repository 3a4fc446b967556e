"""The replicated time that a leader writes into its batches. Leases end by this time.

The clocks of two nodes cannot be compared, so a new leader continues from the time of the last applied batch, and adds
what has passed on its own monotonic clock since. Replicated time may therefore stand still for a while, as during an
election, but it never jumps ahead, and no lease ends early.
"""

from node.ports import StateMachine
from node.raft.types import Term
from wal.common.quantities import MS


class LeaderClock:
    """Converts the node's monotonic time (ns) to the replicated time (ms) of one group."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._term = 0
        """The term of the last applied batch when the clock was set."""
        self._base_ms = 0
        self._since_ns = 0
        """The monotonic time at which the replicated time was `_base_ms`."""

    def lead(self, term: Term, now: int) -> None:
        """Before a proposal in `term`, hold the replicated time still unless a batch of that term has been applied.

        A new leader cannot answer lease renewals before it has applied such a batch. If the time ran meanwhile, a
        lease could end although its holder keeps renewing it.
        """
        if self._term != term:
            # Store the machine's term, not `term`: the two differ until a batch of this term is applied.
            self._term = self._machine.state.term
            self.reset(now)

    def reset(self, now: int) -> None:
        """Continue from the time of the last applied batch, as if no time had passed since."""
        self._base_ms = self._machine.leader_time_ms
        self._since_ns = now

    def time_ms(self, now: int) -> int:
        """Return the replicated time for a batch that is proposed now."""
        time_ms = self._base_ms + max(0, now - self._since_ns) // MS
        if self._machine.leader_time_ms > time_ms:
            # The machine has applied batches of earlier leaders, which carry a later time.
            self.reset(now)
            return self._base_ms
        return time_ms
