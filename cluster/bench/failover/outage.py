"""The result of one event in `bench failover`."""

from dataclasses import dataclass
from typing import Final

WARM_S: Final = 0.05
"""A side writes for so long before its event. It is idle while the other side is measured."""


@dataclass(frozen=True, slots=True)
class Outage:
    """What one event cost, in ms. The parts are None if the system does not report them."""

    total_ms: float
    """From the event to the first write that the new leader acknowledged."""
    gap_ms: float
    """The longest time between two acknowledged writes."""
    detection_ms: float | None = None
    election_ms: float | None = None
    commit_ms: float | None = None
