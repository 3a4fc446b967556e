"""One invocation of `raftdeck test --shrink`: finds the failed run, shrinks it, and writes the folder."""

import os
import shlex
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from cluster.common.exits import UsageError
from cluster.common.text.plain import read_toml
from cluster.testing.chaos import runner
from cluster.testing.chaos.evidence.record import EVIDENCE, REPORT, SIMULATED, new_directory
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.chaos.report.result import RunResult, judge_directory
from cluster.testing.chaos.scenario.files import FILE_BYTES_MAX, as_toml
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Verdict
from cluster.testing.shrink.folder import write_folder
from cluster.testing.shrink.packing import Packer
from cluster.testing.shrink.search import Shrinker, Smallest
from cluster.testing.sim.scenario import simulate_scenario
from cluster.testing.summary import RunDocument


@dataclass(frozen=True, slots=True)
class ShrinkResult:
    """The smallest failing scenario that was found, and the folder for a bug report."""

    original: Scenario
    best: Smallest
    folder: Path
    packed: Packer

    @property
    def report(self) -> Path:
        """The report of the smallest failing run."""
        return self.best.result.directory / REPORT


def stored_run(
    arguments: Sequence[str], request: TestRequest, junit: Path | None
) -> RunDocument | None:
    """Return the failed run that the first argument names, if it names one. Raises `UsageError`.

    The argument is the run's directory, or its unchanged `scenario.toml`, as in its `repro.sh`. If that file cannot
    stand for the run, it is an ordinary scenario. Programs always come from the command line.
    """
    if not arguments:
        return None
    path = Path(arguments[0])
    is_scenario_file = path.name == "scenario.toml" and os.path.isfile(path)
    directory = path.parent if is_scenario_file else path
    if not os.path.isfile(directory / EVIDENCE):
        return None
    result = judge_directory(directory, Budget())
    has_other_options = bool(arguments[1:] or junit) or request.overrides != Overrides()
    problem = _why_not_shrinkable(result, directory, request, has_other_options=has_other_options)
    if is_scenario_file and (problem or _is_edited(path, result.evidence.scenario)):
        return None
    if problem:
        raise UsageError(f"{directory}: {problem}")
    return result.document()


def _why_not_shrinkable(
    result: RunResult, directory: Path, request: TestRequest, *, has_other_options: bool
) -> str:
    """Return why this request cannot shrink a stored run; empty if it can."""
    evidence = result.evidence
    if evidence.crash or evidence.client:
        return "only a run of `raftdeck test` can be shrunk"
    if result.verdict is not Verdict.FAIL:
        return f"its verdict is {result.verdict}, so there is nothing to shrink"
    if has_other_options:
        return "a stored run is shrunk alone; leave out scenarios, their options and --junit"
    has_same_nodes = (
        bool(evidence.command) == bool(request.bin)
        and bool(evidence.scenario.cluster.server) == bool(request.program)
        and (evidence.system == SIMULATED) == request.is_simulated
    )
    if not has_same_nodes:
        script = shlex.quote(str(directory / "repro.sh"))
        return f"it needs the same nodes as before; run: sh {script} --shrink"
    return ""


def _is_edited(path: Path, scenario: Scenario) -> bool:
    """Tell whether a file differs from the scenario that ran.

    Both are compared with their defaults filled in, because each release writes other keys.
    """
    in_file = read_toml(path, limit=FILE_BYTES_MAX)
    as_run = tomllib.loads(as_toml(scenario))
    try:
        return read_scenario(in_file) != read_scenario(as_run)
    except msgspec.ValidationError, UsageError:
        return in_file != as_run


def shrink_first_failure(
    runs: Sequence[RunDocument],
    request: TestRequest,
    out: Path,
    seconds: float,
    say: Callable[[str], None],
) -> ShrinkResult | None:
    """Shrink the first failed run; None if no scenario failed. Raises `CommandError` or OSError."""
    failed = _first_failure(runs)
    if failed is None:
        return None
    seed = failed.evidence.seed

    def run(scenario: Scenario, directory: Path) -> RunResult:
        if request.is_simulated:
            return simulate_scenario(scenario, seed, directory, lambda _: None)
        return runner.run_plan(plan_test(replace(request, scenario=scenario)), seed, directory)

    shrinker = Shrinker(failed, run, out, say)
    original = shrinker.best.scenario
    plan = plan_test(replace(request, scenario=original))
    best = shrinker.shrink(seconds)
    folder = new_directory(out, f"{original.name}-shrunk", seed)
    return ShrinkResult(original, best, folder, write_folder(folder, best, plan))


def _first_failure(runs: Sequence[RunDocument]) -> RunResult | None:
    """Judge the first failed scenario again, and return it if it still fails."""
    for run in runs:
        directory = Path(run["report"]).parent
        # The simulator stage of `own-raft` leaves no evidence.
        if run["verdict"] == Verdict.FAIL and (directory / EVIDENCE).is_file():
            result = judge_directory(directory, Budget())
            return result if result.verdict is Verdict.FAIL else None
    return None
