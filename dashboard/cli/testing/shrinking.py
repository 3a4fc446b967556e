"""`raftdeck test --shrink`: its options, the run that it begins with, and its output."""

import os
import shlex
import tomllib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from cluster.common.exits import UsageError
from cluster.common.text.plain import read_toml
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.chaos.scenario.files import FILE_BYTES_MAX, as_toml
from cluster.testing.chaos.scenario.kinds import SECONDS_MAX
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.check.finding import Verdict
from dashboard.cli.common.options import all_of
from dashboard.cli.common.output import note

if TYPE_CHECKING:
    from cluster.testing.chaos.report.result import RunResult

LIMIT_S: Final = 600
options: Final = all_of(
    click.option(
        "--shrink",
        is_flag=True,
        help="After a failure, remove steps, time and clients by running again, and write a folder for a bug report.",
    ),
    click.option(
        "--shrink-seconds",
        type=click.FloatRange(1, SECONDS_MAX),
        metavar="S",
        help=f"With --shrink: begin no run after this time, and keep the best so far. With --search: for each failure, by default a tenth of the search. [{LIMIT_S}]",
    ),
)


def limit_of(given: Mapping[str, Any]) -> float:
    """Return the seconds for shrinking; 0 without `--shrink`. Raises `UsageError`."""
    if not given["shrink"]:
        if given["shrink_seconds"]:
            raise UsageError("--shrink-seconds needs --shrink")
        return 0
    if given["running"] or given["on"]:
        raise UsageError("--shrink starts new nodes on this machine: leave out --cluster and --on")
    return float(given["shrink_seconds"] or LIMIT_S)


def stored_run(
    wanted: Sequence[str], request: TestRequest, junit: Path | None
) -> dict[str, Any] | None:
    """Return the document of the failed run that the command names, if it names one. Raises `UsageError`.

    A run's `repro.sh` names it by its unchanged scenario. Programs always come from the command line.
    """
    from cluster.testing.chaos.evidence.record import EVIDENCE, SIMULATED

    path = Path(wanted[0] if wanted else os.devnull)
    is_file = path.name == "scenario.toml" and os.path.isfile(path)
    directory = path.parent if is_file else path
    if not os.path.isfile(directory / EVIDENCE):
        return None
    result = _judged(directory)
    evidence, problem = result.evidence, ""
    nodes = (
        bool(evidence.command),
        bool(evidence.scenario.cluster.server),
        evidence.system == SIMULATED,
    )
    if evidence.crash or evidence.client:
        problem = "only a run of `raftdeck test` can be shrunk"
    elif result.verdict is not Verdict.FAIL:
        problem = f"its verdict is {result.verdict}, so there is nothing to shrink"
    elif wanted[1:] or junit or request.overrides != Overrides():
        problem = "a stored run is shrunk alone; leave out scenarios, their options and --junit"
    elif nodes != (bool(request.bin), bool(request.program), request.is_simulated):
        script = shlex.quote(str(directory / "repro.sh"))
        problem = f"it needs the same nodes as before; run: sh {script} --shrink"
    if is_file and (problem or _is_edited(path, evidence.scenario)):
        return None
    if problem:
        raise UsageError(f"{directory}: {problem}")
    return result.document()


def _is_edited(path: Path, scenario: Scenario) -> bool:
    """Compare with the defaults filled in, because each release writes other keys."""
    found, written = read_toml(path, limit=FILE_BYTES_MAX), tomllib.loads(as_toml(scenario))
    try:
        return read_scenario(found) != read_scenario(written)
    except msgspec.ValidationError, UsageError:
        return found != written


def shrink_first(
    runs: Sequence[Mapping[str, Any]],
    request: TestRequest,
    out: Path,
    seconds: float,
    show: Callable[[str], None],
) -> dict[str, Any]:
    """Shrink the first failed run, and return the fields for the JSON. Raises `CommandError` or OSError."""
    from cluster.testing.chaos.evidence.record import EVIDENCE, REPORT, new_directory
    from cluster.testing.chaos.plan.planning import plan_test
    from cluster.testing.chaos.runner import run_plan
    from cluster.testing.shrink.folder import write_folder
    from cluster.testing.shrink.search import Shrinker, size_of, step_lines
    from cluster.testing.sim.scenario import simulate_scenario

    places = (Path(run["report"]).parent for run in runs if run["verdict"] == Verdict.FAIL)
    failed = next((_judged(one) for one in places if (one / EVIDENCE).is_file()), None)
    if failed is None or failed.verdict is not Verdict.FAIL:
        note("no scenario failed, so there is nothing to shrink")
        return {}
    seed = failed.evidence.seed

    def run(scenario: Scenario, directory: Path) -> RunResult:
        if request.is_simulated:
            return simulate_scenario(scenario, seed, directory, lambda _: None)
        return run_plan(plan_test(replace(request, scenario=scenario)), seed, directory)

    shrinker = Shrinker(failed, run, out, note)
    start = shrinker.best.scenario
    plan = plan_test(replace(request, scenario=start))
    best = shrinker.shrink(seconds)
    folder = new_directory(out, f"{start.name}-shrunk", seed)
    packed, report = write_folder(folder, best, plan), best.result.directory / REPORT
    change = "nothing was removed from" if best.scenario == start else f"from {size_of(start)} to"
    lines = [f"shrink  {change} {size_of(best.scenario)}; {best.frequency}"]
    lines += step_lines(best.scenario)
    if not best.is_complete:
        script = shlex.quote(str(report.with_name("repro.sh")))
        lines.append(f"the search ended early; to go on, run: sh {script} --shrink")
    lines += [
        f"report: {report}",
        f"folder: {folder}",
        *(f"it needs {one}" for one in packed.needs),
    ]
    if packed.unchecked:
        lines.append(f"before you share it, look for secrets in {', '.join(packed.unchecked)}")
    show("\n        ".join(lines))
    shrunk = {
        "folder": str(folder),
        "report": str(report),
        "check": best.finding.judge,
        "faults": len(best.scenario.faults),
        "complete": best.is_complete,
        "repeats": len(best.repeats),
        "failures": sum(best.repeats),
        "interrupted": best.is_interrupted,
    }
    return {"shrunk": shrunk}


def _judged(directory: Path) -> RunResult:
    from cluster.testing.chaos.report.result import judge_directory
    from cluster.testing.check.budget import Budget

    return judge_directory(directory, Budget())
