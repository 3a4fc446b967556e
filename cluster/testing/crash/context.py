"""What the parts of one crash test share."""

import glob
import math
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer import outside
from cluster.external.tracer.records import Operation
from cluster.testing.chaos.evidence.crash import CrashRecord
from cluster.testing.crash.plan import Plan
from cluster.testing.crash.scratch import Scratch
from cluster.testing.crash.verdict import CoverageGap, Note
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
LEFT_CHILDREN: Final = (
    "raftdeck killed what the program left running, so its later changes were not tested;"
    " let the program wait for its children, or end them"
)
MORE_TIME: Final = "raise --time-limit, or give the program less work"
TRIES_MAX: Final = 20
"""Of a run with a failed call, if threads or chance keep the call from coming."""


class Progress(NamedTuple):
    """How far a test is: a share from 0 to 1, and what it is doing."""

    share: float
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """What one phase of a test works with. The phase has `plan.limit_s` seconds from `began` on."""

    plan: Plan
    seed: int
    scratch: Scratch
    directory: Path
    """The run's own, with the report."""
    record: CrashRecord
    show: Callable[[Progress], None]
    began: float
    whole_limit_s: float
    """The user's limit, which all faults share."""
    needs_all_names: bool
    """Whether the verdict can depend on the order of changes of names, which a rename from outside hides."""
    see_end: Callable[[Path], None]
    """Gets the directory as a run has left it, before the power cuts of that run are checked."""

    def watch_check[Result](
        self, side: Path, run_check: Callable[[], Result]
    ) -> tuple[Result, list[CoverageGap]]:
        """Run a check. Also return a gap for each file that it reads and the program wrote outside its directory."""
        paths: list[str] = []
        with outside.watching_reads(side, paths.append):
            checked = run_check()
        gaps = []
        for path in paths:
            if not self.plan.is_disposable(path):
                reason = f"it reads {path}, which no fault reaches"
                advice = f"give the program a relative path for it, or {advise_declaring(path)}"
                gaps.append(CoverageGap(CHECK, f"{reason}; {advice}"))
        return checked, gaps

    def outside_writes(self, paths: Iterable[str]) -> Iterator[CoverageGap | Note]:
        """Report the files that the program has left outside its directory.

        With a check, a note is enough, because `watch_check` shows whether they matter.
        """
        if not (kept := [path for path in paths if not self.plan.is_disposable(path)]):
            return
        others = f" and {len(kept) - 1:,} more" if kept[1:] else ""
        place = (
            f"{printable(kept[0])}{others} outside its working directory, where no fault reaches"
        )
        advice = "give the program a relative path for it"
        if self.plan.check is None:
            yield CoverageGap(
                PROGRAM, f"it wrote {place}; {advice}, or {advise_declaring(kept[0])}"
            )
        else:
            yield Note(f"The program wrote {place}. To test such a file, {advice}.")

    def moved_in(self, operations: Sequence[Operation]) -> str:
        """Return the first file that came from outside the directory and may matter, or nothing."""
        renames = [one for one in operations if one.source]
        paths = [one.path for one in renames if one.source.startswith("/")]
        if not self.needs_all_names:
            paths = self.lasting(paths, operations)
        return next(iter(paths), "")

    def lasting(self, paths: Iterable[str], operations: Sequence[Operation]) -> list[str]:
        """Return the paths whose data may matter: all but the disposable ones, and those that the program removes."""
        last_kinds = {one.path: one.kind for one in operations}
        removed = {path for path, kind in last_kinds.items() if kind == "unlink"}
        if any(one.kind == "link" for one in operations):
            removed.clear()  # the data may live on under the other name
        renamed = {one.source for one in operations}
        return [
            path
            for path in paths
            if path in renamed or not (path in removed or self.plan.is_disposable(path))
        ]

    @property
    def share(self) -> float:
        """How much of the time limit is used."""
        return (monotonic() - self.began) / self.plan.limit_s

    def timeout_gap(self, subject: str, remaining_s: float) -> CoverageGap:
        """Return the gap for the faults that were not tried. `remaining_s` is an estimate of their time."""
        needed_s = len(self.plan.faults) * (monotonic() - self.began + remaining_s)
        limit_s = math.ceil(2 * max(needed_s, self.whole_limit_s))  # the program may take half
        reason = "the time was over before every disk operation was tested"
        return CoverageGap(subject, f"{reason}; --time-limit {limit_s} should be enough")

    def new_failure(self) -> tuple[int, Path]:
        """Return the next number for a failure, and a new directory for its state."""
        number = 1 + len(list(self.directory.glob("failure-*")))
        (place := self.directory / f"failure-{number}").mkdir()
        return number, place


def quoted(output: list[str]) -> list[str]:
    """Return the lines of a command's output for a finding."""
    return [f"| {line}" for line in output]


def declaration(path: str) -> str:
    """Return the option that declares exactly this file disposable, ready for a shell."""
    return f"--disposable {printable(shlex.quote(glob.escape(path)))}"


def advise_declaring(path: str) -> str:
    """Return the advice for a file that may be a cache."""
    return f"if that file may be lost, add {declaration(path)}"


def hang_advice(limit_s: float) -> str:
    """Return how a check that took all of its time can fail instead."""
    return f"If a hang is a failure, use: timeout {round(limit_s / 3, 1):g} sh -c 'YOUR CHECK'"


def after_refusal(call: str) -> str:
    """Return the end of a sentence on how the program has ended."""
    return f"after raftdeck refused {call}; let it use ordinary writes and syncs"
