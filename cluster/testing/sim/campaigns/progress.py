"""Reports the progress of a campaign, at most every few seconds."""

from collections.abc import Callable
from time import monotonic
from typing import Final

from cluster.testing.sim.campaigns.campaign import Campaign

_EVERY_S: Final = 5.0


class Progress:
    """Prints a line every few seconds: done, rate, time left, coverage, failures."""

    def __init__(
        self,
        seeds: int,
        say: Callable[[str], object],
        clock: Callable[[], float] = monotonic,
        *,
        has_coverage: bool = True,
    ) -> None:
        """Count towards `seeds`; 0 if their number is unknown. The rate is measured from the first call of `tell`."""
        self._seeds, self._say, self._clock = seeds, say, clock
        self._has_coverage = has_coverage
        self._told_s = clock()
        self._base: tuple[float, int] | None = None

    def tell(self, total: Campaign) -> None:
        """Take the sum so far, and print it if it is time."""
        now = self._clock()
        if self._base is None:
            self._base = (now, total.seeds)
        if now - self._told_s < _EVERY_S:
            return
        self._told_s = now
        pace = ""
        since_s, seeds = now - self._base[0], total.seeds - self._base[1]
        if self._seeds and seeds and since_s > 0:
            left_s = (self._seeds - total.seeds) * since_s / seeds
            pace = f" · {60 * seeds / since_s:,.0f} a minute · about {_duration(left_s)} left"
        goal = f" of {self._seeds:,}" if self._seeds else ""
        if self._has_coverage:
            pace += (
                f" · {total.coverage.tuples} combinations covered · {len(total.corpus)} seeds"
                " added coverage"
            )
        self._say(f"{total.seeds:,}{goal} seeds{pace} · {len(total.failures)} failed")


def _duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 90 else f"{seconds / 60:.0f} min"
