"""One run of the test, as far as the exploration must remember it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import Final

from cluster.testing.explore.plan import Observed, Trial

NO_FAULT: Final = -1
"""Marks no request. One that no fault has hit has the number 0."""


class Effect(Enum):
    """What has become of a run's fault. The values continue a sentence on it."""

    NO_FAULT = "it had no fault"
    STRUCK = "it has taken effect"
    NOTHING_TO_HIT = "it found nothing to hit"
    TOO_EARLY = "that request came before the block"
    MISSED = "that request did not come, or did not succeed"
    NO_RACE = "no other copy acted before the client gave up, or within 10 s"
    NOT_INJECTED = "raftdeck could not inject it"


IN_VAIN: Final = frozenset({Effect.MISSED, Effect.NO_RACE, Effect.NOT_INJECTED})
"""After these, another run may do better."""


@dataclass(slots=True)
class Attempt:
    """The block fills it in, and the test's runner adds the outcome."""

    trial: Trial | None
    directory: Path | None = None
    """Of its report; None until the block begins."""
    repeat: str = ""
    """The command that repeats it."""
    variable: str = ""
    """The cluster's name in a test of Python."""
    observed: Observed | None = None
    """None until the block has ended."""
    is_cut: bool = False
    """Whether the block made more requests than the record holds."""
    fault: int = NO_FAULT
    """The number that marks the requests which its fault has hit."""
    effect: Effect = Effect.NO_FAULT
    outlasts_silence: bool = False
    """Whether the client waited for a lost reply until the connection was reset."""
    failure: str | None = None
    """The cause, if it has failed. Equal causes have equal texts."""
    startups_s: Mapping[int, float] = field(default_factory=dict)
    """How long each copy of a service took for its first request."""
    shortcuts: Sequence[str] = ()
    """What raftdeck has done besides the fault, in sentences."""
    doubts: list[str] = field(default_factory=list)
    is_hopeless: bool = False
    """Whether its doubt makes further runs pointless."""

    @property
    def has_service(self) -> bool:
        """Whether its block has run a service."""
        return self.observed is not None and self.observed.copies > 0

    @property
    def is_disturbed(self) -> bool:
        """Whether its fault has struck, or has at least held a request."""
        is_hit = self.observed is not None and any(
            x.fault == self.fault for x in self.observed.block
        )
        return self.effect is Effect.STRUCK or is_hit

    @property
    def fails_under_fault(self) -> bool:
        """Whether it has failed after its fault disturbed it."""
        return self.failure is not None and self.is_disturbed

    @property
    def fails_by_itself(self) -> bool:
        """Whether it has failed, although the exploration did not disturb it."""
        return self.failure is not None and not self.is_disturbed
