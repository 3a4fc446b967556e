"""The options and results that `raftdeck run` and `raftdeck crash-test` share."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import JUNIT
from cluster.testing.check.finding import Verdict
from dashboard.cli.common.output import fitted, print_json
from dashboard.cli.common.output_option import output_option

if TYPE_CHECKING:
    from cluster.testing.chaos.report.result import RunResult

seed_option: Final = click.option(
    "--seed",
    "first",
    type=click.IntRange(0, 1 << 62),
    metavar="N",
    help="Seed for every random choice. [random]",
)
out_option: Final = click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="raftdeck-runs",
    metavar="DIR",
    help="Where each run gets its directory. [raftdeck-runs]",
)
junit_option: Final = output_option("--junit", JUNIT, "Also write the verdicts as JUnit XML.")


def run_seeds(
    run: Callable[[int], RunResult], given: dict[str, Any], tell: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Run with every seed, and return the documents of the runs. Raises `CommandError`."""
    from cluster.testing.chaos.report.files import junit

    runs: list[dict[str, Any]] = []
    count = given.get("repeat", 1)

    def write_junit() -> None:
        """The file is never green before all runs have ended. `mvn clean` may remove its directory."""
        if path := given["junit"]:
            write_output(path, JUNIT, junit(runs, missing=count - len(runs)))

    write_junit()
    first = random.SystemRandom().randrange(1_000_000) if given["first"] is None else given["first"]
    for seed in range(first, first + count):
        result = run(seed)
        tell(str(result) if result.evidence.crash else fitted(str(result)))
        runs.append(result.document())
        write_junit()
    return runs


def conclude(
    runs: list[dict[str, Any]], given: dict[str, Any], tell: Callable[[str], None], *, as_json: bool
) -> int:
    """Print the last line or the JSON document, and return the exit code of the worst verdict."""
    verdicts = [one["verdict"] for one in runs]
    verdict = next(one for one in (Verdict.FAIL, Verdict.UNKNOWN, Verdict.PASS) if one in verdicts)
    if len(runs) > 1:
        counts = ", ".join(f"{verdicts.count(one)} {one}" for one in Verdict)
        tell(f"{counts}; reports: {given['out']}")
    elif verdict is Verdict.PASS:
        tell(f"        report: {runs[0]['report']}")
    if as_json:
        print_json({"schema": runs[0]["schema"], "verdict": verdict.value, "runs": runs})
    return int(verdict.exit_code)
