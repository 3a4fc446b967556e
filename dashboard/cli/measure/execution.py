"""Runs a bench for its command: from the options to the printed report and the exit code."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import BENCH_REPORT, CHART, OutputKind
from dashboard.cli.common.output import note, print_json
from node.config import OWNER

if TYPE_CHECKING:
    from cluster.bench.harness import Bench, Say
    from cluster.bench.page import Section
    from cluster.bench.report import BenchReport

_NO_FIELDS: Final = frozenset({"quick", "data", "as_json", "html", "svg", "open_to"})


def only_given(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that have a value, without those that this module handles itself."""
    return {
        name: value
        for name, value in options.items()
        # `is not False` keeps the number 0, which equals False.
        if name not in _NO_FIELDS and value is not False and value not in (None, (), "")
    }


def execute(
    make: Callable[..., Bench],
    sections: Callable[[BenchReport], Iterable[Section]],
    options: Mapping[str, Any],
    *,
    quick: Mapping[str, Any] | None = None,
    run: Callable[[Any, Say], BenchReport] | None = None,
) -> int:
    """Build a bench by calling `make` with the given options, run it, and print its report. Return the exit code.

    `sections` lays out the report. `quick` holds the defaults under `--quick`. `run` replaces the usual `run_bench`.
    If the command declares `--data`, the bench gets a scratch directory, even if the user gave no value.
    """
    from cluster.bench.harness import run_bench

    defaults = quick if quick and options["quick"] else {}
    fields = {**defaults, **only_given(options)}
    with contextlib.ExitStack() as stack:
        if "data" in options:
            fields["directory"] = stack.enter_context(scratch(options["data"]))
        run = run or partial(run_bench, open_to=options.get("open_to") or OWNER)
        report = run(make(**fields), note)
    if options.get("quick"):
        # Mark the report, so that readers such as `raftdeck claims` know that the run was shortened.
        report = replace(report, machine={**report.machine, "quick": True})
    return conclude(report, list(sections(report)), options)


def conclude(report: BenchReport, sections: Sequence[Section], options: Mapping[str, Any]) -> int:
    """Print a report, and write the files that the options name. Return the exit code.

    Each of the report's ratios is either a speed goal, which may be missed, or a check of correctness.
    """
    from cluster.bench.page import BAR, as_html, as_svg, as_text

    if options["as_json"]:
        print_json(report.document())
    else:
        text = as_text(sections, shutil.get_terminal_size((200, 0)).columns)
        if "NO_COLOR" not in os.environ:
            text = BAR.sub(click.style(r"\1", "green"), text)
        click.echo(text)
        click.echo("\n".join(["", *report.ratio_lines()]))
        note(report.machine_line())
        if any(ratio.holds is False and not ratio.is_check for ratio in report.ratios):
            note("Speed depends on the machine, so a missed goal is not an error.")
    if wrong := [ratio.name for ratio in report.ratios if ratio.is_wrong]:
        note(f"a result is wrong: see {', '.join(wrong)}")
    if path := options.get("html"):
        _write(path, BENCH_REPORT, as_html(report, sections))
    if path := options.get("svg"):
        _write(path, CHART, as_svg(sections))
    return int(report.exit_code)


def _write(path: Path, kind: OutputKind, text: str) -> None:
    """Write a report file, and print its path."""
    write_output(path, kind, text, tell=note)
    note(f"report: {path}")


@contextlib.contextmanager
def scratch(data: Path | None) -> Iterator[Path]:
    """Yield a temporary directory below `data`, or below the state directory, and remove it afterwards."""
    from cluster.common.files.paths import default_data_dir

    # The state directory is two levels above the data directory of any cluster, whatever its name.
    parent = (data or default_data_dir("x").parent.parent).absolute()
    try:
        parent.mkdir(parents=True, exist_ok=True)
        directory = Path(tempfile.mkdtemp(prefix="bench-", dir=parent))
    except OSError as error:
        raise CommandError(
            Exit.UNFIT, f"{parent}: {error.strerror}; give --data another directory"
        ) from None
    try:
        yield directory
    except KeyboardInterrupt:
        note("interrupted: there is no report")
        raise
    finally:
        shutil.rmtree(directory, ignore_errors=True)
