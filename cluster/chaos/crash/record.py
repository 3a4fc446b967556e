"""What a crash test adds to the evidence of a run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

Fate = Literal["stored", "lost", "torn", "printed", "missing", "cut", "passed", "failed", "skipped"]


class Row(NamedTuple):
    """One line of a timeline: a disk operation, a printed line, a missing sync, or the cut."""

    fate: Fate
    label: str
    text: str


@dataclass(slots=True)
class CrashRecord:
    """The commands of a crash test, and what it has covered."""

    command: list[str]
    setup: str
    check: str
    model: str
    exit_code: int | None = None
    """The program's; None if raftdeck stopped it."""
    operations: int = 0
    cuts_possible: int = 0
    """One before each operation, and one after the end."""
    cuts: int = 0
    """Those with at least one checked state."""
    states: int = 0
    """Equal states count once."""
    failed_states: int = 0
    is_complete: bool = False
    """Every outcome that raftdeck proposes was checked, at every cut."""
    timelines: dict[str, list[Row]] = field(default_factory=dict)
    """For the report, by title."""

    def headline(self) -> str:
        """Return what follows the verdict and the name."""
        cuts = f"{self.cuts:,} of {self.cuts_possible:,} cuts"
        failed = f", {self.failed_states:,} failed" if self.failed_states else ""
        return f"{cuts}, {self.states:,} states{failed}"

    def figures(self) -> dict[str, str]:
        """Return the figures at the top of the report."""
        return {
            "disk operations": f"{self.operations:,}",
            "power cuts": f"{self.cuts:,} of {self.cuts_possible:,}",
            "different states checked": f"{self.states:,}",
            "states failed": f"{self.failed_states:,}",
        }

    def document(self) -> dict[str, Any]:
        """Return the fields that it adds to results.json."""
        return {
            "command": self.command,
            "exit_code": self.exit_code,
            "crash_test": {
                "model": self.model,
                "disk_operations": self.operations,
                "cuts_possible": self.cuts_possible,
                "cuts": self.cuts,
                "states": self.states,
                "failed_states": self.failed_states,
                "complete": self.is_complete,
            },
        }
