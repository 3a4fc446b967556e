"""Plays the scenarios of `raftdeck test` with each seed, perhaps several at once."""

import contextlib
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from cluster.common.exits import CommandError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import JUNIT
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.check.finding import Finding, Verdict
from dashboard.cli.common import progress
from dashboard.cli.common.output import fitted, note
from dashboard.cli.testing import grading

if TYPE_CHECKING:
    from cluster.testing.chaos.plan.plan import Plan


@dataclass(frozen=True, slots=True)
class Series:
    """How often the plans run, and where their results go."""

    seeds: range
    out: Path
    junit: Path | None
    log: Sequence[str]
    is_graded: bool
    """The simulator's seeds follow the stages."""
    jobs: int = 1


class _Run(NamedTuple):
    number: int
    plan: Plan
    seed: int


class _Played(NamedTuple):
    text: str
    document: dict[str, Any]
    may_be_overload: bool


def run_all(
    plans: Sequence[Plan],
    request: TestRequest,
    series: Series,
    left_out: dict[str, str],
    show: Callable[[str], None],
) -> list[dict[str, Any]]:
    """Run every plan with every seed. Return the documents of the runs, in that order. Raises OSError."""
    from cluster.testing.chaos.report.files import junit

    total = len(plans) * len(series.seeds) + series.is_graded
    runs: dict[int, dict[str, Any]] = {}

    def documents() -> list[dict[str, Any]]:
        return [runs[number] for number in sorted(runs)]

    def write_junit() -> None:
        """The file is never green before all runs have ended."""
        if series.junit:
            text = junit(documents(), missing=total - len(runs), left_out=left_out)
            write_output(series.junit, JUNIT, text)

    write_junit()
    with contextlib.closing(_results(plans, request, series, total)) as results:
        for number, played in results:
            show(fitted(played.text))
            runs[number] = played.document
            write_junit()
    progress.step("running")  # the simulator or the shrinker may follow
    if series.is_graded:
        note(f"[{total}/{total}] {grading.NAME}: {grading.SEEDS} seeds on virtual time")
        runs[total] = grading.simulate(request.bin, series.seeds[0], series.out, show)
        write_junit()
    return documents()


def _results(
    plans: Sequence[Plan], request: TestRequest, series: Series, total: int
) -> Generator[tuple[int, _Played]]:
    """Yield each run with its number when it has ended. A repeat waits until the others are yielded."""
    from cluster.testing.chaos.jobs import Jobs, LostWorkerError

    size = min(series.jobs, total)
    play = partial(_play, series, is_simulated=request.is_simulated, tells=total == 1)
    waiting = enumerate(((x, y) for x in series.seeds for y in plans), 1)
    repeats: list[tuple[_Run, str]] = []
    with Jobs[_Run, _Played](has_workers=size > 1) as jobs:
        while True:
            while not repeats and len(jobs.tags) < size and (first := next(waiting, None)):
                number, (seed, plan) = first
                name, title = plan.scenario.name, plan.scenario.title
                progress.step(f"running {name} ({number} of {total})", (number - 1) / total)
                if total == 1 or not request.is_simulated:
                    note(f"[{number}/{total}] {name}, seed {seed}: {title}")
                jobs.start(_Run(number, plan, seed), partial(play, plan, seed))
            if not jobs.tags:
                if not repeats:
                    return
                run, failed = repeats.pop(0)
                yield run.number, jobs.alone(run, partial(play, run.plan, run.seed, failed=failed))
                continue
            run, outcome = jobs.take()
            again = f"[{run.number}/{total}] again alone, because overload can cause"
            try:
                played = outcome()
            except CommandError as error:
                if size == 1 or request.is_simulated or isinstance(error, LostWorkerError):
                    raise
                note(f"{again} this: {str(error).splitlines()[0]}")
                repeats.append((run, ""))
                continue
            if played.may_be_overload and size > 1:
                verdict, report = played.document["verdict"], played.document["report"]
                note(f"{again} its verdict `{verdict}`; report: {report}")
                repeats.append((run, report if verdict == Verdict.FAIL else ""))
            else:
                yield run.number, played


def _play(
    series: Series, plan: Plan, seed: int, *, is_simulated: bool, tells: bool, failed: str = ""
) -> _Played:
    """`failed` is the report of the same run beside others. A rare bug would look the same, so it cannot pass."""
    from cluster.testing.chaos.evidence.record import new_directory, read_evidence
    from cluster.testing.chaos.report.files import conclude, conclude_after
    from cluster.testing.chaos.runner import run_plan
    from cluster.testing.search.failures import may_be_overload
    from cluster.testing.sim.scenario import simulate_scenario

    def tell(line: str) -> None:
        if tells or series.log:
            note(
                line if tells or series.jobs == 1 else f"{plan.scenario.name}, seed {seed}: {line}"
            )

    directory = new_directory(series.out, plan.scenario.name, seed)
    try:
        if is_simulated:
            result = simulate_scenario(plan.scenario, seed, directory, tell)
        else:
            result = run_plan(plan, seed, directory, tell, log=series.log)
    except (KeyboardInterrupt, CommandError) as error:
        note(f"ended early; what was recorded is in {directory}")
        if plan.cluster is not None:
            with contextlib.suppress(CommandError):  # its faults end by themselves too
                plan.cluster.act("heal", "all")
        with contextlib.suppress(CommandError):  # it may have ended before it began
            conclude_after(error, directory)
        raise
    if failed and result.verdict is not Verdict.FAIL:
        reason = f"it failed beside other runs, but not alone; report: {failed}"
        (evidence := read_evidence(directory)).found.append(
            Finding("jobs", Verdict.UNKNOWN, reason)
        )
        evidence.save(directory)
        result = conclude(directory)
    return _Played(str(result), result.document(), not is_simulated and may_be_overload(result))
