"""The options and the summary that `raftdeck test`, `run` and `crash-test` share."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

import click

from cluster.common.files.output_kinds import JUNIT
from cluster.testing.check.finding import Verdict
from cluster.testing.summary import Summary
from dashboard.cli.common.output_option import output_option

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


def print_summary(summary: Summary, out: Path, show: Callable[[str], None]) -> None:
    """Print the last line: how many runs got each verdict, or the path of the report if the only run passed.

    A single run that did not pass needs no such line, because the path was printed with its verdict.
    """
    if len(summary.runs) > 1 or summary.left_out:
        counts = ", ".join(f"{summary.count(verdict)} {verdict}" for verdict in Verdict)
        if summary.left_out:
            counts += f"; left out: {', '.join(summary.left_out)}"
        show(f"{counts}; reports: {out}")
    elif summary.verdict is Verdict.PASS:
        show(f"        report: {summary.runs[0]['report']}")
