"""Judges a program under power cuts.

Whatever puts a failure in doubt makes the verdict `unknown`: a check that hangs or contradicts itself, or a check
that has never passed on anything that the program wrote.

It is also `unknown` if the program changes nothing, if it fails without a fault, if a change is beyond the reach
of the cuts, or if any cut was left out.
"""

import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.outcomes import Outcome
from cluster.external.tracer.tree import remove
from cluster.external.tracer.untested import Gap, Untested
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.chaos.command.transcript import OUTPUT
from cluster.testing.chaos.evidence.crash import Kept
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.crash.cause import Cause, overview
from cluster.testing.crash.checker import ELSEWHERE, Answer, Checked, Checker, explained
from cluster.testing.crash.context import (
    ACCEPT_END,
    ACCEPT_START,
    CAUSES_MAX,
    CHECK,
    CHECK_FACTOR,
    CHECK_S_MIN,
    ERRORS,
    LEFT_CHILDREN,
    MORE_TIME,
    PROGRAM,
    Context,
    Progress,
    advise_declaring,
    after_refusal,
    hang_advice,
    quoted,
)
from cluster.testing.crash.recording import PRINTED_BYTES_MAX, TRACED_MAX, Cut, Recorder, Recording
from cluster.testing.crash.scratch import last_lines, last_lines_of
from cluster.testing.crash.search import Failure, Search
from cluster.testing.crash.states import State
from cluster.testing.crash.verdict import CoverageGap, Note, Observation
from wal.common.system.clock import monotonic

CUTS: Final = "power cuts"
_SHRINKING_SHARE: Final = 0.25
"""Of the time limit; it comes on top, and only after a failure."""
_STATES_PER_CUT: Final = 8
"""For the advice on the time limit."""


class PowerCuts:
    """Runs the program once in the directory that the setup has filled, and checks what each cut can leave."""

    def __init__(self, context: Context) -> None:
        self._context, self._record = context, context.record
        self._plan, self._seed, self._scratch = context.plan, context.seed, context.scratch
        self._directory, self._show = context.directory, context.show
        self._side = context.scratch.base / "side"

    def run(self, checker: Checker) -> Iterator[Observation]:
        """Record a run, check its cuts, and yield the results. Raises `UsageError`, `DoubtError` and `CopyError`."""
        plan, scratch = self._plan, self._scratch
        with closing(Disk(scratch.directory, self._side, mode="mapped")) as disk:
            start = State(Cut(0, None, 0, disk.pending().freeze(scratch.base / "start")), Outcome())
            self._check_start(checker, start)  # its error names the flaws of scripts
            scratch.scripts.check(plan.command)
            recorder = Recorder(plan, scratch, disk, self._seed)
            recording = recorder.run(self._directory / ERRORS, self._show_program)
        yield from self._judge(recording, checker)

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
            advice = checked.advice or ACCEPT_START
            raise UsageError(explained(problem, checked.lines, f"{advice}\n{ELSEWHERE}"))

    def _show_program(self, operations: int) -> None:
        self._show(
            Progress(self._context.share, f"the program runs: {operations:,} disk operations")
        )

    def _judge(self, recording: Recording, checker: Checker) -> Iterator[Observation]:
        record, printed = self._record, bytes(recording.printed)
        (self._directory / OUTPUT).write_bytes(printed)
        record.exit_code, record.operations = recording.exit_code, recording.operations
        record.cuts_possible = recording.cuts_possible
        yield self._judge_program(recording)
        yield from self._context.outside_writes(recording.outside)
        if not recording.has_changes or _may_need_refused_call(recording):
            return
        search = Search(self._scratch, checker, printed, self._plan.limit_s)
        end = State(recording.cuts[-1], Outcome())
        search.build(end)
        self._context.see_end(self._scratch.directory)
        search_began = monotonic()
        checked, gaps = self._context.watch_check(self._side, lambda: search.check(end).checked)
        yield from gaps
        if checked.answer is not Answer.PASSED:
            problem = f"the check {checked.ending} without any cut, after the program ran"
            if recording.exit_code == 0:
                advice = checked.advice or ACCEPT_END
                raise UsageError(explained(problem, checked.lines, f"{advice}\n{ELSEWHERE}"))
            problem = f"it {checked.ending} on what the program left; let the program end well"
            yield Finding(CHECK, Verdict.UNKNOWN, problem, quoted(checked.lines))
            return
        search.limit_s = min(self._plan.limit_s, max(CHECK_S_MIN, CHECK_FACTOR * checked.seconds))
        is_done = search.explore(
            recording.cuts, self._plan.model, self._seed, partial(self._goes_on, search)
        )
        self.count(search)
        record.is_complete = is_done and record.cuts == record.cuts_possible
        if failures := self.judge_failures(search, recording, end):
            yield from failures
        else:
            yield Finding(CUTS, Verdict.PASS, f"the check passed on {record.states:,} states")
        title = "Outcomes of the cut before each operation (several can leave the same state)"
        record.timelines[title] = overview(recording, search.answers)
        yield from map(Note, self._coverage(recording, search, is_done))
        yield from self.untested_changes(recording)
        if recording.exit_code is None:
            reason = f"it was stopped after {recording.seconds:.0f} s, so its later changes were not tested"
            yield CoverageGap(PROGRAM, f"{reason}; {MORE_TIME}")
        if not (is_done or search.failures):
            state_s = (monotonic() - search_began) / len(search.checked)
            yield self._context.timeout_gap(CUTS, state_s * _STATES_PER_CUT * record.cuts_possible)
        elif not (record.is_complete or search.failures):
            yield CoverageGap(CUTS, f"only a sample of them was checked; {MORE_TIME}")

    def untested_changes(self, recording: Recording) -> Iterator[CoverageGap]:
        """Yield a gap for each change that no cut of a run could undo."""
        gaps = recording.figures.untested if recording.figures else ()
        operations = [one.operation for one in recording.trace]
        for gap in gaps:
            if gap.why is Untested.MOVED_IN and recording.operations <= TRACED_MAX:
                if moved := self._context.moved_in(operations):
                    yield CoverageGap(CUTS, str(Gap(Untested.MOVED_IN, moved)))
            elif gap.why is not Untested.MAPPED:
                yield CoverageGap(CUTS, str(gap))
        if mapped := self._context.lasting(recording.unwatched, operations):
            gap = Gap(Untested.MAPPED, mapped[0])
            yield CoverageGap(CUTS, f"{gap}; {advise_declaring(mapped[0])}")
        if recording.has_left_children:
            yield CoverageGap(PROGRAM, LEFT_CHILDREN)

    def count(self, search: Search) -> None:
        """Add what a search has checked to the record."""
        record, outcomes = self._record, sum(search.answers.values(), Counter[Answer]())
        record.cuts += len(search.answers)
        record.states += len(search.checked)
        record.failed_states += sum(
            x.answer in (Answer.LOST, Answer.NO_START) for x in search.checked
        )
        record.outcomes += outcomes.total()
        record.failed_outcomes += outcomes.total() - outcomes[Answer.PASSED]

    def _judge_program(self, recording: Recording) -> Finding:
        output = last_lines(bytes(recording.printed)) + last_lines_of(self._directory / ERRORS)
        code, idle_s = recording.exit_code, recording.seconds - recording.last_operation_s
        if code:
            reason = f"it {judges.describe(Ending(0, code))}"
            if call := _may_need_refused_call(recording):
                reason += f" {after_refusal(call)}"
                return Finding(PROGRAM, Verdict.UNKNOWN, reason, quoted(output[-4:]))
            return Finding(PROGRAM, Verdict.UNKNOWN, reason, [*quoted(output[-4:]), ELSEWHERE])
        if len(recording.printed) > PRINTED_BYTES_MAX:
            reason = (
                f"it was stopped after {PRINTED_BYTES_MAX >> 20} MiB of output; let it print less"
            )
        elif code is None and idle_s > recording.seconds / 2:
            reason = (
                f"it was stopped after {recording.seconds:.1f} s, and had not touched the directory"
                f" for {idle_s:.1f} s; if it does not hang, raise --time-limit"
            )
        elif not recording.has_changes and recording.figures and recording.figures.untested:
            reason = f"there was nothing to cut: {recording.figures.untested[0]}"
        elif not recording.has_changes:
            reason = "it changed nothing in its working directory, so there was nothing to cut"
        else:
            how = "ran until it was stopped" if code is None else "exited with 0"
            return Finding(PROGRAM, Verdict.PASS, f"it {how}")
        return Finding(PROGRAM, Verdict.UNKNOWN, reason, quoted(output[-4:]))

    def _goes_on(self, search: Search, done: float) -> bool:
        share = self._context.share
        cuts = f"{len(search.answers):,} of {self._record.cuts_possible:,} cuts"
        failed = ", with a failure" if search.failures else ""
        text = f"checking: {cuts}, {len(search.checked):,} states{failed}"
        self._show(Progress(max(share, done), text))
        return share < 1

    def judge_failures(self, search: Search, recording: Recording, end: State) -> list[Finding]:
        """Shrink, confirm and keep one failure of each cause. `end` is a state that has passed."""
        findings, causes = list[Finding](), dict[object, Checked]()
        self._show(Progress(1, "looking for the smallest failure"))
        for failure in search.smallest(monotonic() + _SHRINKING_SHARE * self._plan.limit_s):
            cause, answer = Cause(failure, recording), failure.checked.answer
            if cause.key in causes or any(failure.checked is one for one in causes.values()):
                continue  # the same remedy, or an equal state
            causes[cause.key] = failure.checked
            if answer is not Answer.HANGS and (doubt := search.doubt(failure, end)):
                self._record.timelines.clear()
                return [Finding(CHECK, Verdict.UNKNOWN, f"it is not reliable: {doubt}")]
            number, place = self._context.new_failure()
            kept = self._keep(search, failure, place)
            if answer is Answer.HANGS:
                advice = hang_advice(search.limit_s)
                reason = f"it {failure.checked.ending}, after a {cause.reason()}"
                finding = Finding(CHECK, Verdict.UNKNOWN, reason, [advice])
            else:
                lines = [*cause.lines()]
                finding = Finding(answer.value, Verdict.FAIL, cause.reason(), lines, cause.facts())
            findings.append(kept.told_in(finding))
            self._record.timelines[f"Failure {number}: {answer}"] = cause.timeline()
            if len(causes) == CAUSES_MAX:
                break
        return findings

    def _keep(self, search: Search, failure: Failure, place: Path) -> Kept:
        """Keep the state as it was before the check."""
        (place / "printed").write_bytes(search.build(failure.state))
        failure.state.cut.pending.copy(failure.state.outcome, place / "directory")
        directory = printable(str(place / "directory"))
        if not search.checker.save(script := place / "check.sh"):
            return Kept(directory)
        return Kept(directory, printable(shlex.quote(str(script))))

    def _coverage(self, recording: Recording, search: Search, is_done: bool) -> Iterator[str]:
        record = self._record
        if record.is_complete:
            yield "covered: a cut before each disk operation, and one at the end"
        elif is_done:
            yield f"covered: a seeded sample of the cuts, with {_kinds(recording, search)}"
        elif search.failures:
            yield "covered: only a part, because the search ends early after failures"
        else:
            yield f"covered: a seeded sample until --time-limit, with {_kinds(recording, search)}"
        if search.why_alone:
            yield f"Checks ran one at a time, because {search.why_alone}."
        elif search.workers_used > 1:
            yield f"Up to {search.workers_used} checks ran at a time."
        if (
            recording.printed.count(b"\n") > 1
            and recording.trace
            and not recording.trace[-1].printed
            and not any(change.is_store for change in recording.cuts[-1].pending.changes)
        ):
            yield (
                "All output came after the last disk operation. If a line acknowledges a write,"
                " flush it at once."
            )


def _may_need_refused_call(recording: Recording) -> str:
    """Return the call that the tracer refused to a program which then ended with an error, or nothing."""
    return recording.figures.refused_call if recording.exit_code and recording.figures else ""


def _kinds(recording: Recording, search: Search) -> str:
    if (tried := len(search.tried)) == recording.kinds:
        return "every kind of step"
    return f"{tried:,} of {recording.kinds:,} kinds of step"
