"""What a crash test adds to the evidence of a run."""

from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal, NamedTuple

from cluster.testing.check.finding import Finding

Fate = Literal["stored", "lost", "torn", "printed", "missing", "cut", "passed", "failed", "skipped"]

FAULT_NAMES: Final = {"full": "a full disk", "error": "an I/O error"}


class Row(NamedTuple):
    """One line of a timeline: a disk operation, a printed line, a missing sync, or the cut."""

    fate: Fate
    label: str
    text: str


class Kept(NamedTuple):
    """Where a failing state is kept."""

    directory: str
    repeat: str = ""
    """The command that repeats the check; empty for a function."""

    def told_in(self, finding: Finding) -> Finding:
        """Return a finding that ends with this place."""
        line = f"repeat: {self.repeat}" if self.repeat else f"kept: {self.directory}"
        facts = {**finding.facts, "repeat": self.repeat} if self.repeat else finding.facts
        lines = [*finding.lines, line]
        return finding.changed(lines=lines, facts=facts).with_facts(directory=self.directory)


@dataclass(slots=True)
class Sweep:
    """What the runs with a full disk, or with an error, have covered."""

    runs_possible: int = 0
    """One for each operation, and a second one for an error of a sync."""
    runs: int = 0
    struck: int = 0
    """Runs in which a call failed or was short. The others are no evidence."""
    failed: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether the fault was tried at every operation."""
        return 0 < self.runs == self.runs_possible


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
    faults: list[str] = field(default_factory=lambda: ["powercut"])
    sweeps: dict[str, Sweep] = field(default_factory=dict)
    """By fault, other than power cuts."""
    rule: str = ""
    """What has judged the files, if there was no check."""

    @property
    def strikes(self) -> int:
        """The cuts, and the runs in which another fault struck."""
        return self.cuts + sum(sweep.struck for sweep in self.sweeps.values())

    def headline(self) -> str:
        """Return what follows the verdict and the name."""
        cuts = f"{self.cuts:,} of {self.cuts_possible:,} cuts"
        failed = f", {self.failed_states:,} failed" if self.failed_states else ""
        parts = [f"{cuts}, {self.states:,} states{failed}"] if "powercut" in self.faults else []
        for fault, sweep in self.sweeps.items():
            runs = "1 run" if sweep.struck == 1 else f"{sweep.struck:,} runs"
            failed = f", {sweep.failed:,} failed" if sweep.failed else ""
            parts.append(f"{runs} with {FAULT_NAMES[fault]}{failed}")
        return "; ".join(parts)

    def figures(self) -> dict[str, str]:
        """Return the figures at the top of the report."""
        of_cuts = {
            "power cuts": f"{self.cuts:,} of {self.cuts_possible:,}",
            "outcomes failed": f"{self.failed_outcomes:,} of {self.outcomes:,}",
            "different states failed": f"{self.failed_states:,} of {self.states:,}",
        }
        figures = {"disk operations": f"{self.operations:,}"}
        figures |= of_cuts if "powercut" in self.faults else {}
        for fault, sweep in self.sweeps.items():
            figures[f"runs with {FAULT_NAMES[fault]} failed"] = (
                f"{sweep.failed:,} of {sweep.struck:,}"
            )
        return figures

    def document(self) -> dict[str, Any]:
        """Return the fields that it adds to results.json."""
        is_complete = self.is_complete or "powercut" not in self.faults
        sweeps = {x: asdict(one) | {"complete": one.is_complete} for x, one in self.sweeps.items()}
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
                "complete": is_complete and all(x.is_complete for x in self.sweeps.values()),
                "faults": self.faults,
                "rule": self.rule or None,
                **sweeps,
            },
        }
