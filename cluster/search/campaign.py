"""The loop of a search: draw a run, play it, learn from it, and shrink each new failure."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Final

from cluster.chaos.evidence.record import REPORT, Evidence, new_directory
from cluster.chaos.report.result import RunResult
from cluster.chaos.runner import run_plan
from cluster.chaos.scenario.script import Scenario
from cluster.check.finding import Finding, Topic, Verdict
from cluster.check.history import Status
from cluster.search import failures
from cluster.search.draw import RUN_S, SETTING, WORKLOAD, Drawn, draw_run
from cluster.search.episodes import AT_POINTS, EXPENSIVE, kind_of
from cluster.search.last_words import last_words
from cluster.search.points import learn_points
from cluster.search.report import clock_text
from cluster.search.space import NAME, Space
from cluster.search.state import Failure, State, count
from cluster.shrink.folder import write_folder
from cluster.shrink.search import Shrinker, step_lines
from cluster.system.exits import CommandError

FAILURES_MAX: Final = 20
KEPT_RUNS_MAX: Final = 3
"""Of each failure. Only the shrunk run keeps the nodes' data. Of the others, one for each kind of doubt stays."""
ERRORS_MAX: Final = 3
"""A search ends after so many runs in a row that could not start."""
SCRATCH: Final = "running"
_START_S_MAX: Final = 15
_RUN_S_MAX: Final = 60
_LINES_MAX: Final = 2
_WORKING: Final = ("leader", "follower")


class Campaign:
    """One search in its directory."""

    def __init__(
        self,
        space: Space,
        state: State,
        directory: Path,
        tell: Callable[[str], None],
        publish: Callable[[], None] = lambda: None,
    ) -> None:
        """`tell` gets lines of progress, and `publish` is called whenever the state is stored."""
        self._space, self._state, self._directory = space, state, directory.absolute()
        self._tell, self._publish = tell, publish
        self._began_s = monotonic() - state.spent_s
        self._limit_s = self._shrink_s = 0.0
        self._run_s = RUN_S
        """How long the last run took. No run begins with less time left."""
        self._errors = 0
        self._refused: set[str] = set()

    def run(self, limit_s: float, shrink_s: float) -> None:
        """Search until no run fits into the limit. Any exception leaves a state from which it can continue."""
        state, self._limit_s, self._shrink_s = self._state, limit_s, shrink_s
        try:
            while (
                self._left_s > self._run_s
                and len(state.failures) + len(state.unconfirmed) < FAILURES_MAX
            ):
                self._save()
                if (drawn := draw_run(self._space, state)) is None:
                    self._tell("no ingredient is left")
                    break
                self._take_turn(drawn)
            state.is_over = True
        finally:
            self._save()

    @property
    def _left_s(self) -> float:
        return self._limit_s - (monotonic() - self._began_s)

    def _save(self) -> None:
        shutil.rmtree(self._directory / SCRATCH, ignore_errors=True)
        self._state.spent_s = round(monotonic() - self._began_s, 1)
        self._state.save(self._directory)
        self._publish()

    def _take_turn(self, drawn: Drawn) -> None:
        state, setup = self._state, drawn.setup
        words = [" + ".join(drawn.kinds), f"{setup.nodes} nodes", setup.workload, *setup.settings]
        words += [EXPENSIVE] if setup.is_expensive else []
        self._tell(f"[{clock_text(self._left_s)} left] run {state.runs + 1}: {', '.join(words)}")
        began_s = monotonic()
        try:
            result = self._play(drawn, self._space.scenario(setup, drawn.steps, drawn.seconds))
        except CommandError as error:
            self._not_started(drawn, error)
            return
        self._run_s = min(_RUN_S_MAX, monotonic() - began_s)
        self._learn(drawn, result)
        if finding := failures.failure_in(result):
            self._failed(drawn, result, finding)
        else:
            self._conclude(result)

    def _failed(
        self, drawn: Drawn, result: RunResult, finding: Finding, *, is_repeat: bool = False
    ) -> None:
        state = self._state
        symptom = failures.symptom_of(finding, last_words(result, finding))
        suspects = failures.suspects_in(result.evidence, finding)
        self._tell(f"  fail: {finding.judge}: {finding.reason.splitlines()[0]}")
        if known := failures.known_failure(state, symptom, suspects):
            count(state.outcomes, Verdict.FAIL)
            _repeated(known, drawn)
            if len(known.reports) < KEPT_RUNS_MAX:
                known.reports.append(self._keep(result))
            self._exclude(known, drawn, suspects)
        elif is_repeat or not failures.may_be_slowness(finding):
            self._new_failure(drawn, result, finding)
        else:
            self._confirm(drawn, result, finding)

    def _confirm(self, drawn: Drawn, result: RunResult, first: Finding) -> None:
        """Play a run up to twice more. It is stored before that, because the time may end meanwhile."""
        state, report = self._state, self._keep(result)
        count(state.outcomes, Verdict.UNKNOWN)
        state.unconfirmed[report] = f"{first.judge}: {first.reason.splitlines()[0]}"
        for _ in range(2):
            self._save()
            self._tell("  running it again, because a busy machine can cause that too")
            try:
                again = self._play(drawn, result.evidence.scenario)
            except CommandError:
                continue
            finding = failures.failure_in(again)
            if finding and finding.judge == first.judge:
                del state.unconfirmed[report]
                count(state.outcomes, Verdict.UNKNOWN, -1)
            if finding and (finding.judge == first.judge or not failures.may_be_slowness(finding)):
                self._failed(drawn, again, finding, is_repeat=True)
                return

    def _play(self, drawn: Drawn, scenario: Scenario, directory: Path | None = None) -> RunResult:
        """Only the search's own runs list points. The shrinker's run as `repro.sh` will."""
        plan = self._space.plan(drawn.setup, scenario)
        if directory is None:
            directory = new_directory(self._directory / SCRATCH, NAME, drawn.seed)
            if not AT_POINTS.keys().isdisjoint(self._space.kinds):
                plan = self._space.listing_points(plan, directory)
        return run_plan(plan, drawn.seed, directory)

    def _not_started(self, drawn: Drawn, error: CommandError) -> None:
        state, why = self._state, str(error).splitlines()[0]
        if new := [x for x in drawn.setup.settings if x not in state.working_settings]:
            if new[0] not in self._refused:  # once may be an accident, so the same run follows
                self._refused.add(new[0])
                return
            state.excluded[SETTING + new[0]] = f"the nodes did not start with it: {why}"
            self._tell(f"  going on without the {SETTING}{new[0]}: {why}")
            return
        self._errors += 1
        if self._errors >= ERRORS_MAX or not state.runs:
            state.is_over = not state.runs  # its settings were blamed wrongly
            raise error
        self._doubt(f"it did not run: {why}")

    def _learn(self, drawn: Drawn, result: RunResult) -> None:
        state, evidence, self._errors = self._state, result.evidence, 0
        state.system = Path(evidence.command[0]).name if evidence.command else evidence.system
        state.has_roles |= bool(evidence.leaders)
        state.working_settings.update(drawn.setup.settings)
        state.start_s = _start_s(evidence) or state.start_s
        for kind in drawn.kinds:
            count(state.kinds, kind)
        for title, is_hit in failures.episodes_of(evidence):
            kind, _, name = title.partition(": ")
            if name:
                count(state.points[name].tries, AT_POINTS[kind])
                count(state.points[name].hits, AT_POINTS[kind], is_hit)
        learn_points(state, drawn.setup, evidence, result.directory)
        count(state.reached, "successful operations", result.history.count(Status.OK))
        count(state.reached, "faults", sum(bool(x.strikes) for x in evidence.faults.values()))
        if state.has_roles:
            count(state.reached, "leader changes", max(0, len(evidence.leaders) - 1))
        if evidence.scenario.kind.runs_raft:
            count(
                state.reached,
                "snapshots sent",
                sum(bool(x.snapshot_bytes) for x in evidence.returns),
            )
        for log in result.directory.glob("logs/n[0-9]*.log") if self._space.counts else ():
            text = log.read_text("utf-8", errors="replace")
            for name, pattern in self._space.counts.items():
                count(state.reached, name, len(re.findall(pattern, text)))

    def _conclude(self, result: RunResult) -> None:
        if first := next(iter(result.problems), None):
            is_stall = first.topic is Topic.STEP and first.verdict is Verdict.FAIL
            what = "the nodes recovered late" if is_stall else first.judge
            self._doubt(f"{what}: {first.reason.splitlines()[0]}", result)
        else:
            count(self._state.outcomes, Verdict.PASS)
            self._tell(f"  pass, {result.history.count(Status.OK):,} operations")

    def _doubt(self, why: str, result: RunResult | None = None) -> None:
        doubts, kind = self._state.doubts, why.partition(": ")[0]
        count(self._state.outcomes, Verdict.UNKNOWN)
        count(doubts, next((x for x in doubts if x.partition(": ")[0] == kind), why))
        if result and doubts.get(why) == 1:
            self._state.doubt_reports[why] = self._keep(result)
        self._tell(f"  unknown: {why}")

    def _keep(self, result: RunResult) -> str:
        """Move a run out of the scratch directory, without the nodes' data. Return its report."""
        shutil.rmtree(result.directory / "data", ignore_errors=True)
        result.directory = result.directory.rename(self._directory / result.directory.name)
        return str(result.directory / REPORT)

    def _new_failure(self, drawn: Drawn, result: RunResult, finding: Finding) -> None:
        state, suspects = self._state, failures.suspects_in(result.evidence, finding)
        said = last_words(result, finding)
        failure = Failure(
            failures.symptom_of(finding, said), finding.reason.splitlines()[0], failures.traits_of(suspects),
            round(monotonic() - self._began_s), [*drawn.kinds], [self._keep(result)], is_expensive=drawn.setup.is_expensive,
            evidence=[said] if said else [x.splitlines()[0] for x in finding.lines[:_LINES_MAX] if x and x != finding.reason],
        )  # fmt: skip
        count(state.outcomes, Verdict.FAIL)
        state.failures.append(failure)
        self._save()
        shrinker = Shrinker(
            result, lambda scenario, place: self._play(drawn, scenario, place), self._directory,
            lambda line: self._tell(f"  {line}"), wanted=finding,
        )  # fmt: skip
        best = shrinker.shrink(max(0, min(self._shrink_s, self._left_s - self._run_s)))
        folder = new_directory(self._directory, f"failure-{len(state.failures)}", drawn.seed)
        packed = write_folder(folder, best, self._space.plan(drawn.setup, best.scenario))
        failure.folder, failure.frequency = str(folder), best.frequency
        failure.notes = [f"it needs {one}" for one in packed.needs]
        if packed.unchecked:
            failure.notes.append(
                f"before you share it, look for secrets in {', '.join(packed.unchecked)}"
            )
        if not best.is_complete:
            script = shlex.quote(str(best.result.directory / "repro.sh"))
            failure.notes.append(f"to shrink it further, run: sh {script} --shrink")
        failure.steps = step_lines(best.scenario)
        suspects = failures.suspects_in(best.result.evidence, best.finding) or suspects
        failure.traits = failures.traits_of(suspects)
        failure.kinds = [*dict.fromkeys(map(kind_of, suspects))]
        known = failures.known_failure(state, failure.symptom, suspects)
        if known and known is not failure:  # the shrinker has removed what told them apart
            state.failures.pop()
            shutil.rmtree(folder)
            shutil.rmtree(best.result.directory)
            shutil.rmtree(result.directory, ignore_errors=True)
            failure = _repeated(known, drawn)
        self._exclude(failure, drawn, suspects if best.scenario.faults else [])
        if best.is_interrupted:
            raise KeyboardInterrupt

    def _exclude(self, failure: Failure, drawn: Drawn, suspects: list[str]) -> None:
        """A failure that needs no fault is blamed on its workload."""
        state = self._state
        causes = (
            failures.blamed(failure, suspects) if suspects else [WORKLOAD + drawn.setup.workload]
        )
        for one in (x for x in causes if x not in state.excluded):
            state.excluded[one] = f"suspected of failure {state.failures.index(failure) + 1}"
            self._tell(f"  going on without: {one}")


def _repeated(failure: Failure, drawn: Drawn) -> Failure:
    failure.runs += 1
    failure.is_expensive &= drawn.setup.is_expensive
    return failure


def _start_s(evidence: Evidence) -> float:
    """Return a little more than the shortest time from the restart of a node until it worked; 0 if it is unknown."""
    times = []
    for event in (x for x in evidence.events if x.kind == "started" and x.node):
        began_s = evidence.at(event.unix_ms)
        later = (x for x in evidence.samples if x.at_s > began_s)
        if ready := next((x for x in later if x.states.get(event.node or 0) in _WORKING), None):
            times.append(ready.at_s - began_s)
    return min(_START_S_MAX, round(min(times) + 1, 1)) if times else 0
