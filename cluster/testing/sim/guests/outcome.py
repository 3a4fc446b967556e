"""What one simulated run of a user's program leaves: its verdict, its figures, and its journal."""

from dataclasses import dataclass, field, replace
from typing import override

from cluster.external.maelstrom.journal import Incident, Step
from cluster.testing.check.finding import Finding
from cluster.testing.sim.guests.exercised import Exercised
from cluster.testing.sim.guests.schedule import GuestFault


@dataclass(frozen=True, slots=True)
class Note(Incident):
    """An act of the simulator: fault, start, kill, power, pause, resume, majority or healed."""

    fault: GuestFault | None = None


@dataclass(frozen=True, slots=True)
class GuestFailure:
    """Why and when a run failed."""

    found: Finding
    at_ns: int
    is_of_history: bool = False
    """A check of the answers found it after the run, and not the simulator during the run."""

    @property
    def kind(self) -> str:
        """The name of the check. It stays the same while a plan shrinks."""
        return self.found.judge

    @property
    def text(self) -> str:
        """The reason and the evidence."""
        return "\n".join([self.found.reason, *self.found.lines])

    def retold(self, kind: str, text: str, advice: str = "") -> GuestFailure:
        """Return the failure in other words."""
        found = self.found.changed(judge=kind, reason=text, lines=[], cause="", advice=advice)
        return replace(self, found=found)

    @override
    def __str__(self) -> str:
        return f"{self.text}\nhint: {self.found.hint}" if self.found.hint else self.text


@dataclass(slots=True)
class GuestOutcome:
    """The result of one plan."""

    failure: GuestFailure | None = None
    unknown: str = ""
    """What a run without a failure could not judge."""
    untested: str = ""
    """Why a fault has missed the program's data, or a promise was not checked. Other seeds cannot make up for it."""
    warnings: list[str] = field(default_factory=list)
    history: str = ""
    digest: int = 0
    """A checksum of all lines to and from the processes."""
    operations: int = 0
    acked: int = 0
    indefinite: int = 0
    steps: int = 0
    elections: int = 0
    virtual_ns: int = 0
    resets: int = 0
    """Lives that began in the process of an earlier life."""
    struck: tuple[GuestFault, ...] = ()
    """The faults with their real times and victims. A plan with these gives the same run."""
    spared: int = 0
    """Kills and power cuts that were left out, because the program stores nothing."""
    has_other_files: bool = False
    """Whether it passed, and the program wrote files where no power cut reaches."""
    requests: tuple[tuple[int, int], ...] = ()
    """The requests that were sent, and that `GuestPlan.skipped` can leave out."""
    journal: list[Step | Note] = field(default_factory=list, repr=False)
    exercised: Exercised = field(default_factory=Exercised)
    has_slow_start: bool = False
    """Whether it failed because a new process did not finish its first step in time."""
    changed_copies: list[str] = field(default_factory=list)
    """If it failed: the user's files whose copies the program has changed."""
