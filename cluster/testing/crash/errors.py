"""Judges a program on a full disk, or with one I/O error: it runs once for each operation at which the fault can begin.

The program may report the error and exit. It may not destroy what was there, report an untrue success, or hang. A run
in which no call failed is no evidence. A failure counts only if the check repeats it, and an undisturbed run passes.
"""

import shlex
import shutil
from collections import Counter, deque
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Literal, NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer import tree
from cluster.external.tracer.records import Kind
from cluster.external.tracer.targeted_fault import Target, can_fail
from cluster.external.tracer.untested import Gap, Untested
from cluster.testing.chaos.evidence.crash import FAULT_NAMES, Kept, Row
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.crash.blame import Blame
from cluster.testing.crash.cause import ROWS_MAX, in_words
from cluster.testing.crash.context import (
    CAUSES_MAX,
    CHECK,
    ERRORS,
    TRIES_MAX,
    Context,
    Progress,
    advise_declaring,
)
from cluster.testing.crash.judge import Judge, Ruling
from cluster.testing.crash.plan import EXIT_VARIABLE
from cluster.testing.crash.steps import Kinds, by_kind, in_turns
from cluster.testing.crash.trials import Trial, Trials
from cluster.testing.crash.verdict import CoverageGap, Note, Observation
from wal.common.system.clock import monotonic

FAILURES_MAX: Final = 50
"""The search ends after so many failed runs."""
_REFUSALS_MAX: Final = 3
"""Space returns after the first refused call, the second, and so on: a library may try again before it reports."""
_MAPPED_RISKS: Final = {
    "full": "on a full disk, a store into a hole gets SIGBUS",
    "error": "after a failed sync, Linux may drop them",
}


class _Failure(NamedTuple):
    trial: Trial
    ruling: Ruling
    blame: Blame
    place: Path
    """Holds the `directory` as the program left it, and its error output."""


class Errors:
    """The test of one of the two faults."""

    def __init__(
        self, context: Context, fault: Literal["full", "error"], trials: Trials, judge: Judge
    ) -> None:
        self._context, self._fault, self._trials, self._judge = context, fault, trials, judge
        self._name, self._sweep = FAULT_NAMES[fault], context.record.sweeps[fault]
        self._failures: dict[object, _Failure] = {}
        """The first one of each cause."""
        self._results: dict[int, list[bool | None]] = {}
        """By the index of the step: whether each run has passed; None if the fault never struck."""
        self._has_silent_success = False
        kinds = list(filter(None, self._targets_by_kind()))
        self._kinds, self._waiting = len(kinds), deque(in_turns(kinds))
        self.survived: dict[int, Target] = {}
        """By `Trial.course`: the faults after which the program has passed and may have gone on."""

    def run(self) -> Iterator[Observation]:
        """Inject the fault at each operation, and yield the results. Raises `UsageError`, `DoubtError` and `CopyError`."""
        context, sweep = self._context, self._sweep
        sweep.runs_possible = len(self._waiting)
        while self._waiting:
            if context.share >= 1 or sweep.failed >= FAILURES_MAX or self._has_hung:
                break
            index, target = self._waiting.popleft()
            self._results.setdefault(index, []).append(self._try(index, target))
        if failures := self._judge_failures():
            yield from failures
        else:
            if sweep.runs < sweep.runs_possible:
                run_s = (monotonic() - context.began) / max(1, sweep.runs)
                yield context.timeout_gap(self._name, run_s * sweep.runs_possible)
            yield self._finding_without_failures()
        title = f"Runs with {self._name} at each operation"
        context.record.timelines[title] = list(self._overview())
        yield Note(self._coverage())
        for reason in self._gaps():
            yield CoverageGap(self._name, reason)
        if self._has_silent_success and self._judge.rule is None and not sweep.failed:
            yield Note(
                "After some failed calls, the program printed nothing and exited with 0. Only a"
                f" check that looks at ${EXIT_VARIABLE} can tell whether that success was true."
            )

    @property
    def _has_hung(self) -> bool:
        return any(one.ruling.is_slow for one in self._failures.values())

    def _targets_by_kind(self) -> Iterator[list[tuple[int, Target]]]:
        operations = [step.operation for step in self._judge.undisturbed.steps]
        counts, earlier = Counter[Kind](), dict[int, int]()
        for index, operation in enumerate(operations):
            if can_fail(operation):
                earlier[index] = counts[operation.kind]
                counts[operation.kind] += 1
        for group in by_kind(map(Kinds().of_next, operations), self._context.seed):
            kind, targets = operations[group[0]].kind, []
            for index in filter(earlier.__contains__, group):
                if self._fault == "error" and kind == "sync":
                    targets.append((index, Target("drop", kind, earlier[index])))
                targets.append((index, Target(self._fault, kind, earlier[index])))
            yield targets

    def _show(self) -> None:
        sweep = self._sweep
        share = max(self._context.share, sweep.runs / sweep.runs_possible)
        failed = ", with a failure" if sweep.failed else ""
        text = f"{self._name}: {sweep.runs:,} of {sweep.runs_possible:,} runs{failed}"
        self._context.show(Progress(share, text))

    def _follow_up(self, index: int, target: Target, trial: Trial) -> None:
        """Plan the next runs after one that has passed. New space matters only if a further call needed it."""
        if target.fault != "drop" and trial.may_go_on:
            self.survived.setdefault(trial.course, target)
        if target.fault != "full" or target.refusals is not None:
            return
        refused = sum(bool(step.error) for step in trial.struck[:-1])
        for count in range(1, min(refused, _REFUSALS_MAX) + 1):
            untried = max(0, self._kinds - self._sweep.runs)
            at = untried if count == 1 else len(self._waiting)
            self._waiting.insert(at, (index, target._replace(refusals=count)))
            self._sweep.runs_possible += 1

    def _try(self, index: int, target: Target) -> bool | None:
        """Return whether a run has passed, or None if the fault never struck."""
        sweep, scratch = self._sweep, self._context.scratch
        trial = self._trials.run(target, self._judge.hang_s, self._show)
        for _ in range(TRIES_MAX - 1):
            if trial.struck or self._fault == "full" or self._context.share >= 1:
                break  # a full disk spares a program that needs no space
            trial = self._trials.run(target, self._judge.hang_s, self._show)
        sweep.runs += 1
        if not trial.struck:
            return None
        sweep.struck += 1
        place = scratch.base / f"{self._fault}-{sweep.runs}"
        place.mkdir()
        if self._judge.rule is None:  # a check may change the directory
            tree.copy({scratch.directory: place / "directory"})
        if (ruling := self._judge.rule_on(trial)) is None or self._judge.excuse(trial, ruling):
            tree.remove(place)
            self._has_silent_success |= trial.exit_code == 0 and not trial.printed
            self._follow_up(index, target, trial)
            return True
        if self._judge.rule is not None:
            tree.copy({scratch.directory: place / "directory"})
        sweep.failed += 1
        shutil.copyfile(self._trials.errors, place / ERRORS)
        ruling = self._judge.examine(trial, ruling, place / "directory", self._show)
        failure = _Failure(trial, ruling, Blame(trial, ruling), place)
        key = ruling.name, failure.blame.remedies
        best, *others = sorted(filter(None, [self._failures.get(key), failure]), key=_order)
        self._failures[key] = best
        for other in others:
            tree.remove(other.place)
        return False

    def _judge_failures(self) -> list[Finding]:
        findings, remedies = list[Finding](), set[object]()
        for trial, ruling, blame, place in sorted(self._failures.values(), key=_order):
            if blame.remedies in remedies or len(findings) == CAUSES_MAX:
                continue
            remedies.add(blame.remedies)
            if doubt := self._judge.doubt(trial, ruling, place / "directory", self._show):
                return [doubt]
            number, directory = self._context.new_failure()
            kept = self._keep(trial, place, directory)
            lines = [*ruling.lines, *blame.lines()]
            verdict = Verdict.UNKNOWN if ruling.name == CHECK else Verdict.FAIL
            finding = Finding(ruling.name, verdict, blame.reason(), lines, blame.facts())
            findings.append(kept.told_in(finding.with_facts(fault=self._fault)))
            self._context.record.timelines[f"Failure {number}: {ruling.name}"] = blame.timeline()
        return findings

    def _keep(self, trial: Trial, place: Path, directory: Path) -> Kept:
        tree.copy({place / "directory": directory / "directory"})
        shutil.copyfile(place / ERRORS, directory / ERRORS)
        (directory / "printed").write_bytes(trial.printed)
        state = printable(str(directory / "directory"))
        if not self._judge.save(trial, script := directory / "check.sh"):
            return Kept(state)
        return Kept(state, printable(shlex.quote(str(script))))

    def _finding_without_failures(self) -> Finding:
        """Return a pass, unless the fault never took effect."""
        sweep = self._sweep
        if sweep.struck:
            runs = "1 run" if sweep.struck == 1 else f"{sweep.struck:,} runs"
            return Finding(self._name, Verdict.PASS, f"the files were correct after {runs}")
        if not sweep.is_complete:
            reason = "the time was over before the fault was injected; raise --time-limit"
        elif self._fault == "full":
            reason = "the program never needed a new block or name; let a file grow by 4 KiB"
        else:
            reason = "the program made no call that can fail"
        return Finding(self._name, Verdict.UNKNOWN, reason)

    def _coverage(self) -> str:
        sweep = self._sweep
        if sweep.is_complete:
            text = f"covered: {self._name} at each disk operation"
        else:
            early = self._has_hung or sweep.failed >= FAILURES_MAX
            why = "the search ends early after failures" if early else "--time-limit was over"
            text = (
                f"covered: {self._name} in {sweep.runs:,} of {sweep.runs_possible:,} runs, with"
                f" rare kinds of operations first; {why}"
            )
        if spared := sweep.runs - sweep.struck:
            runs = "1 run does" if spared == 1 else f"{spared:,} runs do"
            text += f"; {runs} not count, because no call failed"
        return text

    def _gaps(self) -> Iterator[str]:
        """Yield what a real disk could do to this program, but this test has not done."""
        trial = self._judge.undisturbed
        sweep = self._sweep
        operations = [step.operation for step in trial.steps]
        if moved := self._context.moved_in(operations):
            yield str(Gap(Untested.MOVED_IN, moved))
        if mapped := self._context.lasting(trial.mapped, operations):
            gap = Gap(Untested.MAPPED, mapped[0])
            yield f"{gap}; {_MAPPED_RISKS[self._fault]}; {advise_declaring(mapped[0])}"
        if self._fault == "error" and sweep.struck < sweep.runs:
            yield "a call did not come again, so it never failed; let the program make the same calls in each run"
        if self._fault == "error":
            return
        writes = (step.operation for step in trial.steps if step.operation.kind == "write")
        if opaque := next((one for one in writes if not one.size), None):
            yield f"a splice into {opaque.path} never fails here, because its size is unknown"

    def _overview(self) -> Iterator[Row]:
        steps = self._judge.undisturbed.steps
        for index, step in enumerate(steps[:ROWS_MAX]):
            results, text = self._results.get(index, []), in_words(step.operation)
            if False in results:
                yield Row("failed", "failed", text)
            elif True in results:
                yield Row("passed", "passed", text)
            elif results or not can_fail(step.operation):
                yield Row("skipped", "no call failed", text)
            else:
                yield Row("skipped", "not in the sample", text)
        if (more := len(steps) - ROWS_MAX) > 0:
            yield Row("skipped", "", f"… {more:,} more operations")


def _order(failure: _Failure) -> tuple[object, ...]:
    """The least is the best to show: the worst harm, from a simple fault that strikes at once and early."""
    trial = failure.trial
    first = trial.struck[0].operation.number
    is_rare = failure.blame.needs_rival or trial.has_dropped
    return failure.ruling.rank, is_rare, first - 1 != trial.began, first
