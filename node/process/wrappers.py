"""The wrappers that faults and single-stepping put around the turns of the groups, while they are on. Main thread."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from node.faults.rules import FaultRules
from node.process.clock import RealClock
from node.process.ports import Groups
from node.process.single_step import SingleStep
from node.raft.messages import Message
from node.raft.types import LONG_AGO
from node.runtime.multiraft import MultiRaft
from node.transport.faulty import FaultyLinks
from wal.common.quantities import MS

_FAULTY_CLOCK_POLL_NS: Final = 5 * MS
"""A clock with a fault does not tell how long to wait, so the node polls it this often."""


def wrap_groups(
    groups: Groups, node: MultiRaft, clock: RealClock, faulty: FaultyLinks, single_step: SingleStep
) -> Groups:
    """Return `groups` inside the wrappers that the current faults need. Without faults, return it unchanged.

    The wrappers translate deadlines for a skewed clock, keep the node from quiescing, and stop the timers while
    messages are held. This function also switches `clock` between the skewed time and the machine's.
    """

    def stay_awake() -> None:
        node.is_in_use = True

    rules = faulty.rules
    # A clock must not go back, so its skew stays after the fault has ended.
    if rules.clock_rules or rules.offset_ns:
        clock.source = rules.now_ns
        groups = _SkewedClock(groups, rules)
    else:
        clock.source = time.monotonic_ns
    if rules.has_faults or faulty.latency_ns:
        # The message that would wake a quiescent node may be lost or late.
        groups = _BeforeEachTurn(groups, stay_awake)
    if rules.holds:
        groups = _BeforeEachTurn(groups, single_step.update_timers)
    return groups


@dataclass(frozen=True, slots=True)
class _SkewedClock:
    """Translates the deadline of the groups from a clock that a fault has changed to the machine's clock."""

    groups: Groups
    rules: FaultRules

    @property
    def due_ns(self) -> int:
        """When the next turn must run, on the machine's clock. While a clock fault is active, that is a short poll."""
        if self.rules.clock_rules:
            return time.monotonic_ns() + _FAULTY_CLOCK_POLL_NS
        return self.groups.due_ns - self.rules.offset_ns

    @property
    def expiry_ns(self) -> int:
        """From when on a timer may have expired, on the machine's clock. LONG_AGO lies in the past: it means now."""
        if self.rules.clock_rules:
            return LONG_AGO  # the clock may jump at any reading
        return self.groups.expiry_ns - self.rules.offset_ns

    def turn(self, messages: Sequence[Message]) -> None:
        self.groups.turn(messages)


@dataclass(frozen=True, slots=True)
class _BeforeEachTurn:
    """Calls `prepare` before each turn."""

    groups: Groups
    prepare: Callable[[], None]

    @property
    def due_ns(self) -> int:
        return self.groups.due_ns

    @property
    def expiry_ns(self) -> int:
        return self.groups.expiry_ns

    def turn(self, messages: Sequence[Message]) -> None:
        self.prepare()
        self.groups.turn(messages)
