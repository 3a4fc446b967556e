"""Decides which acknowledged writes a run may have lost, because syncs were off.

A period without syncs lasts from the request that switches them off until every running node has confirmed the
request that switches them on. If a node loses unsynced data of a period, that period is *lossy*. A write may be lost
only if it was under way during a lossy period. Every other write must survive, also one from a period without a loss.
"""

from dataclasses import dataclass, field

from node.raft.types import FOREVER


@dataclass(slots=True)
class Period:
    """A time without syncs (ns)."""

    begin: int
    end: int = FOREVER
    is_lossy: bool = False


@dataclass(slots=True)
class Exposure:
    """The periods of one run, in order."""

    periods: list[Period] = field(default_factory=list)

    @property
    def current(self) -> Period | None:
        """The period that has not ended."""
        return self.periods[-1] if self.periods and self.periods[-1].end == FOREVER else None

    @property
    def has_loss(self) -> bool:
        """Whether any node has lost unsynced data so far."""
        return any(period.is_lossy for period in self.periods)

    def excuses(self, invoked: int, completed: int) -> bool:
        """Tell whether a write that was under way between these times may be lost."""
        return any(x.is_lossy and x.begin <= completed and invoked <= x.end for x in self.periods)
