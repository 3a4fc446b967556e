"""What `explore` adds to the evidence of a run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

EXPLORE: Final = "explore"
"""The name of its finding."""


@dataclass(slots=True)
class ExplorationRecord:
    """The block of one run, and the faults of all runs. Each fault is a sentence."""

    block_s: tuple[float, float]
    """When the block began and ended."""
    tried: list[str] = field(default_factory=list)
    untried: list[str] = field(default_factory=list)
    """Each ends with the reason."""
    without: list[str] = field(default_factory=list)
    """The names of the faults that the user has excluded."""
    failure: str = ""
    """If the test has failed under this run's fault: "fails if ..."."""

    def headline(self) -> str:
        """Return what was tried, in one line."""
        text = f"tried {len(self.tried):,} of {len(self.tried) + len(self.untried):,} faults"
        return f"{text}, without {', '.join(self.without)}" if self.without else text

    def document(self) -> dict[str, Any]:
        """Return its part of results.json."""
        lists = {"tried": self.tried, "untried": self.untried, "without": self.without}
        return {**lists, "failure": self.failure or None}
