"""What a crash test adds to the evidence of a run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

Fate = Literal["stored", "lost", "torn", "printed", "missing", "cut", "passed", "failed", "skipped"]


class Row(NamedTuple):
    """One line of a timeline: a disk operation, a printed line, a missing sync, or the cut."""

    fate: Fate
    label: str
    text: str


class Kept(NamedTuple):
    """Where a failing state is kept. The fields are facts of its finding."""

    directory: str
    repeat: str = ""
    """The command that repeats the check; empty for a function."""

    @classmethod
    def among(cls, facts: Mapping[str, Any]) -> Kept:
        """Return it from the facts of a finding."""
        return cls(*(facts.get(name, "") for name in cls._fields))

    def facts(self) -> dict[str, str]:
        """Return the fields that are set."""
        return {name: text for name, text in self._asdict().items() if text}

    def __str__(self) -> str:
        """Return the last line of the finding."""
        return f"repeat: {self.repeat}" if self.repeat else f"kept: {self.directory}"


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
    outcomes: int = 0
    """Of all cuts together. Several outcomes can leave the same state."""
    failed_outcomes: int = 0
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
            "outcomes failed": f"{self.failed_outcomes:,} of {self.outcomes:,}",
            "different states failed": f"{self.failed_states:,} of {self.states:,}",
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
