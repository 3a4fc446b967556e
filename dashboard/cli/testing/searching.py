"""`raftdeck test --search`: its option and its output.

A search runs many short random scenarios to find bugs. `given` has the values of the command's options, by name.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from cluster.common.exits import Exit, UsageError
from cluster.testing.chaos.plan.request import TestRequest
from dashboard.cli.common.output import file_errors, fitted, note, print_json
from wal.common.quantities import read_quantity

LIMIT_S_MIN: Final = 30
LIMIT_S_MAX: Final = 7 * 24 * 3_600
option: Final = click.option(
    "--search",
    metavar="TIME",
    help="Search for bugs for this long, such as 20m, with many short and different runs. Repeat the command to continue after Ctrl-C.",
)


def _limit_of(scenarios: Sequence[str], given: Mapping[str, Any], request: TestRequest) -> float:
    """Return the time limit of `--search` in seconds. Raises `UsageError` for a bad time or a conflicting option."""
    overrides = request.overrides
    conflicting = {
        "the scenario": scenarios,
        "--seconds": overrides.seconds,
        "--repeat": given["repeat"] > 1,
        "the --nemesis options": overrides.faults
        or overrides.interval_s
        or overrides.on
        or overrides.peer,
        "--simulated": request.is_simulated,
        "--cluster": request.cluster,
        "--on": request.on,
    }
    if names := [name for name, value in conflicting.items() if value]:
        raise UsageError(
            f"--search draws its own runs on new nodes of this machine; leave out {' and '.join(names)}"
        )
    try:
        seconds = float(read_quantity(given["search"], "s"))
    except ValueError as error:
        raise UsageError(f"--search: {error}") from None
    if not LIMIT_S_MIN <= seconds <= LIMIT_S_MAX:
        raise UsageError(f"--search: give a time from {LIMIT_S_MIN}s to 168h, as in --search 20m")
    return seconds


def search(
    wanted: Sequence[str], request: TestRequest, given: Mapping[str, Any], *, as_json: bool
) -> int:
    """Run or continue a search, and print its result. Return the exit code. Raises `CommandError`.

    `wanted` has the scenarios on the command line. It must be empty, because a search generates its own.
    """
    from cluster.testing.search import report
    from cluster.testing.search.session import SearchRequest, run_search

    search_request = SearchRequest(
        test=request,
        limit_s=_limit_of(wanted, given, request),
        out=given["out"],
        seed=given["first"],
        shrink_s=given["shrink_seconds"],
        jobs=given["jobs"],
        junit=given["junit"],
    )
    with file_errors(search_request.out):
        result = run_search(search_request, say=note, say_progress=lambda line: note(fitted(line)))
    if as_json:
        print_json(report.as_document(result.state, result.left_out))
    else:
        click.echo(fitted(report.as_text(result.state, result.left_out)))
    if not result.state.is_over:
        note("the search was interrupted; the same command continues it")
        return int(Exit.INTERRUPTED)
    return int(report.verdict_of(result.state).exit_code)
