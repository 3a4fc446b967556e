"""The clock of Raft in a node process. Everything else uses the machine's monotonic clock. Main thread."""

import time
from collections.abc import Callable
from typing import Final

from wal.common.quantities import MS
from wal.common.system.clock import boot_ns

_SLEEP_NS_MIN: Final = MS
"""A smaller difference between the two clocks may come from reading one after the other."""


class RealClock:
    """The machine's monotonic clock, plus the time that the machine has slept (a `node.ports.Clock`).

    The monotonic clock stands still while a machine is suspended. Without the sleep, a leader would wake up with a
    lease that still looks valid, although the others have elected a new leader. It would then serve stale reads.
    """

    def __init__(self) -> None:
        self.source: Callable[[], int] = time.monotonic_ns
        """The clock to which the sleep is added. A clock fault replaces it (`node.process.wrappers`)."""
        self.slept_ns = 0
        self.turn_began_ns = 0
        """The machine's monotonic clock, just after the last `begin_turn` has read this clock."""
        self._boot_lead_ns = boot_ns() - time.monotonic_ns()
        """How far the boot clock, which runs during a sleep, was ahead when the last sleep was counted."""

    def now_ns(self) -> int:
        """Return the current time. It never goes back."""
        return self.source() + self.slept_ns

    def begin_turn(self) -> int:
        """Return the time for this pass of the main loop, after adding any time that the machine was suspended.

        The boot clock runs during a suspension and the monotonic clock does not. So the boot clock's lead over the
        monotonic clock grows by the length of each suspension.
        """
        # The boot clock is read first. So a pause between the readings shrinks the lead, and never looks like a sleep.
        booted_ns = boot_ns()
        source_ns = self.source()
        self.turn_began_ns = time.monotonic_ns()
        boot_lead_ns = booted_ns - self.turn_began_ns
        if boot_lead_ns > self._boot_lead_ns + _SLEEP_NS_MIN:
            self.slept_ns += boot_lead_ns - self._boot_lead_ns
            self._boot_lead_ns = boot_lead_ns
        return source_ns + self.slept_ns
