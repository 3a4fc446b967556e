"""The write-ahead log in fifteen steps: the BookKeeper workshop, live on this disk.

    scripts/workshop              one key per step: any key continues, b goes back, r repeats, q quits
    scripts/workshop --auto       all steps without waiting for keys
    scripts/workshop --step 6     start with a step; --list shows them

All numbers are measured now, on the disk of --data. Exit codes: 0, 1 if acknowledged data was lost,
130 if interrupted.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import sys
import tempfile
import termios
import tty
from pathlib import Path
from typing import Final

import click

from scripts._workshop_stage import BATCH, LostError, Stage
from scripts._workshop_steps import STEPS, present

WIDTH_MAX: Final = 96


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
               epilog="\b\nExample:\n  scripts/workshop --step 6")  # fmt: skip
@click.option("--auto", is_flag=True, help="Run every step without waiting for keys.")
@click.option(
    "--step",
    "first",
    type=click.IntRange(1, len(STEPS)),
    default=1,
    help="Start with this step. [1]",
)
@click.option("--only", is_flag=True, help="Run only this step.")
@click.option("--records", type=click.IntRange(BATCH, 100_000), default=300, metavar="N",
              help="Records per measurement. [300; step 12: 1,000]")  # fmt: skip
@click.option("--data", type=click.Path(file_okay=False, path_type=Path), metavar="DIR",
              help="Directory on the disk to measure. [the current directory]")  # fmt: skip
@click.option("--list", "listing", is_flag=True, help="List the steps.")
def main(
    first: int, records: int, data: Path | None, *, auto: bool, only: bool, listing: bool
) -> None:
    """Show what makes a write-ahead log fast, and measure each step on this disk.

    Any key continues, b goes back, r repeats a step, q quits.
    """
    if listing:
        for number, step in enumerate(STEPS, 1):
            click.echo(f"{number:>2}  {step.title}")
        return
    terminal = sys.stdin.isatty() and sys.stdout.isatty() and not auto
    place = (data or Path.cwd()).absolute()
    try:
        place.mkdir(parents=True, exist_ok=True)
        directory = Path(tempfile.mkdtemp(prefix="workshop-", dir=place))
    except OSError as error:
        raise click.UsageError(
            f"{place}: {error.strerror}; choose another directory with --data"
        ) from None
    try:
        _walk(
            directory, records, range(first - 1, first if only else len(STEPS)), terminal=terminal
        )
    except LostError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(1)
    except KeyboardInterrupt:
        with contextlib.suppress(OSError):  # the terminal may be gone
            click.echo(err=True)
        sys.exit(130)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _walk(directory: Path, records: int, numbers: range, *, terminal: bool) -> None:
    at = numbers.start
    stage = Stage(directory, records, WIDTH_MAX)
    while at in numbers:
        columns = shutil.get_terminal_size((WIDTH_MAX, 24)).columns
        stage.width = min(WIDTH_MAX, max(40, columns - 1))
        if terminal:
            print("\x1b[2J\x1b[H", end="")
        title = f"{at + 1}/{len(STEPS)}  {STEPS[at].title}"
        print(title)
        print("─" * min(len(title), stage.width))
        present(STEPS[at], stage)
        if not terminal:
            at += 1
            continue
        print("any key: next · b: back · r: repeat · q: quit", end="", flush=True)
        key = _key()
        print()
        if key == "q":
            return
        at += {"b": -1 if at > numbers.start else 0, "r": 0}.get(key, 1)


def _key() -> str:
    """Wait for a key. Ctrl-C and the end of the input quit the workshop."""
    descriptor = sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)
    try:
        tty.setcbreak(descriptor)
        pressed = sys.stdin.read(1)
    finally:
        with contextlib.suppress(termios.error):  # the terminal may be gone
            termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
    return pressed or "q"


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that `main` deletes its files
    with contextlib.suppress(BrokenPipeError):
        main()
