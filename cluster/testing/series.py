"""Runs the scenarios of `raftdeck test` with each seed, perhaps several at once.

Parallel runs can overload the machine, which looks like a slow cluster. So a result that overload can explain does not
count: the run is repeated alone. If a failure does not come back then, the verdict is `unknown`, because a rare bug
would behave in the same way.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from cluster.common.exits import CommandError
from cluster.testing import own_raft
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.summary import RunDocument, Summary, summarise

if TYPE_CHECKING:
    from cluster.testing.chaos.plan.plan import Plan
    from cluster.testing.chaos.report.result import RunResult


@dataclass(frozen=True, slots=True)
class Series:
    """How often the plans run, and where their results go."""

    seeds: range
    out: Path
    junit: Path | None
    log: Sequence[str]
    """What to show of the nodes while they run, such as "stderr"."""
    ends_with_simulator: bool
    """The simulator stage of `own-raft` follows the plans."""
    jobs: int = 1


@dataclass(frozen=True, slots=True)
class SeriesOutput:
    """Where a series reports while it runs."""

    say: Callable[[str], None]
    """Gets notes for a person. Worker processes call it too, so it must be picklable."""
    show_verdict: Callable[[str], None]
    show_story: Callable[[str], None]
    """Gets the result of the simulator stage, whose lines must not be wrapped."""
    progress: Callable[[str, float | None], None]
    """Gets the current step, and the fraction of the runs that came before it."""


class _Run(NamedTuple):
    number: int
    plan: Plan
    seed: int
    failed_report: str = ""
    """In a repeat: the report of the first attempt, if that failed beside other runs."""


class _Outcome(NamedTuple):
    """The parts of a `RunResult` that a worker sends back."""

    text: str
    document: RunDocument
    may_be_overload: bool


def run_series(
    plans: Sequence[Plan],
    request: TestRequest,
    series: Series,
    left_out: Mapping[str, str],
    output: SeriesOutput,
) -> Summary:
    """Run every plan with every seed. Raises `CommandError` or OSError."""
    total = len(plans) * len(series.seeds)
    if series.ends_with_simulator:
        total += 1

    def finished() -> Generator[tuple[int, RunDocument]]:
        queue = _RunQueue(plans, series, total, output, is_simulated=request.is_simulated)
        with contextlib.closing(queue.outcomes()) as outcomes:
            for run, outcome in outcomes:
                output.show_verdict(outcome.text)
                yield run.number, outcome.document
        output.progress("running", None)  # the simulator or the shrinker may follow
        if series.ends_with_simulator:
            stage = f"{own_raft.SIMULATOR_STAGE}: {own_raft.SEEDS} seeds on virtual time"
            output.say(f"[{total}/{total}] {stage}")
            document = own_raft.run_simulator_stage(
                request.bin, series.seeds[0], series.out, show=output.show_story, say=output.say
            )
            yield total, document

    # Closing the generator stops the workers at once, also after an error or Ctrl-C.
    with contextlib.closing(finished()) as runs:
        return summarise(runs, total, series.junit, output.say, left_out)


class _RunQueue:
    """Hands runs to workers, and repeats those that overload may have disturbed."""

    def __init__(
        self,
        plans: Sequence[Plan],
        series: Series,
        total: int,
        output: SeriesOutput,
        *,
        is_simulated: bool,
    ) -> None:
        self._total = total
        self._output = output
        self._is_simulated = is_simulated
        self._workers = min(series.jobs, total)
        self._waiting = _numbered_runs(plans, series.seeds)
        self._repeats: deque[_Run] = deque()
        self._play = partial(
            _play, series=series, say=output.say, is_simulated=is_simulated, is_only_run=total == 1
        )

    def outcomes(self) -> Generator[tuple[_Run, _Outcome]]:
        """Yield each run when it has ended. While a repeat waits for an idle machine, no new run starts."""
        from cluster.testing.chaos.jobs import Jobs

        with Jobs[_Run, _Outcome](has_workers=self._workers > 1) as jobs:
            while True:
                while not self._repeats and len(jobs.tags) < self._workers:
                    run = next(self._waiting, None)
                    if run is None:
                        break
                    self._announce(run)
                    jobs.start(run, partial(self._play, run))
                if jobs.tags:
                    run, get_outcome = jobs.take()
                    if outcome := self._accept_or_repeat(run, get_outcome):
                        yield run, outcome
                elif self._repeats:
                    run = self._repeats.popleft()
                    yield run, jobs.alone(run, partial(self._play, run))
                else:
                    return

    def _announce(self, run: _Run) -> None:
        """Report that a run starts. Simulated runs are too short and too many for a line each."""
        scenario = run.plan.scenario
        step = f"running {scenario.name} ({run.number} of {self._total})"
        self._output.progress(step, (run.number - 1) / self._total)
        if self._total == 1 or not self._is_simulated:
            position = f"[{run.number}/{self._total}]"
            self._output.say(f"{position} {scenario.name}, seed {run.seed}: {scenario.title}")

    def _accept_or_repeat(self, run: _Run, get_outcome: Callable[[], _Outcome]) -> _Outcome | None:
        """Return the outcome of a run. If overload can explain it, queue a repeat and return None."""
        from cluster.testing.chaos.jobs import LostWorkerError

        can_overload = self._workers > 1 and not self._is_simulated
        try:
            outcome = get_outcome()
        except CommandError as error:
            if not can_overload or isinstance(error, LostWorkerError):
                raise
            self._repeat(run, f"this: {str(error).splitlines()[0]}")
            return None
        if not (can_overload and outcome.may_be_overload):
            return outcome
        verdict = outcome.document["verdict"]
        report = outcome.document["report"]
        if verdict == Verdict.FAIL:
            run = run._replace(failed_report=report)
        self._repeat(run, f"its verdict `{verdict}`; report: {report}")
        return None

    def _repeat(self, run: _Run, symptom: str) -> None:
        position = f"[{run.number}/{self._total}]"
        self._output.say(f"{position} again alone, because overload can cause {symptom}")
        self._repeats.append(run)


def _numbered_runs(plans: Sequence[Plan], seeds: range) -> Iterator[_Run]:
    """Yield all plans with the first seed, then all with the second, and so on."""
    number = 0
    for seed in seeds:
        for plan in plans:
            number += 1
            yield _Run(number, plan, seed)


def _play(
    run: _Run, *, series: Series, say: Callable[[str], None], is_simulated: bool, is_only_run: bool
) -> _Outcome:
    """Run one scenario in a new directory. With `--jobs`, a worker process calls this."""
    from cluster.testing.chaos.evidence.record import new_directory
    from cluster.testing.chaos.runner import run_plan
    from cluster.testing.search.failures import may_be_overload
    from cluster.testing.sim.scenario import simulate_scenario

    scenario = run.plan.scenario

    def say_event(line: str) -> None:
        if is_only_run or (series.log and series.jobs == 1):
            say(line)
        elif series.log:
            say(f"{scenario.name}, seed {run.seed}: {line}")

    directory = new_directory(series.out, scenario.name, run.seed)
    try:
        if is_simulated:
            result = simulate_scenario(scenario, run.seed, directory, say_event)
        else:
            result = run_plan(run.plan, run.seed, directory, say_event, log=series.log)
    except (KeyboardInterrupt, CommandError) as error:
        say(f"ended early; what was recorded is in {directory}")
        _clean_up_after(error, run.plan, directory)
        raise
    if run.failed_report and result.verdict is not Verdict.FAIL:
        result = _mark_as_unknown(directory, run.failed_report)
    return _Outcome(str(result), result.document(), not is_simulated and may_be_overload(result))


def _clean_up_after(error: KeyboardInterrupt | CommandError, plan: Plan, directory: Path) -> None:
    """Heal the user's own cluster after a run that ended early, and report what was recorded."""
    from cluster.testing.chaos.report.files import conclude_after

    if plan.cluster is not None:
        with contextlib.suppress(CommandError):  # its faults end by themselves too
            plan.cluster.act("heal", "all")
    with contextlib.suppress(CommandError):  # the run may have recorded nothing yet
        conclude_after(error, directory)


def _mark_as_unknown(directory: Path, failed_report: str) -> RunResult:
    """Judge a repeat again, with the finding that its first attempt failed."""
    from cluster.testing.chaos.evidence.record import read_evidence
    from cluster.testing.chaos.report.files import conclude

    reason = f"it failed beside other runs, but not alone; report: {failed_report}"
    evidence = read_evidence(directory)
    evidence.found.append(Finding("jobs", Verdict.UNKNOWN, reason))
    evidence.save(directory)
    return conclude(directory)
