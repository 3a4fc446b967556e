"""Limits on the time and the memory of a check. Beyond them the verdict is unknown.

Theory of operation. The command makes one budget before it reads the first byte, and does all its
work inside `enforced`. There a timer signal checks the budget 50 times a second. If a limit is
exceeded, the signal handler raises an exception in the code that is running. So readers, checks,
exports and the picture are all limited, even while they wait for a pipe, and none of them has to
call the budget.

The search also calls the budget itself. It knows how much memory its next step takes, and programs
may use it without `enforced`.
"""

import gc
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import psutil

from wal.common.system.clock import monotonic

TIMEOUT_S: Final = 600.0
MEMORY_MIB: Final = 4096
"""Defaults of the command: enough for a history of some million operations."""
_MIB: Final = 1 << 20
_ASK_EVERY_S: Final = 0.02
"""A program allocates about 10 MiB in this time. A check of the budget takes 20 µs, a thousandth of
it.
"""


class OutOfBudgetError(Exception):
    """A limit is exceeded. The text says which one, how far the check got, and what to do."""


def _held_here() -> Callable[[], int]:
    """Return a function that returns the memory of this process (RSS) in bytes."""
    process = psutil.Process()
    return lambda: int(process.memory_info().rss)


@dataclass(slots=True)
class Budget:
    """Limits of one run: seconds from now, and MiB that the whole process may use (RSS)."""

    seconds: float = TIMEOUT_S
    memory_mib: int = MEMORY_MIB
    clock: Callable[[], float] = monotonic
    held: Callable[[], int] = field(default_factory=_held_here)
    doing: Callable[[], str] = lambda: "checking"
    """Returns what the command is doing and how far it is. Called only when a limit is exceeded."""
    _began: float = field(init=False)
    _is_over: bool = field(init=False, default=False)
    _asks: bool = field(init=False, default=False)
    """True while `held` runs. An exception from the timer there would leave a file open."""

    def __post_init__(self) -> None:
        """Start the clock."""
        self._began = self.clock()

    @property
    def elapsed(self) -> float:
        """Seconds since the budget was made."""
        return self.clock() - self._began

    def check(self, next_bytes: int = 0) -> None:
        """Raise OutOfBudgetError if a limit is exceeded, or would be by `next_bytes` more."""
        self._asks = True
        try:
            held = self.held()
        finally:
            self._asks = False
        if self.elapsed > self.seconds:
            bound, name = f"{self.seconds:g} s", "raftdeck check --timeout"
        elif held + next_bytes > self.memory_mib * _MIB:
            bound, name = f"{self.memory_mib} MiB", "raftdeck check --memory"
        else:
            return
        self._is_over = True
        raise OutOfBudgetError(
            f"no verdict within {bound}; the check stopped while {self.doing()}; raise"
            f" the limit with {name}, or split the history by key"
        )

    @contextmanager
    def enforced(self) -> Iterator[None]:
        """Check the limits all the time while the block runs. Call this in the main thread only.

        The exception comes once, so the code that catches it can still do some short work. Python's
        garbage collector for cycles is off meanwhile: a history has no cycles, and a look at
        millions of values takes seconds, in which Python handles no signal.
        """

        def ask(*_: object) -> None:
            if not (self._is_over or self._asks):
                self.check()

        self.check()
        self._is_over = False
        collects = gc.isenabled()
        gc.disable()
        handler = signal.signal(signal.SIGALRM, ask)
        timer = signal.setitimer(signal.ITIMER_REAL, _ASK_EVERY_S, _ASK_EVERY_S)
        try:
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        finally:  # even if the timer's exception is raised in the line above
            signal.signal(signal.SIGALRM, handler)
            signal.setitimer(signal.ITIMER_REAL, *timer)
            if collects:
                gc.enable()
