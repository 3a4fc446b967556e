"""When the operations of a load are due: in a closed loop, an open loop, below a ceiling, or at random. In ns."""

import math
from collections.abc import Iterator
from itertools import repeat
from typing import TYPE_CHECKING, Final, override

if TYPE_CHECKING:
    from cluster.emulator.load.arrivals import PoissonArrivals
    from cluster.emulator.load.plan import LoadPlan

_LATE_NS_MAX: Final = 50_000_000
"""Below a ceiling, the load makes up for this much lost time, which covers a late wake-up."""


class Schedule:
    """A closed loop, in which an operation is due whenever there is room. Subclasses are the other schedules.

    Operations are numbered from 0, in the order of their submission.
    """

    def __init__(self) -> None:
        self.started_ns = 0
        self.end_ns = math.inf
        """No operation is due from this time on."""

    def start(self, now: int, seconds: float | None) -> None:
        """Begin the run. With `seconds` None, the schedule has no end."""
        self.started_ns = now
        if seconds is not None:
            self.end_ns = now + seconds * 1e9

    def due_ns(self, number: int, now: int) -> int:
        """Return when the next operation, which has this number, is due."""
        return now

    def take(self, first: int, count_max: int, now: int) -> Iterator[int]:
        """Take up to `count_max` due operations, from number `first` on. Yield when the latency of each begins."""
        return repeat(now, count_max)


class _Timetable(Schedule):
    """A schedule in which each operation has its own time."""

    @override
    def take(self, first: int, count_max: int, now: int) -> Iterator[int]:
        """Yield the start of the latency of each operation that is due by `now`, from number `first` on.

        This must stay a generator: observers read `PoissonArrivals.taken_ns`, which each step overwrites.
        """
        for number in range(first, first + count_max):
            due = self.due_ns(number, now)
            if due > now or due >= self.end_ns:
                return
            yield self._begin(due, now)

    def _begin(self, due: int, now: int) -> int:
        """Take the next operation, which is due. Return when its latency begins."""
        return due


class _OpenLoop(_Timetable):
    """Operations are due at even intervals, whatever the cluster does."""

    def __init__(self, rate: float) -> None:
        super().__init__()
        self._rate = rate

    @override
    def due_ns(self, number: int, now: int) -> int:
        """See `Schedule`."""
        return self.started_ns + int(number / self._rate * 1e9)


class _Ceiling(_OpenLoop):
    """A closed loop with a maximum rate. A stall leaves no backlog, and latencies count from submission."""

    def __init__(self, rate: float) -> None:
        super().__init__(rate)
        self._skipped_ns = 0
        """The time that stalls have cost. All later operations are due so much later."""

    @override
    def due_ns(self, number: int, now: int) -> int:
        """See `Schedule`."""
        return super().due_ns(number, now) + self._skipped_ns

    @override
    def _begin(self, due: int, now: int) -> int:
        """Postpone the later operations if this one is over `_LATE_NS_MAX` late, so that no burst follows a stall."""
        self._skipped_ns += max(0, now - due - _LATE_NS_MAX)
        return now


class _Poisson(_Timetable):
    """Operations are due at random times, whatever the cluster does."""

    def __init__(self, arrivals: PoissonArrivals) -> None:
        super().__init__()
        self._arrivals = arrivals

    @override
    def due_ns(self, number: int, now: int) -> int:
        """See `Schedule`."""
        return self._arrivals.first_ns(now)

    @override
    def _begin(self, due: int, now: int) -> int:
        return self._arrivals.take()


def schedule_of(plan: LoadPlan) -> Schedule:
    """Return the schedule that a plan describes."""
    if plan.rate is None:
        return Schedule()
    if plan.arrivals is not None:
        return _Poisson(plan.arrivals)
    return _Ceiling(plan.rate) if plan.is_ceiling else _OpenLoop(plan.rate)
