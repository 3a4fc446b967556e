"""What the parts of one crash test share."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer import outside
from cluster.external.tracer.records import Operation
from cluster.testing.chaos.evidence.crash import CrashRecord
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.crash.plan import Plan
from cluster.testing.crash.scratch import Scratch
from wal.common.system.clock import monotonic

PROGRAM: Final = "the program"
CHECK: Final = "the check"
ERRORS: Final = "errors.log"
CAUSES_MAX: Final = 3
"""For each fault."""
CHECK_S_MIN: Final = 30.0
"""A check hangs if it takes this long, and `CHECK_FACTOR` times as long as without a fault."""
CHECK_FACTOR: Final = 10
ACCEPT_START: Final = "It must accept the state after the setup, when nothing has been printed."
ACCEPT_END: Final = "It must accept the final state, with all output on stdin."
LEFT_CHILDREN: Final = "raftdeck killed what the program left running."


class Progress(NamedTuple):
    """How far a test is: a share from 0 to 1, and what it is doing."""

    share: float
    text: str


@dataclass(slots=True)
class Context:
    """The test of one fault. It has `plan.limit_s` from `began` on, and collects its findings and notes."""

    plan: Plan
    seed: int
    scratch: Scratch
    directory: Path
    """The run's own, with the report."""
    record: CrashRecord
    show: Callable[[Progress], None]
    began: float = field(default_factory=monotonic)
    found: list[Finding] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    whole_limit_s: float = 0
    """The user's limit, which all faults share."""
    gaps: list[Finding] = field(default_factory=list)
    """What the faults have not tested. Each turns a pass into `unknown`, and none excuses a failure."""
    can_ignore: Callable[[str], bool] = lambda _: False
    """Whether the verdict cannot depend on a file."""

    def leave_open(self, subject: str, reason: str) -> None:
        """Add to the `gaps`."""
        self.gaps.append(Finding(subject, Verdict.UNKNOWN, printable(reason)))

    def watching_check(self, side: Path) -> AbstractContextManager[None]:
        """Return a block for a check. An outside file is data if the program wrote it and the check reads it."""
        reason = "it reads {}, which no fault reaches; give the program a relative path for it"
        return outside.watching_reads(side, lambda x: self.leave_open(CHECK, reason.format(x)))

    def moved_in(self, operations: Iterable[Operation]) -> str:
        """Return the first file that came from outside the directory and may matter, or nothing."""
        renames = [one for one in operations if one.source]
        moved_on = {one.source for one in renames}
        paths = (one.path for one in renames if one.source.startswith("/"))
        return next((x for x in paths if x in moved_on or not self.can_ignore(x)), "")

    @property
    def share(self) -> float:
        """How much of the time limit is used."""
        return (monotonic() - self.began) / self.plan.limit_s

    def out_of_time(self, subject: str, tried: int, kinds: int, kind_s: float) -> Finding:
        """Return the verdict on too small a sample. `kind_s` is the time to try one kind of step."""
        needed_s = len(self.plan.faults) * (monotonic() - self.began + (kinds - tried) * kind_s)
        limit_s = math.ceil(2 * max(needed_s, self.whole_limit_s))  # the program may take half
        reason = (
            f"the time was over before every kind of step was tried ({tried:,} of {kinds:,});"
            f" --time-limit {limit_s} should be enough for all"
        )
        return Finding(subject, Verdict.UNKNOWN, reason)

    def new_failure(self) -> tuple[int, Path]:
        """Return the next number for a failure, and a new directory for its state."""
        number = 1 + len(list(self.directory.glob("failure-*")))
        (place := self.directory / f"failure-{number}").mkdir()
        return number, place


def quoted(output: list[str]) -> list[str]:
    """Return the lines of a command's output for a finding."""
    return [f"| {line}" for line in output]


def hang_advice(limit_s: float) -> str:
    """Return how a check that took all of its time can fail instead."""
    return f"If a hang is a failure, use: timeout {round(limit_s / 3, 1):g} sh -c 'YOUR CHECK'"


def after_refusal(call: str) -> str:
    """Return the end of a sentence on how the program has ended."""
    return f"after raftdeck refused {call}; let it use ordinary writes and syncs"


def outside_notes(paths: list[str]) -> Iterator[str]:
    """Yield a note if the program has left files outside its directory."""
    if paths:
        others = f" and {len(paths) - 1:,} more" if paths[1:] else ""
        yield (
            f"The program wrote {printable(paths[0])}{others} outside its working directory, where"
            " no fault reaches. To test such a file, give the program a relative path for it."
        )
