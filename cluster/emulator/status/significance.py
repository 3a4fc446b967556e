"""Decides whether two measurements really differ, and whether the machine's load makes them doubtful.

The laboratory and sweeps both use these rules.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from statistics import fmean, median_low
from typing import Final, Literal, NamedTuple

SAME: Final = 1.15
"""Results vary by this factor without any change."""
SURE: Final = 2.0
"""After a short or disturbed measurement, only a difference of this factor is reported."""
SATURATED: Final = 0.9
"""With this share of all cores busy, processes wait for a core."""
DISTURBED: Final = 0.25
"""If other programs take this share of a saturated machine, their ups and downs move the results."""
BEHIND: Final = 0.3
"""The host limits the results if it did not keep up with emulated hardware for this share of their time."""


@dataclass(frozen=True, slots=True)
class MachineLoad:
    """How busy the cores of the supervisor's machine are, in shares from 0 to 1."""

    busy: float
    others: float = 0
    """What programs outside the cluster use. It is measured only while the machine is nearly saturated."""
    behind: float | None = field(default=None, kw_only=True)
    """The share of the time in which it did not keep up with emulated hardware; None without such hardware."""
    is_judged: bool = field(default=True, kw_only=True)
    """False if `behind` counts only late deliveries, because nothing tells whether the CPU limits the results."""

    @property
    def is_behind(self) -> bool:
        """Whether this computer limits the results, and not the emulated hardware."""
        return (self.behind or 0) >= BEHIND

    @property
    def is_hidden(self) -> bool:
        """Whether the machine's load is known not to affect the results, because slower emulated hardware limits them."""
        return self.behind is not None and self.is_judged and not self.is_behind

    @property
    def is_saturated(self) -> bool:
        """Whether processes wait for a core."""
        return self.busy >= SATURATED

    @property
    def is_disturbed(self) -> bool:
        """Whether the cluster competes with other programs for the cores."""
        return self.is_saturated and self.others >= DISTURBED and not self.is_hidden

    @property
    def warning(self) -> str:
        """A warning that the machine's load affects the results; empty if it does not."""
        if self.is_hidden:
            return ""
        if self.is_behind:
            return "computer too slow: it limits the results"
        if self.is_disturbed:
            return f"machine saturated: other programs use {self.others:.0%}"
        return "machine saturated: CPU limits the results" if self.is_saturated else ""


def mean_load(loads: Iterable[MachineLoad | None]) -> MachineLoad | None:
    """Return the mean of the loads that are not None; None if there are none."""
    if not (known := [load for load in loads if load]):
        return None
    behind = [load.behind for load in known if load.behind is not None]
    return MachineLoad(
        fmean(load.busy for load in known),
        fmean(load.others for load in known),
        behind=fmean(behind) if behind else None,
        # The unjudged samples may all have been behind, so their share must stay below `BEHIND`.
        is_judged=fmean(load.is_judged for load in known) > 1 - BEHIND,
    )


def worst_load(loads: Iterable[MachineLoad | None]) -> MachineLoad | None:
    """Return the load that casts the most doubt on a comparison: one with a warning first, then the most behind or busy."""
    known = [load for load in loads if load]
    return max(
        known,
        key=lambda load: (
            bool(load.warning),
            load.behind or 0,
            load.is_saturated,
            load.others,
            load.busy,
        ),
        default=None,
    )


class Spread(NamedTuple):
    """Several measurements of one metric. Of ten or more, `low` and `high` leave out a tenth at each end."""

    low: float
    median: float
    high: float


def spread_of(values: Iterable[float | None]) -> Spread | None:
    """Return the low end, median and high end of the values that are not None, without the outer tenth at each end."""
    if not (known := sorted(value for value in values if value is not None)):
        return None
    outliers = len(known) // 10
    return Spread(known[outliers], median_low(known), known[-1 - outliers])


class Difference(NamedTuple):
    """The result of a comparison."""

    outcome: Literal["differs", "same", "noise", "unsure", "idle"]
    ratio: float | None = None
    """After divided by before. Only the outcome "differs" has it."""


def compare(before: Spread | None, after: Spread | None, least: float = SAME) -> Difference:
    """Tell whether a metric has really changed between two measurements.

    The outcome is "idle" if a median is missing or 0, "same" if the medians are close and the spreads narrow, "noise"
    if the spreads could hide or explain a difference, "unsure" if the medians differ by a factor below `least`, and
    else "differs".
    """
    if before is None or after is None or not (before.median and after.median):
        return Difference("idle")
    ratio = after.median / before.median
    factor = max(ratio, 1 / ratio)
    if factor < SAME:  # wide spreads could hide a difference
        is_narrow = max(before.high, after.high) < SURE * min(before.low, after.low)
        return Difference("same" if is_narrow else "noise")
    if before.low <= after.high and after.low <= before.high:  # the spreads overlap
        return Difference("noise")
    return Difference("unsure") if factor < least else Difference("differs", ratio)
