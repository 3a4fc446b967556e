"""One crash test, from the setup to the report."""

import errno
import os
import shlex
from collections.abc import Callable, Sequence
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
from cluster.testing.crash.plan import Check, Fault, Plan, describe, with_exit_code
from cluster.testing.crash.replay import Replay
from cluster.testing.crash.rule import RULE, Rule
from cluster.testing.crash.scratch import Scratch
from cluster.testing.crash.steps import in_turns
from cluster.testing.crash.trials import Trials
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
        self._plan, self._seed, self._scratch = plan, seed, scratch
        self._directory, self._show = directory, show
        self._began = monotonic()
        self._rule: Rule | None = None
        """The rule, once it has files to judge."""
        self._record = CrashRecord(
            list(map(printable, masked(plan.command))),
            masked_line(describe(plan.setup)),
            masked_line(describe(plan.check)),
            plan.model,
            faults=list(plan.faults),
            sweeps={fault: Sweep() for fault in plan.faults if fault != "powercut"},
            rule=RULE if plan.check is None else "",
        )
        if callable(plan.check):
            self._plan = replace(plan, check=reading_exit_codes(plan.check))
        deeds = " and ".join(_DEEDS[fault] for fault in plan.faults).replace(
            " and ", ", ", len(plan.faults) - 2
        )
        title = f"raftdeck {deeds} under the program, and checked what was left."
        self._evidence = Evidence(Scenario(title, name=plan.name), seed, crash=self._record)
        self._evidence.began_unix_ms = cluster_time.unix_ms()
        self._found, self._notes = self._evidence.found, self._evidence.notes
        self._gaps: list[Finding] = []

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
        try:
            self._try_faults(words)
        except DoubtError as error:
            self._doubt(f"raftdeck cannot tell what was synced: {error}")
        except CopyError as error:
            if error.errno in _NO_SPACE:
                raise
            self._doubt(f"raftdeck cannot make a true copy of the directory: {error.strerror}")
        self._add_gaps()
        self._notes[:] = dict.fromkeys(self._notes)
        if self._rule is not None and self._record.strikes:
            self._notes.append(f"rule: {RULE}")
        if plan.disposable:
            self._notes.append(f"disposable: {printable(shlex.join(plan.disposable))}")
        self._evidence.seconds = self._elapsed_s
        self._evidence.save(self._directory)
        self._save_recipe()

    def _add_gaps(self) -> None:
        """What was not tested takes a pass away. Beside another verdict it is a note."""
        if self._rule is not None and (doubt := self._rule.doubt):
            advice = "name the files that may be lost with --disposable"
            if doubt.file:
                advice = f"if {printable(doubt.file)} may be lost, add {declaration(doubt.file)}"
            reason = (
                f"after a fault, {doubt.text}; raftdeck cannot tell whether that loses data."
                f" Decide with --check, or {advice}"
            )
            self._gaps.append(Finding("the rule", Verdict.UNKNOWN, reason))
        gaps = {one.reason: one for one in self._gaps}
        if all(one.verdict is Verdict.PASS for one in self._found):
            self._found += gaps.values()
        else:
            told = " ".join(one.reason for one in self._found)
            self._notes += [
                f"{x.judge}: {x.reason}." for x in gaps.values() if x.reason not in told
            ]

    def _doubt(self, reason: str) -> None:
        """Only the failures of an earlier fault stay: their runs had no such doubt."""
        subject = CUTS if self._plan.faults == ("powercut",) else "the faults"
        failed = [one for one in self._found if one.verdict is Verdict.FAIL and one.fault]
        self._found[:] = [*failed, Finding(subject, Verdict.UNKNOWN, reason)]

    def _try_faults(self, words: list[str]) -> None:
        """Power cuts come last, because their search can use any time that the others leave."""
        plan, scratch = self._plan, self._scratch
        if plan.faults == ("powercut",) and plan.check is not None:
            PowerCuts(self._context(plan.faults)).run(self._checker(plan.check))
            return
        stdin, survived = Replay(plan.stdin), list[dict[int, Target]]()
        with Trials(words, scratch, stdin) as trials:
            judge = Judge(self._context(), trials)
            self._found.append(program := judge.prepare())
            outside, self._rule = trials.outside, judge.rule
            others = [fault for fault in plan.faults if fault != "powercut"]
            for done, fault in enumerate(others if program.verdict is Verdict.PASS else []):
                errors = Errors(self._context(plan.faults[done:]), fault, trials, judge)
                errors.run()
                survived.append(errors.survived)
        check = plan.check or (judge.rule if program.verdict is Verdict.PASS else None)
        if "powercut" in plan.faults and check is not None:
            (self._directory / ERRORS).unlink()
            if program.verdict is Verdict.PASS:
                self._found.remove(program)  # power cuts judge the program again
            targets = dict(in_turns(one.items() for one in survived))
            self._cut_all_runs(check, stdin, list(targets.values()), judge.check_s)
        else:  # power cuts have the same finding
            self._context().see_outside(outside)
        if judge.is_idle and all(one.verdict is Verdict.PASS for one in self._found):
            self._found.append(Finding("the rule", Verdict.UNKNOWN, _why_idle(judge.exempt)))
            self._rule = None

    def _cut_all_runs(
        self, check: Check, stdin: Replay, targets: list[Target], check_s: float
    ) -> None:
        """Cut the power in an undisturbed run. If that passes, cut it after each of these faults."""
        checker, context, earlier = (
            self._checker(check),
            self._context(["powercut"]),
            len(self._found),
        )
        aftermath = Aftermath(context, check, stdin, check_s) if targets else None
        with stdin.opened() as descriptor:
            context.plan = replace(context.plan, stdin=descriptor)
            PowerCuts(context).run(checker)
        if aftermath and all(one.verdict is Verdict.PASS for one in self._found[earlier:]):
            aftermath.run(self._context(["powercut"]), targets)

    def _checker(self, check: Check) -> Checker:
        return Checker(with_exit_code(check, None), self._scratch)

    def _context(self, waiting: Sequence[Fault] = ()) -> Context:
        """Return the context of a fault that shares the remaining time with all those `waiting`."""
        plan, began = self._plan, self._began
        if waiting and len(plan.faults) > 1:
            left_s = max(plan.limit_s - self._elapsed_s, plan.limit_s / (2 * len(plan.faults)))
            plan, began = replace(plan, limit_s=left_s / len(waiting)), monotonic()
        context = Context(
            plan,
            self._seed,
            self._scratch,
            self._directory,
            self._record,
            self._show,
            began,
            self._found,
            self._notes,
            self._plan.limit_s,
            self._gaps,
            self._rule is None or self._rule.relates_files,
        )
        if self._rule is not None:
            context.see_end = self._rule.see_end
        return context

    def _save_recipe(self) -> None:
        if (words := self._plan.arguments(self._seed)) is None:
            return
        home = shlex.quote(str(self._scratch.home))
        commands = f'cd {home} || exit\nexec raftdeck crash-test "$@" {shlex.join(words)}'
        write_repro(self._directory, "Runs the whole crash test again.", commands)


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
