"""`raftdeck test --shrink`: its options and its output.

Shrinking searches for the smallest scenario that still fails in the same way (`result.best`), and packs it into a
folder for a bug report. `given` has the values of the command's options, by name.
"""

import shlex
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import UsageError
from cluster.common.scenario_terms import SECONDS_MAX
from dashboard.cli.common.options import all_of

if TYPE_CHECKING:
    from cluster.testing.shrink.session import ShrinkResult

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
    """Return the time limit for shrinking in seconds; 0 without `--shrink`. Raises `UsageError`."""
    if not given["shrink"]:
        if given["shrink_seconds"]:
            raise UsageError("--shrink-seconds needs --shrink")
        return 0
    if given["running"] or given["on"]:  # "running" is the value of --cluster
        raise UsageError("--shrink starts new nodes on this machine: leave out --cluster and --on")
    return float(given["shrink_seconds"] or LIMIT_S)


def as_text(result: ShrinkResult) -> str:
    """Describe the smallest failing scenario, and say where its files are."""
    from cluster.testing.shrink.search import size_of, step_lines

    best = result.best
    if best.scenario == result.original:
        change = "nothing was removed from"
    else:
        change = f"from {size_of(result.original)} to"
    lines = [f"shrink  {change} {size_of(best.scenario)}; {best.frequency}"]
    lines += step_lines(best.scenario)
    if not best.is_complete:
        script = shlex.quote(str(result.report.with_name("repro.sh")))
        lines.append(f"the search ended early; to go on, run: sh {script} --shrink")
    lines += [f"report: {result.report}", f"folder: {result.folder}"]
    lines += [f"it needs {requirement}" for requirement in result.packed.needs]
    if unchecked := result.packed.unchecked:
        lines.append(f"before you share it, look for secrets in {', '.join(unchecked)}")
    return "\n        ".join(lines)  # aligned with the text after "shrink  "


def as_document(result: ShrinkResult) -> dict[str, object]:
    """Return the field `shrunk` of the JSON output."""
    best = result.best
    return {
        "folder": str(result.folder),
        "report": str(result.report),
        "check": best.finding.judge,  # the name of the check that failed
        "faults": len(best.scenario.faults),
        "complete": best.is_complete,
        "repeats": len(best.repeats),
        "failures": sum(best.repeats),  # `repeats` has True for each repeated run that failed
        "interrupted": best.is_interrupted,
    }
