"""What a search does with a run that has not passed: repeat it, shrink it, and leave out its cause."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Callable, Sequence
from typing import Final

from cluster.chaos.evidence.record import REPORT, new_directory
from cluster.chaos.report.result import RunResult
from cluster.check.finding import Finding, Topic, Verdict
from cluster.search import failures
from cluster.search.draw import Drawn
from cluster.search.ingredients import SETTING, Episode
from cluster.search.last_words import last_words
from cluster.search.runs import Runs
from cluster.search.state import Doubt, Failure, count
from cluster.shrink.folder import write_folder
from cluster.shrink.search import Shrinker, Smallest, other_failures, step_lines
from cluster.system.exits import CommandError

KEPT_RUNS_MAX: Final = 3
"""Of each failure, and of each check whose failure did not repeat. Only a failure's smallest run keeps the nodes' data."""
_LINES_MAX: Final = 2


class Triage:
    """Each run that it gets ends as one outcome in the state."""

    def __init__(self, runs: Runs, tell: Callable[[str], None], shrink_s: float) -> None:
        self._runs, self._state, self._tell, self._shrink_s = runs, runs.state, tell, shrink_s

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
        self._tell(f"  fail: {_line(finding)}")
        if known := failures.known_failure(
            self._state.failures, _symptom(result, finding), suspects
        ):
            count(self._state.outcomes, Verdict.FAIL)
            if len(known.reports) < KEPT_RUNS_MAX:
                known.reports.append(self._keep(result))
            self._returned(known, drawn, suspects)
        elif is_repeat or not failures.may_be_slowness(result, finding):
            count(self._state.outcomes, Verdict.FAIL)
            self._shrink(self._added(drawn, result, finding, suspects), drawn, result, finding)
        else:
            self._confirm(drawn, result, finding)

    def _confirm(self, drawn: Drawn, result: RunResult, first: Finding) -> None:
        """Play a run up to twice more. It is stored before that, because the time may end meanwhile."""
        state, report = self._state, self._keep(result)
        count(state.outcomes, Verdict.UNKNOWN)
        (once := state.unconfirmed.setdefault(first.judge, [])).append(
            Doubt(_line(first), report, 1)
        )
        for _ in range(2):
            self._runs.save()
            self._tell("  running it again, because a busy machine can cause that too")
            try:
                again = self._runs.play(drawn, result.evidence.scenario)
            except CommandError:
                continue
            finding = failures.failure_in(again)
            if finding and finding.judge == first.judge:
                once.pop()
                shutil.rmtree(result.directory)
                count(state.outcomes, Verdict.UNKNOWN, -1)
            elif not finding or failures.may_be_slowness(again, finding):
                continue
            self._failed(drawn, again, finding, is_repeat=True)
            break
        if len(once) > KEPT_RUNS_MAX:
            once.pop()
            once[-1].runs += 1
            shutil.rmtree(result.directory)

    def _added(
        self, drawn: Drawn, result: RunResult, finding: Finding, suspects: Sequence[Episode]
    ) -> Failure:
        """Store a new failure before it is shrunk, because the time may end meanwhile."""
        lines = [x.splitlines()[0] for x in finding.lines[:_LINES_MAX] if x and x != finding.reason]
        if said := last_words(result, finding):
            lines = [said]
        failure = Failure(
            symptom=_symptom(result, finding),
            reason=finding.reason.splitlines()[0],
            traits=failures.traits_of(suspects),
            found_s=round(self._runs.spent_s),
            kinds=[*drawn.kinds],
            reports=[self._moved(result)],
            load=self._load(drawn),
            evidence=[*lines, *other_failures(result, finding)],
        )
        failure.notes = [_shrink_note(result)]
        self._state.failures.append(failure)
        self._runs.save()
        return failure

    def _shrink(self, failure: Failure, drawn: Drawn, result: RunResult, finding: Finding) -> None:
        runs, state = self._runs, self._state
        shrinker = Shrinker(
            result,
            lambda scenario, place: runs.play(drawn, scenario, place),
            runs.scratch,
            lambda line: self._tell(f"  {line}"),
            wanted=finding,
            accepts=lambda other, found: _symptom(other, found) == failure.symptom,
        )
        best = shrinker.shrink(max(0, min(self._shrink_s, runs.spare_s)))
        suspects = failures.suspects_in(best.result.evidence, best.finding, drawn.episodes)
        if best.scenario.faults and not suspects:  # it has lost the titles
            suspects = failures.suspects_in(result.evidence, finding, drawn.episodes)
        if known := failures.known_failure(state.failures[:-1], failure.symptom, suspects):
            state.failures.pop()  # the shrinker has removed what told them apart
            shutil.rmtree(result.directory)
            self._returned(known, drawn, suspects)
        else:
            failure.traits = failures.traits_of(suspects)
            failure.kinds = [*dict.fromkeys(x.kind for x in suspects if best.scenario.faults)]
            self._exclude(failure, suspects)
            self._write_folder(failure, drawn, best)
            if best.result is not result:
                self._moved(best.result)
                shutil.rmtree(result.directory / "data", ignore_errors=True)
            failure.notes += [] if best.is_complete else [_shrink_note(best.result)]
        if best.is_interrupted:
            raise KeyboardInterrupt

    def _write_folder(self, failure: Failure, drawn: Drawn, best: Smallest) -> None:
        name = f"failure-{len(self._state.failures)}"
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
        excluded, load = self._state.excluded, self._load(drawn)
        for one in (x for x in failure.load if x.startswith(SETTING) and x not in load):
            if excluded.get(one) == self._suspicion(failure):  # it was innocent
                del excluded[one]
        failure.load = [x for x in failure.load if x in load]
        self._exclude(failure, suspects)

    def _load(self, drawn: Drawn) -> list[str]:
        return failures.load_of(drawn.setup, len(self._runs.space.workloads))

    def _exclude(self, failure: Failure, suspects: Sequence[Episode]) -> None:
        state = self._state
        has_others = len(self._runs.space.workloads) > 1
        shared = failures.shared_workload(failure, state.failures) if has_others else []
        blamed = shared or failures.blamed(failure, suspects)
        for one in (x for x in blamed if x not in state.excluded):
            state.excluded[one] = self._suspicion(failure)
            self._tell(f"  going on without {one}, so that this failure hides no other")

    def _suspicion(self, failure: Failure) -> str:
        return f"suspected of failure {self._state.failures.index(failure) + 1}"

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
        return str(result.directory / REPORT)


def _shrink_note(result: RunResult) -> str:
    script = shlex.quote(str(result.directory / "repro.sh"))
    return f"shrinking has not finished; to go on, run: sh {script} --shrink"


def _symptom(result: RunResult, finding: Finding) -> str:
    return failures.symptom_of(finding, last_words(result, finding))


def _line(finding: Finding) -> str:
    return f"{finding.judge}: {finding.reason.splitlines()[0]}"
