"""One crash test, from the setup to the report."""

import errno
import os
import shlex
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError, UnsupportedFaultError, UsageError
from cluster.common.files.repro import write_repro
from cluster.common.text.masking import masked, masked_line
from cluster.common.text.plain import printable
from cluster.external.tracer.control_block import DoubtError
from cluster.external.tracer.support import refusal
from cluster.external.tracer.targeted_fault import Target
from cluster.external.tracer.tree import CopyError, remove
from cluster.testing.chaos.evidence.crash import CrashRecord, Sweep
from cluster.testing.chaos.evidence.record import Evidence, new_directory
from cluster.testing.chaos.plan.command import check_command
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.crash.aftermath import Aftermath
from cluster.testing.crash.checker import Checker, reading_exit_codes, set_up
from cluster.testing.crash.context import ERRORS, Context, Progress, declaration
from cluster.testing.crash.cuts import CUTS, PowerCuts
from cluster.testing.crash.errors import Errors
from cluster.testing.crash.judge import Judge
from cluster.testing.crash.new_files import Doubt
from cluster.testing.crash.plan import Check, Fault, Plan, describe, with_exit_code
from cluster.testing.crash.replay import Replay
from cluster.testing.crash.rule import RULE, Rule
from cluster.testing.crash.scratch import Scratch
from cluster.testing.crash.steps import in_turns
from cluster.testing.crash.trials import Trials
from cluster.testing.crash.verdict import Abort, Observation, RuleStatus, combine
from node.system import cluster_time
from wal.common.system.clock import monotonic

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_DEEDS: Final = {
    "powercut": "cut the power", "full": "filled the disk", "error": "failed single disk operations",
}  # fmt: skip


def run_crash_test(
    plan: Plan, seed: int, out: Path, show: Callable[[Progress], None] = lambda _: None
) -> RunResult:
    """Run a crash test, and write its report into a new directory below `out`.

    Raises `CommandError`, and KeyboardInterrupt. Then no directory is left.
    """
    if reason := refusal():
        raise UnsupportedFaultError(f"crash-test cannot watch a disk here: {reason}")
    if not plan.command:
        raise UsageError("name a program after --, as in: --setup 'seq 9 > f' -- gzip f")
    if isinstance(plan.check, str) and not plan.check.strip():
        raise UsageError(
            "the check is empty; name a check, as in --check ./verify.sh, or leave the option out"
        )
    directory = new_directory(out, plan.name, seed)
    try:
        with Scratch() as scratch:
            _CrashTest(plan, seed, scratch, directory, show).run()
        return conclude(directory)
    except BaseException as error:
        remove(directory)
        if isinstance(error, OSError) and error.errno in _NO_SPACE:
            advice = "free some space, or choose other places with TMPDIR and --out"
            raise UnfitEnvironmentError(f"{error.strerror}; {advice}") from None
        raise


class _CrashTest:
    def __init__(
        self,
        plan: Plan,
        seed: int,
        scratch: Scratch,
        directory: Path,
        show: Callable[[Progress], None],
    ) -> None:
        self._plan = plan
        self._seed = seed
        self._scratch = scratch
        self._directory = directory
        self._show = show
        self._began = monotonic()
        self._rule: Rule | None = None
        """The rule, once it has files to judge."""
        self._why_rule_is_idle = ""
        self._record = CrashRecord(
            command=list(map(printable, masked(plan.command))),
            setup=masked_line(describe(plan.setup)),
            check=masked_line(describe(plan.check)),
            model=plan.model,
            faults=list(plan.faults),
            sweeps={fault: Sweep() for fault in plan.faults if fault != "powercut"},
            rule=RULE if plan.check is None else "",
        )
        if callable(plan.check):
            self._plan = replace(plan, check=reading_exit_codes(plan.check))
        self._began_unix_ms = cluster_time.unix_ms()

    @property
    def _elapsed_s(self) -> float:
        return monotonic() - self._began

    def run(self) -> None:
        """Run the test, and save its evidence."""
        plan, scratch = self._plan, self._scratch
        set_up(plan.setup, scratch, plan.limit_s)
        words = scratch.scripts.in_words(plan.command)
        if os.sep not in words[0] or not os.access(scratch.directory / words[0], os.X_OK):
            check_command(plan.command)
        findings, notes = combine(list(self._observe(words)), self._rule_status())
        if plan.disposable:
            notes.append(f"disposable: {printable(shlex.join(plan.disposable))}")
        evidence = Evidence(
            Scenario(_title(plan.faults), name=plan.name),  # evidence.json keeps both in this table
            self._seed,
            began_unix_ms=self._began_unix_ms,
            seconds=self._elapsed_s,
            found=findings,
            notes=notes,
            crash=self._record,
        )
        evidence.save(self._directory)
        self._save_recipe()

    def _observe(self, words: list[str]) -> Iterator[Observation]:
        """Yield the observations of all phases. If raftdeck cannot follow the program, the last is an `Abort`."""
        subject = CUTS if self._plan.faults == ("powercut",) else "the faults"
        try:
            yield from self._run_phases(words)
        except DoubtError as error:
            yield Abort(subject, f"raftdeck cannot tell what was synced: {error}")
        except CopyError as error:
            if error.errno in _NO_SPACE:
                raise
            reason = f"raftdeck cannot make a true copy of the directory: {error.strerror}"
            yield Abort(subject, reason)

    def _run_phases(self, words: list[str]) -> Iterator[Observation]:
        """Try each fault. Power cuts come last, because their search can use any time that the others leave."""
        plan = self._plan
        if plan.faults == ("powercut",) and plan.check is not None:
            yield from PowerCuts(self._context(plan.faults)).run(self._checker(plan.check))
            return
        has_cuts = "powercut" in plan.faults
        stdin = Replay(plan.stdin)
        survived: list[dict[int, Target]] = []
        with Trials(words, self._scratch, stdin) as trials:
            judge = Judge(self._context(), trials)
            undisturbed = yield from judge.prepare()
            outside = trials.outside
            self._rule = judge.rule
            if judge.is_idle:
                self._why_rule_is_idle = _why_idle(judge.exempt)
            has_passed = undisturbed.verdict is Verdict.PASS
            if not (has_passed and has_cuts):  # the power cuts report their own undisturbed run
                yield undisturbed
            if has_passed:
                survived = yield from self._inject_errors(trials, judge)
        check = plan.check or (judge.rule if has_passed else None)
        if has_cuts and check is not None:
            (self._directory / ERRORS).unlink()
            targets = dict(in_turns(by_course.items() for by_course in survived))
            yield from self._cut_all_runs(check, stdin, list(targets.values()), judge.check_s)
        else:  # the power cuts report these files too
            yield from self._context().outside_writes(outside)

    def _inject_errors(
        self, trials: Trials, judge: Judge
    ) -> Generator[Observation, None, list[dict[int, Target]]]:
        """Try the full disk and the I/O errors. Return `Errors.survived` for each of the two."""
        survived = []
        faults = [fault for fault in self._plan.faults if fault != "powercut"]
        for done, fault in enumerate(faults):
            errors = Errors(self._context(self._plan.faults[done:]), fault, trials, judge)
            yield from errors.run()
            survived.append(errors.survived)
        return survived

    def _cut_all_runs(
        self, check: Check, stdin: Replay, targets: list[Target], check_s: float
    ) -> Iterator[Observation]:
        """Cut the power in an undisturbed run. If that passes, cut it after each of these faults."""
        checker = self._checker(check)
        context = self._context(["powercut"])
        aftermath = Aftermath(context, check, stdin, check_s) if targets else None
        has_passed = True
        with stdin.opened() as descriptor:
            cuts = PowerCuts(replace(context, plan=replace(context.plan, stdin=descriptor)))
            for observation in cuts.run(checker):
                if isinstance(observation, Finding) and observation.verdict is not Verdict.PASS:
                    has_passed = False
                yield observation
        if aftermath and has_passed:
            yield from aftermath.run(self._context(["powercut"]), targets)

    def _rule_status(self) -> RuleStatus:
        if self._rule is None:
            return RuleStatus()
        doubt = self._rule.doubt
        return RuleStatus(
            applied_text=RULE if self._record.strikes else "",
            why_idle=self._why_rule_is_idle,
            why_undecided=_why_undecided(doubt) if doubt else "",
        )

    def _checker(self, check: Check) -> Checker:
        return Checker(with_exit_code(check, None), self._scratch)

    def _context(self, waiting: Sequence[Fault] = ()) -> Context:
        """Return the context of a fault that shares the remaining time with all those `waiting`."""
        plan, began = self._plan, self._began
        if waiting and len(plan.faults) > 1:
            left_s = max(plan.limit_s - self._elapsed_s, plan.limit_s / (2 * len(plan.faults)))
            plan, began = replace(plan, limit_s=left_s / len(waiting)), monotonic()
        return Context(
            plan=plan,
            seed=self._seed,
            scratch=self._scratch,
            directory=self._directory,
            record=self._record,
            show=self._show,
            began=began,
            whole_limit_s=self._plan.limit_s,
            needs_all_names=self._rule is None or self._rule.relates_files,
            see_end=(lambda _: None) if self._rule is None else self._rule.see_end,
        )

    def _save_recipe(self) -> None:
        if (words := self._plan.arguments(self._seed)) is None:
            return
        home = shlex.quote(str(self._scratch.home))
        commands = f'cd {home} || exit\nexec raftdeck crash-test "$@" {shlex.join(words)}'
        write_repro(self._directory, "Runs the whole crash test again.", commands)


def _title(faults: Sequence[Fault]) -> str:
    """Return the sentence at the top of the report."""
    deeds = " and ".join(_DEEDS[fault] for fault in faults).replace(" and ", ", ", len(faults) - 2)
    return f"raftdeck {deeds} under the program, and checked what was left."


def _why_undecided(doubt: Doubt) -> str:
    """Explain a state that the rule can neither accept nor reject."""
    advice = "name the files that may be lost with --disposable"
    if doubt.file:
        advice = f"if {printable(doubt.file)} may be lost, add {declaration(doubt.file)}"
    return (
        f"after a fault, {doubt.text}; raftdeck cannot tell whether that loses data."
        f" Decide with --check, or {advice}"
    )


def _why_idle(exempt: str) -> str:
    """Explain why the rule has nothing to judge. `exempt` is a disposable file that the program changes."""
    if exempt:
        return (
            f"--disposable exempts {printable(exempt)} and any other file of the setup that the program"
            " changes, so the rule demands nothing; narrow the pattern, or name a check with --check"
        )
    return (
        "the program changes no file of the setup, so the rule demands nothing; make the"
        " files that it replaces with --setup, or name a check with --check"
    )
