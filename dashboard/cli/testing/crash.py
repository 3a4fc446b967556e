"""`raftdeck crash-test`: disk faults at every operation of one program."""

import contextlib
import os
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.scenario_terms import SECONDS_MAX
from cluster.testing.crash.plan import TIME_LIMIT_S, Plan, faults_of, patterns_of
from cluster.testing.summary import run_seeds, seeds_from
from dashboard.cli.common import progress
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.testing import results

if TYPE_CHECKING:
    from cluster.testing.chaos.report.result import RunResult
    from cluster.testing.crash.context import Progress

_BAR_CELLS: Final = 20
_LOG_EVERY_S: Final = 15.0


@verb(
    "crash-test",
    example="raftdeck crash-test --setup 'seq 1000 > f' -- gzip f\n"
    "raftdeck crash-test --setup 'seq 9 > f' --fault full --fault error -- sed -i s/1/2/ f\n"
    "raftdeck crash-test --setup 'echo old > f' --check ./verify.sh -- python save.py",
)
@click.argument("command", nargs=-1, type=click.Path(readable=False), metavar="-- PROGRAM ...")
@click.option(
    "--setup",
    metavar="LINE",
    help="Shell command that fills the directory first. Its files count as synced.",
)
@click.option(
    "--fault",
    "faults",
    multiple=True,
    default=["powercut"],
    metavar="powercut|full|error",
    help="Cut the power before each disk operation, fill the disk from each one on, or fail each one once. Can be repeated. [powercut]",
)
@click.option(
    "--check",
    metavar="LINE",
    help="Shell command that checks the directory after each fault. Its stdin is what the program had printed; after an error, $RAFTDECK_EXIT_CODE is how it ended. Exit code 0 means that the files are correct, and 10 that the program does not start. Any other code means lost data. [each file of the setup has either its complete old or its complete new content]",
)
@click.option(
    "--disposable",
    multiple=True,
    metavar="GLOB",
    help="Files or directories that may be lost, such as caches and logs. Can be repeated.",
)
@click.option(
    "--model",
    type=click.Choice(["strict", "ext4"]),
    default="strict",
    help="What a power cut may lose: all unsynced data, or only what ext4 can lose. [strict]",
)
@click.option(
    "--time-limit",
    "limit_s",
    type=click.FloatRange(1, SECONDS_MAX),
    default=TIME_LIMIT_S,
    metavar="S",
    help=f"The verdict is unknown if all faults take longer. A run of the program gets half of this time. [{TIME_LIMIT_S:g}]",
)
@results.seed_option
@results.out_option
@results.junit_option
@json_option
def crash_test(command: tuple[str, ...], *, as_json: bool, **given: Any) -> int:
    """Try a power cut, a full disk or an I/O error at each disk operation of a program, and check its files.

    The setup, the program and the check run in a scratch directory. raftdeck finds programs and scripts in your
    working directory; for other files, use $RAFTDECK_CWD. It needs Linux, but no root. See
    docs/how-to/crash-test.md.

    Exit codes: 0 pass, 1 fail, 2 a wrong option, a check that fails without a fault, or no check for a program whose
    results vary, 3 unknown (the program failed, a file was not tested, or the check is not reliable).
    """
    from cluster.testing.crash.run import run_crash_test

    plan = Plan(
        command=command,
        check=given["check"],
        setup=given["setup"],
        model=given["model"],
        faults=faults_of(given["faults"]),
        limit_s=given["limit_s"],
        disposable=patterns_of(given["disposable"]),
        # Pass piped or redirected input (descriptor 0) to the program. Otherwise its input is empty.
        stdin=None if sys.__stdin__ is None or os.isatty(0) else 0,
    )

    def run(seed: int) -> RunResult:
        with _progress_bar() as show:
            return run_crash_test(plan, seed, given["out"], show)

    show_line = note if as_json else click.echo  # with --json, stdout is only for the document
    summary = run_seeds(run, seeds_from(given["first"]), given["junit"], show=show_line, say=note)
    results.print_summary(summary, given["out"], show_line)
    if as_json:
        print_json(summary.document())
    return int(summary.verdict.exit_code)


crash_test.allow_interspersed_args = False  # the options after the program's name are its own


@contextlib.contextmanager
def _progress_bar() -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows the progress of a crash test.

    On a terminal, it updates the progress line. Elsewhere, as in a CI log, it prints a bar every `_LOG_EVERY_S`
    seconds. After Ctrl-C, a note names the last step.
    """
    next_line_s = time.monotonic() + _LOG_EVERY_S
    last_step = "the program had not started"

    def show(current: Progress) -> None:
        nonlocal next_line_s, last_step
        last_step = current.text
        progress.step(last_step, current.share)
        if not progress.is_shown() and time.monotonic() >= next_line_s:
            next_line_s = time.monotonic() + _LOG_EVERY_S
            bar = ("#" * int(_BAR_CELLS * min(1, current.share))).ljust(_BAR_CELLS, "-")
            note(f"[{bar}] {last_step}")

    try:
        yield show
    except KeyboardInterrupt:
        with contextlib.suppress(OSError):  # the terminal has hung up
            note(f"The test was stopped without a verdict ({last_step}).")
        raise
