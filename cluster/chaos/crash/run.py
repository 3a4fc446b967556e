"""One crash test, from the setup to the report.

Whatever puts a failure in doubt makes the verdict `unknown`: a doubt of the watcher, a check that hangs or
contradicts itself, or a check that has never passed on anything that the program wrote.
"""

from __future__ import annotations

import errno
import os
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from cluster.chaos.command import judges
from cluster.chaos.command.orders import Ending
from cluster.chaos.command.plan import check_command
from cluster.chaos.command.transcript import OUTPUT
from cluster.chaos.crash.cause import Cause, overview
from cluster.chaos.crash.checker import ELSEWHERE, Answer, Checked, Checker, explained, set_up
from cluster.chaos.crash.plan import Plan, describe
from cluster.chaos.crash.record import CrashRecord, Kept
from cluster.chaos.crash.recording import PRINTED_BYTES_MAX, Cut, Recorder, Recording
from cluster.chaos.crash.scratch import Scratch, last_lines, last_lines_of
from cluster.chaos.crash.search import Failure, Search, State
from cluster.chaos.evidence import Evidence, new_directory
from cluster.chaos.report import conclude
from cluster.chaos.result import RunResult
from cluster.chaos.scenario import Scenario
from cluster.check.verdict import Finding, Verdict
from cluster.system.exits import UnfitEnvironmentError, UnsupportedFaultError, UsageError
from cluster.system.text import printable
from node.disk.disk import Disk
from node.disk.outcomes import Outcome
from node.disk.panel import DoubtError
from node.disk.records import DATA_KINDS
from node.disk.support import refusal
from node.disk.tree import CopyError, remove

PROGRAM: Final = "the program"
CHECK: Final = "the check"
CUTS: Final = "power cuts"
ERRORS: Final = "errors.log"
CAUSES_MAX: Final = 3
CHECK_S_MIN: Final = 30.0
"""A check hangs if it takes this long, and `_CHECK_FACTOR` times as long as without a cut."""
_CHECK_FACTOR: Final = 10
_SHRINKING_SHARE: Final = 0.25
"""Of the time limit; it comes on top, and only after a failure."""
_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_TITLE: Final = "raftdeck cut the power under the program, and ran the check on what was left."


class Progress(NamedTuple):
    """How far a test is: a share from 0 to 1, and what it is doing."""

    share: float
    text: str


def run_crash_test(
    plan: Plan, seed: int, out: Path, show: Callable[[Progress], None] = lambda _: None
) -> RunResult:
    """Run a crash test, and write its report into a new directory below `out`.

    Raises `CommandError`, and KeyboardInterrupt. Then no directory is left.
    """
    if reason := refusal():
        raise UnsupportedFaultError(f"crash-test cannot cut the power here: {reason}")
    if not plan.command:
        raise UsageError("name a program after --, as in: --check ./verify.sh -- python save.py")
    if isinstance(plan.check, str) and not plan.check.strip():
        raise UsageError(
            "name a check that judges the files after each cut, as in: --check ./verify.sh"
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
        self._began = time.monotonic()
        self._record = CrashRecord(
            list(map(printable, plan.command)),
            describe(plan.setup),
            describe(plan.check),
            plan.model,
        )
        self._evidence = Evidence(Scenario(_TITLE, name=plan.name), seed, crash=self._record)
        self._evidence.began_unix_ms = round(1000 * time.time())
        self._found, self._notes = self._evidence.found, self._evidence.notes

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._began

    def run(self) -> None:
        """Run the test, and save its evidence."""
        plan, scratch = self._plan, self._scratch
        set_up(plan.setup, scratch, plan.limit_s)
        program = scratch.scripts.in_words(plan.command)[0]
        if os.sep not in program or not os.access(scratch.directory / program, os.X_OK):
            check_command(plan.command)
        checker = Checker(plan.check, scratch)
        try:
            with closing(Disk(scratch.directory, scratch.base / "side", mode="fast")) as disk:
                start = State(
                    Cut(0, None, 0, disk.pending().freeze(scratch.base / "start")), Outcome()
                )
                self._check_start(checker, start)  # its error names the flaws of scripts
                scratch.scripts.check(plan.command)
                recorder = Recorder(plan, scratch, disk, self._seed)
                recording = recorder.run(self._directory / ERRORS, self._show_program)
            self._judge(recording, checker)
        except DoubtError as error:
            reason = f"raftdeck cannot tell what was synced: {error}"
            self._found[:] = [Finding(CUTS, Verdict.UNKNOWN, reason)]
        except CopyError as error:
            if error.errno in _NO_SPACE:
                raise
            reason = f"raftdeck cannot make a true copy of the directory: {error.strerror}"
            self._found[:] = [Finding(CUTS, Verdict.UNKNOWN, reason)]
        self._evidence.seconds = self._elapsed_s
        self._evidence.save(self._directory)
        self._save_recipe()

    def _check_start(self, checker: Checker, start: State) -> None:
        """Check a copy, because a check may change the directory."""
        directory, aside = self._scratch.directory, self._scratch.base / "aside"
        directory.rename(aside)
        start.cut.pending.copy(start.outcome, directory)
        checked = checker.run(b"", self._plan.limit_s)
        remove(directory)
        aside.rename(directory)
        if checked.answer is not Answer.PASSED:
            problem = f"the check {checked.ending} without any cut, before the program ran"
            rule = "It must accept the state after the setup, when nothing has been printed."
            advice = checked.advice or rule
            raise UsageError(explained(problem, checked.lines, f"{advice}\n{ELSEWHERE}"))

    def _show_program(self, operations: int) -> None:
        share = self._elapsed_s / self._plan.limit_s
        self._show(Progress(share, f"the program runs: {operations:,} disk operations"))

    def _judge(self, recording: Recording, checker: Checker) -> None:
        record, printed = self._record, bytes(recording.printed)
        (self._directory / OUTPUT).write_bytes(printed)
        record.exit_code, record.operations = recording.exit_code, recording.operations
        record.cuts_possible = recording.operations + 1
        ending = self._judge_program(recording)
        self._found.append(ending)
        if not recording.operations or _may_need_refused_call(recording):
            return
        search = Search(self._scratch, checker, printed, self._plan.limit_s)
        end = State(recording.cuts[-1], Outcome())
        checked = search.check(end).checked
        if checked.answer is not Answer.PASSED:
            problem = f"the check {checked.ending} without any cut, after the program ran"
            if recording.exit_code == 0:
                advice = (
                    checked.advice or "It must accept the final state, with all output on stdin."
                )
                raise UsageError(explained(problem, checked.lines, f"{advice}\n{ELSEWHERE}"))
            problem = f"it {checked.ending} on what the program left; let the program end well"
            self._found.append(Finding(CHECK, Verdict.UNKNOWN, problem, _quoted(checked.lines)))
            return
        search.limit_s = min(self._plan.limit_s, max(CHECK_S_MIN, _CHECK_FACTOR * checked.seconds))
        is_done = search.explore(
            recording.cuts, self._plan.model, self._seed, partial(self._goes_on, search)
        )
        record.cuts, record.states = len(search.answers), len(search.checked)
        record.failed_states = sum(
            x.answer in (Answer.LOST, Answer.NO_START) for x in search.checked
        )
        outcomes = sum(search.answers.values(), Counter[Answer]())
        record.outcomes = outcomes.total()
        record.failed_outcomes = record.outcomes - outcomes[Answer.PASSED]
        record.is_complete = is_done and record.cuts == record.cuts_possible
        self._found += self._judge_failures(search, recording, end) or [
            self._passed(recording, search, is_done)
        ]
        title = "Outcomes of the cut before each operation (several can leave the same state)"
        record.timelines[title] = overview(recording, search.answers)
        self._notes += self._coverage(recording, search, is_done)

    def _judge_program(self, recording: Recording) -> Finding:
        output = last_lines(bytes(recording.printed)) + last_lines_of(self._directory / ERRORS)
        code, idle_s = recording.exit_code, recording.seconds - recording.last_operation_s
        if code:
            reason = f"it {judges.describe(Ending(0, code))}"
            if call := _may_need_refused_call(recording):
                reason += f" after raftdeck refused {call}; let it use ordinary writes and syncs"
                return Finding(PROGRAM, Verdict.UNKNOWN, reason, _quoted(output[-4:]))
            return Finding(PROGRAM, Verdict.UNKNOWN, reason, [*_quoted(output[-4:]), ELSEWHERE])
        if len(recording.printed) > PRINTED_BYTES_MAX:
            reason = (
                f"it was stopped after {PRINTED_BYTES_MAX >> 20} MiB of output; let it print less"
            )
        elif code is None and idle_s > recording.seconds / 2:
            reason = (
                f"it was stopped after {recording.seconds:.1f} s, and had not touched the directory"
                f" for {idle_s:.1f} s; if it does not hang, raise --time-limit"
            )
        elif not recording.operations and recording.figures and recording.figures.untested:
            reason = f"there was nothing to cut: {recording.figures.untested[0]}"
        elif not recording.operations:
            reason = "it changed nothing in its working directory, so there was nothing to cut"
        else:
            how = "ran until it was stopped" if code is None else "exited with 0"
            return Finding(PROGRAM, Verdict.PASS, f"it {how}")
        return Finding(PROGRAM, Verdict.UNKNOWN, reason, _quoted(output[-4:]))

    def _goes_on(self, search: Search, done: float) -> bool:
        share = self._elapsed_s / self._plan.limit_s
        cuts = f"{len(search.answers):,} of {self._record.cuts_possible:,} cuts"
        failed = ", with a failure" if search.failures else ""
        text = f"checking: {cuts}, {len(search.checked):,} states{failed}"
        self._show(Progress(max(share, done), text))
        return share < 1

    def _judge_failures(self, search: Search, recording: Recording, end: State) -> list[Finding]:
        findings, causes = list[Finding](), dict[object, Checked]()
        self._show(Progress(1, "looking for the smallest failure"))
        for failure in search.smallest(time.monotonic() + _SHRINKING_SHARE * self._plan.limit_s):
            cause, answer = Cause(failure, recording), failure.checked.answer
            if cause.key in causes or any(failure.checked is one for one in causes.values()):
                continue  # the same remedy, or an equal state
            causes[cause.key] = failure.checked
            if answer is not Answer.HANGS and (doubt := search.doubt(failure, end)):
                self._record.timelines.clear()
                return [Finding(CHECK, Verdict.UNKNOWN, f"it is not reliable: {doubt}")]
            place = self._directory / f"failure-{len(causes)}"
            kept = self._keep(search, failure, place)
            if answer is Answer.HANGS:
                advice = "If a hang is a failure, begin the check with: timeout 10"
                reason = f"it {failure.checked.ending}, after a {cause.reason()}"
                finding = Finding(CHECK, Verdict.UNKNOWN, reason, [advice, str(kept)], kept.facts())
            else:
                lines = [*cause.lines(), str(kept)]
                finding = Finding(
                    answer.value, Verdict.FAIL, cause.reason(), lines, cause.facts() | kept.facts()
                )
            findings.append(finding)
            self._record.timelines[f"Failure {len(causes)}: {answer}"] = cause.timeline()
            if len(causes) == CAUSES_MAX:
                break
        return findings

    def _passed(self, recording: Recording, search: Search, is_done: bool) -> Finding:
        changes = (change for cut in recording.cuts for change in cut.pending.changes)
        has_untested = recording.figures and recording.figures.untested
        if has_untested and not any(change.kind in DATA_KINDS for change in changes):
            reason = "no cut could lose any data, because the writes that matter were not tested"
            return Finding(CUTS, Verdict.UNKNOWN, reason)
        if not is_done and not search.has_lost_something:
            reason = "the time was over before any cut lost something; raise --time-limit"
            return Finding(CUTS, Verdict.UNKNOWN, reason)
        return Finding(CUTS, Verdict.PASS, f"the check passed on {self._record.states:,} states")

    def _keep(self, search: Search, failure: Failure, place: Path) -> Kept:
        """Keep the state as it was before the check."""
        place.mkdir()
        (place / "printed").write_bytes(search.build(failure.state))
        failure.state.cut.pending.copy(failure.state.outcome, place / "directory")
        directory = printable(str(place / "directory"))
        if not search.checker.save(script := place / "check.sh"):
            return Kept(directory)
        return Kept(directory, printable(shlex.quote(str(script))))

    def _coverage(self, recording: Recording, search: Search, is_done: bool) -> Iterator[str]:
        record = self._record
        if recording.exit_code is None:
            yield (
                f"The program was stopped after {recording.seconds:.0f} s, half of --time-limit."
                " What it does later was not tested."
            )
        if record.is_complete:
            yield "covered: a cut before each disk operation, and one at the end"
        elif is_done:
            yield "covered: a seeded sample of the cuts, and the one at the end"
        elif search.failures:
            yield "covered: only a part, because the search ends early after failures"
        else:
            yield "covered: a seeded sample of the states, until --time-limit"
        if recording.has_left_children:
            yield "raftdeck killed what the program left running."
        if recording.printed.count(b"\n") > 1 and not recording.trace[-1].printed:
            yield (
                "All output came after the last disk operation. If a line acknowledges a write,"
                " flush it at once."
            )
        if recording.figures:
            yield from (f"{printable(sentence)}." for sentence in recording.figures.untested)

    def _save_recipe(self) -> None:
        if (words := self._plan.arguments(self._seed)) is None:
            return
        script = self._directory / "repro.sh"
        script.write_text(
            f"#!/bin/sh\n# Runs the whole crash test again.\ncd {shlex.quote(str(self._scratch.home))} || exit\n"
            f'exec raftdeck crash-test "$@" {shlex.join(words)}\n',
            encoding="utf-8",
            errors="surrogateescape",
        )
        script.chmod(0o755)


def _may_need_refused_call(recording: Recording) -> str:
    """Return the call that the watcher refused to a program which then ended with an error, or nothing."""
    return recording.figures.refused_call if recording.exit_code and recording.figures else ""


def _quoted(output: list[str]) -> list[str]:
    return [f"| {line}" for line in output]
