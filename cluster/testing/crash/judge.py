"""Learns from undisturbed runs what is right, and judges a run with a fault: by the user's check, or by `rule`."""

import time
from collections.abc import Callable, Collection, Generator
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.external.tracer import tree
from cluster.external.tracer.records import DATA_KINDS
from cluster.external.tracer.targeted_fault import Target
from cluster.testing.chaos.command.transcript import OUTPUT
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.crash.checker import ELSEWHERE, Answer, Checked, Checker, explained
from cluster.testing.crash.content import contents, is_extended
from cluster.testing.crash.context import (
    ACCEPT_END,
    ACCEPT_START,
    CHECK,
    CHECK_FACTOR,
    CHECK_S_MIN,
    ERRORS,
    LEFT_CHILDREN,
    PROGRAM,
    Context,
    Progress,
    after_refusal,
    hang_advice,
    quoted,
)
from cluster.testing.crash.new_files import Doubt, count_writes, fully_written
from cluster.testing.crash.plan import with_exit_code
from cluster.testing.crash.rule import Rule, shown
from cluster.testing.crash.search import CONFIRMATIONS
from cluster.testing.crash.suspects import Suspects, Tail
from cluster.testing.crash.trials import Trial, Trials
from cluster.testing.crash.verdict import CoverageGap

UNTRUE: Final = "untrue success"
HANG_S_MIN: Final = 2.0
"""A program hangs if it takes this long, `HANG_FACTOR` times as long as undisturbed, and that share of the time limit."""
HANG_FACTOR: Final = 10
_RANKS: Final = (Answer.LOST, Answer.NO_START, UNTRUE, Answer.HANGS, CHECK)


class Ruling(NamedTuple):
    """What is wrong after a run."""

    name: str
    """That of the finding."""
    lines: list[str]
    files: Collection[str] = ()
    """The files of the setup that may be the damaged ones."""
    is_by_rule: bool = False
    ignores_count: bool = False
    """The program reacts if a write fails, but not if the same write is short."""
    tail: Tail | None = None

    @property
    def rank(self) -> int:
        """The worst comes first."""
        return _RANKS.index(self.name)

    @property
    def is_slow(self) -> bool:
        """Whether the program or the check had to be stopped."""
        return self.name in (Answer.HANGS, CHECK)


class Judge:
    """Call `prepare` first."""

    undisturbed: Trial
    hang_s: float

    def __init__(self, context: Context, trials: Trials) -> None:
        self._context, self._plan, self._trials = context, context.plan, trials
        self._before = contents(trials.original, self._plan.is_disposable)
        self.check_s = self._plan.limit_s
        self._end = context.scratch.base / "undisturbed"
        controls = {self._end: self._passes_as_end, trials.original: self._passes_as_start}
        self._suspects = Suspects(trials, context.scratch.directory, controls)
        self.rule: Rule | None = None
        self.is_idle = False
        """Whether the rule has nothing to judge, because the program leaves the setup's files alone."""
        self.exempt = ""
        """A file of the setup that the program changes, but that is disposable."""
        self._usual_writes: dict[str, int] = {}

    def prepare(self) -> Generator[CoverageGap, None, Finding]:
        """Run the program without a fault. Yield what cannot be tested, and return how it did. Raises `UsageError`."""
        context, plan, directory = self._context, self._plan, self._context.scratch.directory
        if plan.check is not None:
            self._trials.restore(self._trials.original)
            self._demand(self._checker(None).run(b"", plan.limit_s), "before", ACCEPT_START)
        context.scratch.scripts.check(plan.command)
        trial = self.undisturbed = self._trials.run(None, plan.limit_s / 2, self._show)
        self.hang_s = max(HANG_S_MIN, HANG_FACTOR * trial.seconds, plan.limit_s / HANG_FACTOR)
        context.record.exit_code, context.record.operations = trial.exit_code, len(trial.steps)
        (context.directory / OUTPUT).write_bytes(trial.printed)
        (context.directory / ERRORS).write_bytes(self._trials.errors.read_bytes())
        if trial.has_left_children:
            yield CoverageGap(PROGRAM, LEFT_CHILDREN)
        if problem := _unfit(trial):
            lines = [*quoted(trial.output), *([ELSEWHERE] if trial.exit_code else [])]
            return Finding(PROGRAM, Verdict.UNKNOWN, problem, lines)
        if plan.check is None:
            self._learn_rule(trial)
            return self._repeat(self._show) or Finding(PROGRAM, Verdict.PASS, "it exited with 0")
        directory.rename(self._end)
        self._trials.restore(self._end)
        checked, gaps = context.watch_check(
            self._trials.side, lambda: self._checker(0).run(trial.printed, plan.limit_s)
        )
        yield from gaps
        self._demand(checked, "after", ACCEPT_END)
        self.check_s = min(plan.limit_s, max(CHECK_S_MIN, CHECK_FACTOR * checked.seconds))
        return Finding(PROGRAM, Verdict.PASS, "it exited with 0")

    def _learn_rule(self, trial: Trial) -> None:
        """Derive the rule from the files that the first undisturbed run has left."""
        original, directory = self._trials.original, self._context.scratch.directory
        is_disposable = self._plan.is_disposable
        after = contents(directory, is_disposable)
        changed = (name for name, old in self._before.items() if after.get(name, old) != old)
        extended = {name for name in changed if is_extended(original / name, directory / name)}
        self.rule = Rule(self._before, after, is_disposable, extended)
        self._usual_writes = count_writes(trial, directory)
        names = {x for one in trial.steps for x in (one.operation.path, one.operation.source)}
        self.is_idle = names.isdisjoint(self._before) and not self.rule.undone(self._before)
        of_setup = {str(x.relative_to(original)) for x, _ in tree.walk(original) if not x.is_dir()}
        self.exempt = min(filter(is_disposable, names & of_setup), default="")
        if self.rule.has_results:
            time.sleep(1)  # so that a file which holds the time differs in the second run

    def _show(self) -> None:
        self._context.show(Progress(self._context.share, "the program runs without a fault"))

    @staticmethod
    def _demand(checked: Checked, when: str, advice: str) -> None:
        if checked.answer is not Answer.PASSED:
            problem = f"the check {checked.ending} without any fault, {when} the program ran"
            advice = f"{checked.advice or advice}\n{ELSEWHERE}"
            raise UsageError(explained(problem, checked.lines, advice))

    def _checker(self, exit_code: int | None) -> Checker:
        assert self._plan.check is not None
        return Checker(with_exit_code(self._plan.check, exit_code), self._context.scratch)

    def rule_on(self, trial: Trial) -> Ruling | None:
        """Judge the scratch directory after a run. Return None if it is right."""
        if trial.exit_code is None:
            usual = f"a run without faults takes {self.undisturbed.seconds:.1f} s"
            return Ruling(Answer.HANGS.value, [usual])
        if self.rule is not None:
            found = self.rule.read(self._context.scratch.directory)
            writes = count_writes(trial, self._context.scratch.directory)
            whole = fully_written(writes, self._usual_writes)
            if wrong := self.rule.damage(found, whole):
                return Ruling(Answer.LOST.value, list(shown(wrong)), wrong, is_by_rule=True)
            if trial.exit_code == 0 and (wrong := self.rule.undone(found)):
                return Ruling(UNTRUE, list(shown(wrong)), wrong, is_by_rule=True)
            if trial.exit_code == 0 and trial.struck:
                self.rule.see_success(found, whole)
            return None
        checked = self._checker(trial.exit_code).run(trial.printed, self.check_s)
        if checked.answer is Answer.PASSED:
            return None
        lines = [f"the check {checked.ending}", *quoted(checked.lines)]
        if checked.answer is Answer.HANGS:
            return Ruling(CHECK, [*lines, hang_advice(self.check_s)])
        return Ruling(checked.answer.value, lines, self._before)

    def excuse(self, trial: Trial, ruling: Ruling) -> bool:
        """Keep a doubt and return True, if the program may only have left out an optional step.

        When the space returns, it can save a result that is whole, but unlike that of an undisturbed run.
        """
        if self.rule is None or not (ruling.is_by_rule and trial.target and trial.target.refusals):
            return False
        hit = {step.operation.inode for step in trial.struck if step.operation.kind in DATA_KINDS}
        names = {step.operation.path for step in trial.steps if step.operation.inode in hit}
        is_gone = self.rule.is_gone(ruling.files, self.rule.read(self._context.scratch.directory))
        if ruling.name != UNTRUE and (is_gone or names.intersection(ruling.files)):
            return False
        self.rule.keep_doubt([Doubt(f"the program may have skipped a step: {ruling.lines[0]}")])
        return True

    def examine(
        self, trial: Trial, ruling: Ruling, state: Path, tick: Callable[[], None]
    ) -> Ruling:
        """Return a ruling with what further checks and runs prove. `state` has the files that the run has left."""
        if ruling.is_slow:
            return ruling
        tail = self._suspects.tail(trial, state, lambda: self.rule_on(trial) is None)
        if self.rule is None:
            ruling = ruling._replace(files=self._suspects.among(ruling.files, trial, state))
        return ruling._replace(ignores_count=self._ignores_count(trial, tick), tail=tail)

    def _passes_as_start(self) -> bool:
        if self.rule is not None:
            return self.rule(self._context.scratch.directory, "")
        return self._checker(None).run(b"", self.check_s).answer is Answer.PASSED

    def _passes_as_end(self) -> bool:
        return self.rule_on(self.undisturbed) is None

    def _ignores_count(self, trial: Trial, tick: Callable[[], None]) -> bool:
        """Node.js tries the rest of a short write by itself and hides that error. So fail the whole write."""
        short, *later = trial.struck
        usual = _reaction(self.undisturbed)
        if not short.room or not later or _reaction(trial) != usual:
            return False
        steps = trial.steps[: short.operation.number - 1]
        earlier = sum(step.operation.kind == "write" for step in steps)
        other = self._trials.run(Target("error", "write", earlier), self.hang_s, tick)
        return _reaction(other) != usual

    def doubt(
        self, trial: Trial, ruling: Ruling, state: Path, tick: Callable[[], None]
    ) -> Finding | None:
        """Return why a failure may not be the fault's doing. `state` has the files that the run has left."""
        if ruling.name == CHECK:
            return None
        if self.rule is None and not ruling.is_slow:
            for _ in range(CONFIRMATIONS):
                self._trials.restore(state)
                if (again := self.rule_on(trial)) is None or again.name != ruling.name:
                    return _unreliable("it gave different answers on the same state")
                self._trials.restore(self._end)
                if again := self.rule_on(self.undisturbed):
                    return _unreliable(
                        f"without a fault, it first passed, and then {again.lines[0]}"
                    )
        return self._repeat(tick)

    def _repeat(self, tick: Callable[[], None]) -> Finding | None:
        """Run the program undisturbed again. Time, chance, or files outside the directory may change what it does."""
        trial = self._trials.run(None, self.hang_s, tick)
        if trial.exit_code != 0:
            reason = f"without a fault, it first exited with 0, and in a later run {trial.ending}"
            return Finding(PROGRAM, Verdict.UNKNOWN, reason, quoted(trial.output))
        if self.rule is not None:
            self.rule.compare(self.rule.read(self._context.scratch.directory))
        elif ruling := self.rule_on(trial):
            reason = "a later run without a fault did not pass the check"
            return Finding(PROGRAM, Verdict.UNKNOWN, reason, ruling.lines)
        return None

    def save(self, trial: Trial, script: Path) -> bool:
        """Write a script that repeats the check of a run, if that is a command."""
        if self.rule is not None or trial.exit_code is None:
            return False
        return self._checker(trial.exit_code).save(script)


def _reaction(trial: Trial) -> tuple[object, ...]:
    """Differs if the program has noticed a fault. The lines themselves may hold the time."""
    return trial.exit_code, trial.printed.count(b"\n"), len(trial.errors)


def _unreliable(why: str) -> Finding:
    return Finding(CHECK, Verdict.UNKNOWN, f"it is not reliable: {why}")


def _unfit(trial: Trial) -> str:
    """Return why an undisturbed run is no basis for a test, or nothing."""
    if trial.exit_code is None:
        return (
            f"it {trial.ending}; raise --time-limit, or let it print less. A program that never"
            " ends can have only power cuts, with --check"
        )
    if trial.exit_code and (call := trial.figures.refused_call):
        return f"it {trial.ending} {after_refusal(call)}"
    if trial.exit_code:
        return f"it {trial.ending} without any fault"
    if not trial.steps and not trial.figures.mapped_files:
        return "it changed nothing in its working directory, so no fault could be injected"
    return ""
