"""What a search does with a run that has not passed: repeat it, leave out its cause, and shrink it at the end."""

import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.testing.chaos.evidence.record import REPORT, new_directory, read_evidence
from cluster.testing.chaos.jobs import LostWorkerError
from cluster.testing.chaos.report.files import write_results
from cluster.testing.chaos.report.result import RunResult, judge_directory
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.search import failures
from cluster.testing.search.crash_signature import crash_signature
from cluster.testing.search.draw import Drawn
from cluster.testing.search.ingredients import WORKLOAD, Episode
from cluster.testing.search.recording import Recorder
from cluster.testing.search.report import clock_text
from cluster.testing.search.runs import Runs
from cluster.testing.search.state import Doubt, Failure, KeptRun, count
from cluster.testing.shrink.folder import write_folder
from cluster.testing.shrink.search import Shrinker, Smallest, other_failures, step_lines

KEPT_RUNS_MAX: Final = 3
"""Of each failure, and of each check whose failure did not repeat. Only a failure's smallest run keeps the nodes' data."""
SHRINKING_SHARE_MAX: Final = 0.2
"""Of the time limit, for all failures together, unless one alone may take longer."""
_LINES_MAX: Final = 2


class Triage:
    """Each run that it gets ends as one outcome in the state."""

    def __init__(self, runs: Runs, recorder: Recorder, shrink_s: float) -> None:
        self._runs, self._state, self._shrink_s = runs, runs.state, shrink_s
        self._recorder, self._tell = recorder, recorder.tell

    @property
    def _allowed_s(self) -> float:
        return max(self._shrink_s, SHRINKING_SHARE_MAX * self._runs.limit_s) - self._state.shrunk_s

    @property
    def reserve_s(self) -> float:
        """The time that the search must leave for shrinking."""
        return max(0, min(self._allowed_s, len(self._state.unshrunk) * self._shrink_s))

    def take(self, drawn: Drawn, result: RunResult) -> None:
        """Deal with a run that has a failed or an inconclusive check."""
        if finding := failures.failure_in(result):
            self._failed(drawn, result, finding)
        else:
            first = result.problems[0]
            is_stall = first.topic is Topic.STEP and first.verdict is Verdict.FAIL
            self.doubt("a late recovery" if is_stall else first.judge, first.reason, result)

    def doubt(self, check: str, reason: str, result: RunResult | None = None) -> None:
        """Count an inconclusive run. The first one of each check is kept."""
        reason = reason.splitlines()[0]
        count(self._state.outcomes, Verdict.UNKNOWN)
        if check not in self._state.doubts:
            self._state.doubts[check] = Doubt(reason, self._keep(result) if result else "")
        self._state.doubts[check].runs += 1
        self._tell(f"  unknown: {check}: {reason}")

    def _failed(
        self, drawn: Drawn, result: RunResult, finding: Finding, *, is_repeat: bool = False
    ) -> None:
        suspects = failures.suspects_in(result.evidence, finding, drawn.episodes)
        self._tell(f"  run {drawn.number}: fail: {_line(finding)}")
        if known := failures.known_failure(
            self._state.failures, _symptom(result, finding), suspects
        ):
            count(self._state.outcomes, Verdict.FAIL)
            if len(known.reports) < KEPT_RUNS_MAX:
                known.reports.append(self._keep(result))
            self._returned(known, drawn, suspects)
        elif is_repeat or not failures.may_be_slowness(result, finding):
            count(self._state.outcomes, Verdict.FAIL)
            self._add(drawn, result, finding, suspects)
        else:  # it is stored at once, because the time may end before it is repeated
            doubt = Doubt(_line(finding), self._keep(result), 1)
            count(self._state.outcomes, Verdict.UNKNOWN)
            self._state.unconfirmed.setdefault(finding.judge, []).append(doubt)
            self._state.unrepeated.append(_kept(drawn, doubt.report))

    def confirm_next(self) -> None:
        """Play the oldest run of `State.unrepeated` up to twice more. No other run may be under way."""
        waiting = self._state.unrepeated[0]
        for check, once in self._state.unconfirmed.items():
            doubt = next((x for x in once if x.report == waiting.report), None)
            if doubt and self._runs.space.allows(waiting.setup):
                self._confirm(waiting, check, doubt)
                break
        if waiting in self._state.unrepeated:
            self._state.unrepeated.remove(waiting)

    def _confirm(self, waiting: KeptRun, check: str, doubt: Doubt) -> None:
        once, directory = self._state.unconfirmed[check], self._directory_of(doubt.report)
        drawn = _drawn(waiting)
        for _ in range(2):
            self._tell(
                f"  run {drawn.number} again alone, because a busy machine can cause that too"
            )
            try:
                again = self._runs.play_alone(drawn, read_evidence(directory).scenario)
            except LostWorkerError:
                raise
            except CommandError:
                continue
            finding = failures.failure_in(again)
            if finding and (finding.judge == check or not failures.may_be_slowness(again, finding)):
                with self._recorder.step():
                    self._state.unrepeated.remove(waiting)
                    if finding.judge == check:
                        once.remove(doubt)
                        count(self._state.outcomes, Verdict.UNKNOWN, -1)
                    self._failed(drawn, again, finding, is_repeat=True)
                break
        if doubt in once[KEPT_RUNS_MAX:]:
            with self._recorder.step():
                once.remove(doubt)
                once[KEPT_RUNS_MAX - 1].runs += 1
        if doubt not in once:
            shutil.rmtree(directory, ignore_errors=True)

    def _add(
        self, drawn: Drawn, result: RunResult, finding: Finding, suspects: Sequence[Episode]
    ) -> None:
        lines = [x.splitlines()[0] for x in finding.lines[:_LINES_MAX] if x and x != finding.reason]
        if said := crash_signature(result, finding):
            lines = [said]
        failure = Failure(
            symptom=_symptom(result, finding),
            reason=finding.reason.splitlines()[0],
            traits=failures.traits_of(suspects),
            found_s=round(self._runs.spent_s),
            kinds=_kinds(suspects),
            reports=[self._moved(result)],
            load=self._load(drawn, suspects),
            evidence=[*lines, *other_failures(result, finding)],
        )
        failure.notes = [_shrink_note(result)]
        self._state.failures.append(failure)
        self._state.unshrunk.append(_kept(drawn, failure.reports[0]))
        self._tell(f"  this is failure {self._number(failure)}; report: {failure.reports[0]}")
        self._exclude(failure, suspects)

    def shrink_next(self) -> None:
        """Shrink the oldest failure that waits for it, with its share of the time that is left."""
        runs, state, waiting = self._runs, self._state, self._state.unshrunk[0]
        seconds = min(self._allowed_s - runs.run_s, runs.spare_s) / len(state.unshrunk)
        began_s = runs.spent_s
        try:
            own = [x for x in state.failures if x.reports[0] == waiting.report]
            seconds = max(0, min(self._shrink_s, seconds))
            is_interrupted = any(self._shrink(x, waiting, seconds) for x in own)
        finally:
            state.shrunk_s += runs.spent_s - began_s
        state.unshrunk.remove(waiting)
        if is_interrupted:
            raise KeyboardInterrupt

    def _shrink(self, failure: Failure, waiting: KeptRun, seconds: float) -> bool:
        """Tell whether Ctrl-C has ended it."""
        runs, state = self._runs, self._state
        done = [x for x in state.failures if x.folder]
        if known := next((x for x in done if x.symptom == failure.symptom and not x.kinds), None):
            self._merge(failure, known)  # it needs no fault, so the faults of this run tell nothing
            return False
        if not runs.space.allows(waiting.setup):
            failure.notes = ["it was not shrunk, because the options or the recipe have changed"]
            return False
        try:
            result = judge_directory(self._directory_of(waiting.report), Budget())
        except CommandError as error:
            failure.notes = [f"it was not shrunk: {error}"]
            return False
        if (finding := failures.failure_in(result)) is None:
            return False
        drawn = _drawn(waiting)
        self._tell(f"[{clock_text(runs.left_s)} left] failure {self._number(failure)}")
        best = Shrinker(
            result,
            lambda scenario, place: runs.play_alone(drawn, scenario, place),
            runs.scratch,
            lambda line: self._tell(f"  {line}"),
            wanted=finding,
            accepts=lambda other, found: _symptom(other, found) == failure.symptom,
        ).shrink(seconds)
        suspects = failures.suspects_in(best.result.evidence, best.finding, drawn.episodes)
        if not best.scenario.faults:
            suspects = []
        elif not suspects:  # it has lost the titles
            suspects = failures.suspects_in(result.evidence, finding, drawn.episodes)
        if known := failures.known_failure(done, failure.symptom, suspects):
            self._merge(failure, known)  # the shrinker has removed what told them apart
        else:
            failure.traits, failure.kinds = failures.traits_of(suspects), _kinds(suspects)
            self._write_folder(failure, drawn, best)
            if best.result is not result:
                self._moved(best.result)
                shutil.rmtree(result.directory / "data", ignore_errors=True)
            failure.notes += [] if best.is_complete else [_shrink_note(best.result)]
        return best.is_interrupted

    def _merge(self, failure: Failure, known: Failure) -> None:
        """Later failures move up, so the reasons that name them change too."""
        state = self._state
        blamed = {self._suspicion(x): known if x is failure else x for x in state.failures}
        state.failures.remove(failure)
        for name, why in state.excluded.items():
            state.excluded[name] = self._suspicion(blamed[why]) if why in blamed else why
        known.runs += failure.runs
        known.overlaps += failure.overlaps
        known.reports += failure.reports
        shutil.rmtree(self._directory_of(failure.reports[0]) / "data", ignore_errors=True)

    def _write_folder(self, failure: Failure, drawn: Drawn, best: Smallest) -> None:
        name = f"failure-{self._number(failure)}"
        folder = new_directory(self._runs.scratch, name, drawn.seed)
        packed = write_folder(folder, best, self._runs.space.plan(drawn.setup, best.scenario))
        failure.folder = str(folder.rename(self._runs.directory / folder.name))
        failure.frequency = best.frequency
        failure.steps = step_lines(best.scenario)
        failure.notes = [f"it needs {one}" for one in packed.needs]
        if packed.unchecked:
            places = ", ".join(packed.unchecked)
            failure.notes.append(f"before you share it, look for secrets in {places}")

    def _returned(self, failure: Failure, drawn: Drawn, suspects: Sequence[Episode]) -> None:
        failure.runs += 1
        excluded, load = self._state.excluded, self._load(drawn, suspects)
        for one in (x for x in failure.load if x not in load):
            if excluded.get(one) == self._suspicion(failure):  # it was innocent
                del excluded[one]
        failure.load = [x for x in failure.load if x in load]
        if not failure.folder:
            failure.kinds = [x for x in failure.kinds if x in _kinds(suspects)]
        had = (*load, *(name for x in suspects for name in (x.kind, x.ingredient, x.action)))
        if self._suspicion(failure) in map(excluded.get, had):
            failure.overlaps += 1
        else:
            self._exclude(failure, suspects)

    def _load(self, drawn: Drawn, suspects: Sequence[Episode]) -> list[str]:
        """Without its only workload a search ends, so that is blamed only if no fault can be."""
        workloads = len(self._runs.space.workloads)
        load = failures.load_of(drawn.setup, workloads)
        return [x for x in load if workloads > 1 or not (suspects and x.startswith(WORKLOAD))]

    def _exclude(self, failure: Failure, suspects: Sequence[Episode]) -> None:
        state = self._state
        has_others = len(self._runs.space.workloads) > 1
        shared = failures.shared_workload(failure, state.failures) if has_others else []
        blamed = shared or failures.blamed(failure, suspects)
        for one in (x for x in blamed if x not in state.excluded):
            state.excluded[one] = self._suspicion(failure)
            self._tell(f"  going on without {one}, so that this failure hides no other")

    def _suspicion(self, failure: Failure) -> str:
        return f"suspected of failure {self._number(failure)}"

    def _number(self, failure: Failure) -> int:
        return self._state.failures.index(failure) + 1

    def _directory_of(self, report: str) -> Path:
        """The search's directory may have moved."""
        return self._runs.directory / Path(report).parent.name

    def _keep(self, result: RunResult) -> str:
        """As `_moved`, without the nodes' data."""
        shutil.rmtree(result.directory / "data", ignore_errors=True)
        return self._moved(result)

    def _moved(self, result: RunResult) -> str:
        """Move a run out of the scratch directory, and return its report."""
        target = self._runs.directory / result.directory.name
        while target.exists():  # two runs of one second, from different scratch directories
            target = target.with_name(f"{target.name}+")
        result.directory = result.directory.rename(target)
        write_results(result)
        return str(result.directory / REPORT)


def _kept(drawn: Drawn, report: str) -> KeptRun:
    episodes = [(x.kind, x.point, x.aim) for x in drawn.episodes]
    return KeptRun(report, drawn.seed, drawn.setup, episodes, drawn.number)


def _drawn(run: KeptRun) -> Drawn:
    return Drawn(run.seed, run.setup, (), [Episode(*x) for x in run.episodes], number=run.number)


def _kinds(episodes: Sequence[Episode]) -> list[str]:
    return [*dict.fromkeys(x.kind for x in episodes)]


def _shrink_note(result: RunResult) -> str:
    script = shlex.quote(str(result.directory / "repro.sh"))
    return f"shrinking has not finished; to go on, run: sh {script} --shrink"


def _symptom(result: RunResult, finding: Finding) -> str:
    return failures.symptom_of(finding, crash_signature(result, finding))


def _line(finding: Finding) -> str:
    return f"{finding.judge}: {finding.reason.splitlines()[0]}"
