"""Cuts the power after a full disk or an error, in each run in which the program went on.

Code that handles an error has its own writes and acknowledgements, and an undisturbed run never reaches them.

The check gets no exit code after a cut. If it rejects a state, it runs again with the exit code that the program had
without the cut, and the state fails only if it is rejected twice. If the check needs the exit code even for the run's
final state, it cannot evaluate the cuts of that run, and a rejected state leaves the verdict open.
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

from cluster.external.tracer.disk import Disk
from cluster.external.tracer.outcomes import Outcome
from cluster.external.tracer.targeted_fault import Target, TargetedFault
from cluster.external.tracer.tree import remove
from cluster.testing.check.finding import Finding
from cluster.testing.crash.checker import Answer, Checker
from cluster.testing.crash.context import CHECK, MORE_TIME, TRIES_MAX, Context, Progress
from cluster.testing.crash.cuts import CUTS, PowerCuts
from cluster.testing.crash.plan import Check, with_exit_code
from cluster.testing.crash.recording import Recorder, Recording
from cluster.testing.crash.replay import Replay
from cluster.testing.crash.search import Search
from cluster.testing.crash.states import State
from cluster.testing.crash.trials import copy_directory
from cluster.testing.crash.verdict import CoverageGap, Note, Observation


class _Searched(NamedTuple):
    """The result of the cuts of one run."""

    is_complete: bool
    problems: Sequence[Finding] = ()


class Aftermath:
    """Repeats runs with a fault, and checks what a cut after that fault can leave."""

    def __init__(self, context: Context, check: Check, stdin: Replay, check_s: float) -> None:
        """Call it while the directory is as the setup has left it. `check_s` is the time for one check."""
        self._scratch, self._record = context.scratch, context.record
        self._check, self._stdin, self._check_s = check, stdin, check_s
        self._checker = Checker(with_exit_code(check, None), self._scratch)
        self._original = self._scratch.base / "aftermath-original"
        copy_directory(self._scratch.directory, self._original)
        side = self._scratch.base / "aftermath-side"
        self._disk = Disk(self._scratch.directory, side, mode="mapped")
        self._excused = 0

    def run(self, context: Context, targets: Sequence[Target]) -> Iterator[Observation]:
        """Yield the results, up to the first run that fails. Raises `UsageError`, `DoubtError` and `CopyError`."""
        with closing(self._disk):
            yield from self._run_all(context, targets)

    def _run_all(self, context: Context, targets: Sequence[Target]) -> Iterator[Observation]:
        done = 0
        total = len(targets)
        problems: Sequence[Finding] = ()
        for index, target in enumerate(targets):
            if context.share >= 1 or problems:
                break
            text = f"power cuts after a failed call: {index:,} of {len(targets):,} runs"
            context.show(Progress(max(context.share, index / len(targets)), text))
            if (recording := self._struck(context, target)).struck:
                is_complete, problems = yield from self._search(context, recording)
                done += is_complete
            else:  # threads or chance have changed the run, so that the call did not come
                total -= 1
        yield from problems
        self._record.is_complete &= done == len(targets)
        if done < total and not problems:
            yield CoverageGap(
                CUTS, f"after a failed call, only a sample of them was checked; {MORE_TIME}"
            )
        yield Note(
            f"covered: each power cut after a failed call, in {done:,} of {total:,} runs"
            " that may go on after it"
        )
        if missed := len(targets) - total:
            calls = "1 failed call" if missed == 1 else f"{missed:,} failed calls"
            reason = f"none was tried after {calls} that did not come again"
            yield CoverageGap(CUTS, f"{reason}; let the program make the same calls in each run")
        if self._excused:
            states = "1 state" if self._excused == 1 else f"{self._excused:,} states"
            yield Note(
                f"After a failed call and a cut, the check accepted {states} only"
                " with an exit code. That hides a loss unless it also checks the data when it gets one."
            )

    def _struck(self, context: Context, target: Target) -> Recording:
        """Repeat a run until its fault strikes, within bounds."""
        recording = self._recorded(context, target)
        for _ in range(TRIES_MAX - 1):
            if recording.struck or context.share >= 1:
                break
            recording = self._recorded(context, target)
        return recording

    def _recorded(self, context: Context, target: Target) -> Recording:
        scratch, disk, errors = self._scratch, self._disk, self._scratch.base / "aftermath-errors"
        remove(errors)
        remove(scratch.directory)
        copy_directory(self._original, scratch.directory)
        disk.forget()
        with self._stdin.opened() as stdin:
            plan, targeted_fault = replace(context.plan, stdin=stdin), TargetedFault(disk, target)
            return Recorder(plan, scratch, disk, context.seed, targeted_fault).run(
                errors, lambda _: None
            )

    def _search(
        self, context: Context, recording: Recording
    ) -> Generator[CoverageGap, None, _Searched]:
        """Check the cuts of one run, and yield what they cannot test."""
        search = Search(self._scratch, self._checker, bytes(recording.printed), self._check_s)
        if context.plan.check is not None and recording.exit_code is not None:
            # A check may accept what an error leaves only if it gets an exit code.
            search.appeal = Checker(with_exit_code(self._check, recording.exit_code), self._scratch)
        end = State(recording.cuts[-1], Outcome())
        search.build(end)
        context.see_end(self._scratch.directory)
        if search.check(end).checked.answer is not Answer.PASSED:
            return _Searched(is_complete=False)  # this run differs from the first one
        knows_errors = not search.excused  # else the check cannot judge this run before its exit
        # Some file systems refuse every sync of a directory, so SQLite ignores that error for a new file.
        is_lenient = recording.struck[0].operation.kind == "dir-sync"
        model = "ext4" if is_lenient else context.plan.model
        is_done = search.explore(recording.cuts, model, context.seed, lambda _: context.share < 1)
        self._excused += search.excused
        cuts = PowerCuts(context)
        self._record.cuts_possible += recording.cuts_possible
        if search.failures and not knows_errors:
            yield CoverageGap(
                CHECK,
                "it rejects a power cut after a failed call, but without an exit code it also rejects"
                " that run without a cut; let it accept what an error leaves",
            )
            return _Searched(is_complete=False)
        cuts.count(search)
        yield from cuts.untested_changes(recording)
        problems = cuts.judge_failures(search, recording, end) if search.failures else []
        has_all_cuts = len(search.answers) == recording.cuts_possible
        is_complete = is_done and has_all_cuts and recording.exit_code is not None
        return _Searched(is_complete, problems)
