"""What `explore` adds to the evidence of a run."""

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
    folded: dict[str, int] = field(default_factory=dict)
    """How many faults were left out at polls and repetitions, by their kind of request."""
    causes: dict[str, list[str]] = field(default_factory=dict)
    """The failures of all runs, by their cause."""
    remarks: list[str] = field(default_factory=list)

    def headline(self) -> str:
        """Return what was tried, in one line."""
        total = len(self.tried) + len(self.untried)
        text = f"tried {len(self.tried):,} of {total:,} faults" if total else "no list of faults"
        if self.without:
            text += f", without {', '.join(self.without)}"
        parts = [text]
        if self.folded:
            parts.append(f"left out {sum(self.folded.values()):,} more at polls and repetitions")
        return "; ".join([*parts, *self.remarks])

    def document(self) -> dict[str, Any]:
        """Return its part of results.json."""
        lists = {"tried": self.tried, "untried": self.untried, "without": self.without}
        groups = {"folded": self.folded, "causes": self.causes}
        return {**lists, **groups, "failure": self.failure or None}
