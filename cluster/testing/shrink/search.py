"""Makes a failed test small by running it again, with the search of the simulator.

Real processes never repeat their timing. A search that trusted every single failure would drift to a scenario that
fails only by luck, so a smaller scenario must fail twice. Fresh runs then measure how often the result fails.
"""

import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic
from typing import Final

from msgspec.structs import replace

from cluster.common.exits import CommandError, UsageError
from cluster.testing.chaos.evidence.played import played_scenario
from cluster.testing.chaos.evidence.record import SIMULATED, Evidence, new_directory
from cluster.testing.chaos.report.files import PLAYED
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.shrink.markdown import code
from cluster.testing.shrink.passes import passes_for
from cluster.testing.sim.campaigns.campaign import SeedFailure
from cluster.testing.sim.campaigns.shrink import RUNS_MAX, Search

REPEATS: Final = 5
SEARCH_SHARE: Final = 0.8
"""Of the time limit. The rest is for the repeats."""
_SAME_ANOMALY: Final = {"stale": "not-linearizable"}
"""The checker gives the exact name only if the history happens to have a short proof."""


@dataclass(slots=True)
class Smallest:
    """The smallest scenario so far, with its newest failed run."""

    scenario: Scenario
    result: RunResult
    finding: Finding
    repeats: list[bool] = field(default_factory=list)
    """For each run after the search, whether it had the finding."""
    is_complete: bool = False
    is_interrupted: bool = False

    @property
    def frequency(self) -> str:
        """How often it fails, in words."""
        if not self.repeats:
            return "how often it fails was not measured"
        return f"it failed in {sum(self.repeats)} of {len(self.repeats)} further runs"


def other_failures(result: RunResult, finding: Finding) -> list[str]:
    """Return a line for each further check that a run has failed. Often one of them shows what clients saw."""
    failed = (x for x in result.problems if x.verdict is Verdict.FAIL and x.topic is not Topic.STEP)
    others = (x for x in failed if x.judge != finding.judge)
    return [f"also failed: {x.judge}: {x.reason.splitlines()[0]}" for x in others]


def size_of(scenario: Scenario) -> str:
    """Return a text such as "2 faults, 1 client, 6.5 s"."""
    counts = {"fault": len(scenario.faults), "client": scenario.workload.concurrency}
    texts = [f"{count} {noun}{'' if count == 1 else 's'}" for noun, count in counts.items()]
    return ", ".join([*texts, f"{scenario.seconds:.1f} s"])


def step_lines(scenario: Scenario) -> list[str]:
    """Return each command with its time and its moment, as Markdown."""
    return [
        f"at {step.at:.1f} s{f', when {code(str(step.when))}' if step.when else ''}: {code(str(step.do))}"
        for step in scenario.step
        if step.do
    ]


def steps_of(failed: RunResult) -> Scenario:
    """Return the scenario of a run with nothing left to draw. Written steps keep their moments and expectations."""
    scenario, path = failed.evidence.scenario, failed.directory / PLAYED
    is_drawn = scenario.mix or scenario.nemesis.faults or not scenario.step
    if _first_failure(failed).topic is Topic.STEP:
        return scenario
    if is_drawn and failed.evidence.faults:
        scenario = load(path) if path.exists() else played_scenario(failed.evidence)
    return replace(scenario, step=tuple(scenario.steps_of(failed.evidence.seed)))


class Shrinker:
    """Shrinks one failure. Of its runs in `out`, it keeps only that of `best`."""

    def __init__(
        self,
        failed: RunResult,
        run: Callable[[Scenario, Path], RunResult],
        out: Path,
        tell: Callable[[str], None],
        *,
        wanted: Finding | None = None,
        accepts: Callable[[RunResult, Finding], bool] = lambda *_: True,
    ) -> None:
        """`run` plays a scenario in a directory. `tell` gets a line for each run.

        By default, the first failure is `wanted`. `accepts` can refuse a finding that looks the same.
        """
        self._failed, self._run, self._out, self._tell = failed, run, out, tell
        self._wanted, self._accepts = wanted or _first_failure(failed), accepts
        self.best = Smallest(steps_of(failed), failed, self._wanted)
        self._tried: list[Scenario] = []
        self._directories: list[Path] = []
        self._end_s = 0.0

    def shrink(self, seconds: float) -> Smallest:
        """Search, and then repeat the result. No run begins after `seconds`. Ctrl-C returns the best so far."""
        start, self._end_s = self.best.scenario, monotonic() + seconds
        self._tell(f"shrinking {size_of(start)}; the finding: {self._wanted.judge}")
        is_simulated = self._failed.evidence.system == SIMULATED
        if not (passes := passes_for(start, self._wanted.topic, is_simulated=is_simulated)):
            self._tell("all steps stay, because the failed expectation depends on them")
        search = Search(start, self._failure(), self._try, RUNS_MAX, SEARCH_SHARE * seconds)
        try:
            is_complete = search.repeat(*passes).complete
            self.best.is_complete = is_complete and monotonic() < self._end_s
            while len(self.best.repeats) < REPEATS and monotonic() < self._end_s:
                again = self._play(self.best.scenario, "repeat")
                self.best.repeats.append(again is not None)
                if again:
                    self.best.result, self.best.finding = again.result, again.finding
        except KeyboardInterrupt:
            self.best.is_interrupted = True
        finally:
            self._remove_runs()
        return self.best

    def _try(self, scenario: Scenario) -> SeedFailure | None:
        """Keep a scenario that fails at once, and again in one of two more runs."""
        if scenario in self._tried:
            return None
        self._tried.append(scenario)
        try:
            check(scenario)
        except UsageError:  # a step may use the name of one that is gone
            return None
        if self._play(scenario, "try"):
            for _ in range(2):
                if monotonic() < self._end_s and (again := self._play(scenario, "confirm")):
                    self.best = again
                    return self._failure()
        return None

    def _play(self, scenario: Scenario, purpose: str) -> Smallest | None:
        self._remove_runs()
        directory = new_directory(self._out, scenario.name, self._failed.evidence.seed)
        self._directories.append(directory)
        found = None
        try:
            result = self._run(scenario, directory)
        except CommandError as error:
            outcome = f"did not run: {error}"
        else:
            outcome = "another finding" if result.verdict is Verdict.FAIL else result.verdict.value
            alike = (one for one in result.problems if _is_same(self._wanted, one))
            if same := [one for one in alike if self._accepts(result, one)]:
                found, outcome = Smallest(scenario, result, same[0]), "the same finding"
        left_s = max(0, self._end_s - monotonic())
        self._tell(f"[{left_s:3.0f} s left] {purpose:<7} {size_of(scenario)}: {outcome}")
        return found

    def _remove_runs(self) -> None:
        for directory in self._directories:
            if directory != self.best.result.directory:
                shutil.rmtree(directory, ignore_errors=True)

    def _failure(self) -> SeedFailure:
        finding = self.best.finding
        at_s = (
            self.best.scenario.seconds
            if finding.at_s is None
            else _planned_s(self.best.result.evidence, finding.at_s)
        )
        if any(one.topic is Topic.STEP for one in self.best.result.problems):
            at_s = min(
                [at_s, *(x.step.at for x in self.best.result.evidence.played[-1:] if x.step.at)]
            )
        seed = self._failed.evidence.seed
        return SeedFailure(seed, finding.judge, finding.reason, round(at_s * 1e9))


def _planned_s(evidence: Evidence, at_s: float) -> float:
    """Return a time of the run as a time of its scenario. The steps begin late, and may be delayed further."""
    reached_s = max((x.step.at for x in evidence.played), default=0)
    later = [step.at for step in evidence.scenario.step if step.at > reached_s]
    for played in reversed(evidence.played):
        if (fault := evidence.faults.get(played.fault)) and not played.step.when:
            planned_s, began_s = played.step.at or played.at_s, evidence.at(fault.began_unix_ms)
            if began_s <= at_s:  # however long it took, the failure came before the next fault
                return min(
                    [planned_s + at_s - began_s, *(x - 0.001 for x in later if x > planned_s)]
                )
            later.append(planned_s)
    return at_s


def _first_failure(failed: RunResult) -> Finding:
    """A failed step comes last, because it cannot be shrunk."""
    failures = [one for one in failed.problems if one.verdict is Verdict.FAIL]
    return min(failures, key=lambda one: one.topic is Topic.STEP)


def _is_same(wanted: Finding, found: Finding) -> bool:
    """The same check must fail, with the kind of anomaly that came first."""
    if (found.verdict, found.judge, found.step) != (Verdict.FAIL, wanted.judge, wanted.step):
        return False
    return set(anomalies_of(wanted)[:1]) <= set(anomalies_of(found))


def anomalies_of(finding: Finding) -> list[str]:
    """Return the kinds of anomaly, under names that do not vary from run to run."""
    return [_SAME_ANOMALY.get(one.name, one.name) for one in finding.anomalies]
