"""The options that benches share. If an option is not given, the bench uses its own default."""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from cluster.common.files.output_kinds import BENCH_REPORT
from dashboard.cli.common.options import Decorator, Setting, all_of, json_option, option_of
from dashboard.cli.common.output_option import output_option
from node.config import OWNER
from wal.common.quantities import read_whole, unit_in_name


def flag(name: str, text: str) -> Decorator:
    """Return an option without a value."""
    return click.option(name, is_flag=True, help=text)


def count_option(*names: str, least: int = 1, most: int | None = None, text: str) -> Decorator:
    """Return an option for a whole number."""
    return click.option(*names, type=click.IntRange(least, most), metavar="N", help=text)


def rounds_option(default: str = "5; --quick: 3", most: int = 100) -> Decorator:
    """Return the option `--rounds`. `default` is only text for its help; the bench has the real default."""
    return count_option("--rounds", most=most, text=f"How often to repeat. [{default}]")


def choices_option(name: str, field: str, choices: Sequence[str], text: str) -> Decorator:
    """Return a repeatable option that takes one of `choices`. Its values go to the parameter `field`."""
    return click.option(name, field, multiple=True, type=click.Choice(choices), help=text)


def parts_option(*parts: str) -> Decorator:
    """Return the option `--only`, which selects some of these parts of a bench."""
    return choices_option(
        "--only", "parts", parts, "Run only this part; may be given more than once."
    )


def numbers_option(name: str, most: int, text: str) -> Decorator:
    """Return an option for comma-separated numbers from 1 to `most`. Its value is sorted, without duplicates."""

    def parse(_ctx: click.Context, _param: click.Parameter, value: str | None) -> tuple[int, ...]:
        if value is None:
            return ()
        numbers = {number_of(word) for word in value.split(",")}
        return tuple(sorted(numbers))

    def number_of(word: str) -> int:
        """Read one number. It may have a suffix that fits the unit in the option's name, as in `--value-bytes 1KiB`."""
        with contextlib.suppress(ValueError):
            if 1 <= (number := read_whole(word, unit_in_name(name))) <= most:
                return number
        raise click.BadParameter(f"{word!r} is not a number from 1 to {most}")

    return click.option(name, callback=parse, metavar="N,…", help=text)


def amount_option(
    name: str, least: float, most: float, text: str, *, metavar: str = "X"
) -> Decorator:
    """Return an option for a number that may have a fraction."""

    def check(_ctx: click.Context, _param: click.Parameter, value: float | None) -> float | None:
        if value is not None and not least <= value <= most:  # this also refuses nan
            raise click.BadParameter(f"{value:g} is not a number from {least:g} to {most:g}")
        return value

    return click.option(name, type=float, callback=check, metavar=metavar, help=text)


def seconds_option(default: str) -> Decorator:
    """Return the option `--seconds`. `default` is only text for its help; the bench has the real default."""
    return amount_option("--seconds", 0.1, 60, f"Length of each measurement. [{default}]")


def read_policies(
    _ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]
) -> tuple[str, ...]:
    """Check that each value is a WAL policy, as `up --wal` takes it, and return the values."""
    from wal.policy import policy_of_text

    for text in values:
        try:
            policy_of_text(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None
    return values


html_option: Final = output_option(
    "--html", BENCH_REPORT, "Also write a report with charts to this file."
)
data_option: Final = click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory for temporary files, on the disk to be measured. [the state directory]",
)
open_to_option: Final = option_of(
    Setting(
        "open_to",
        str,
        "`all` runs other products' servers where every user can reach them, and needs no network namespace.",
        OWNER,
        "USERS",
    )
)
report_options: Final = all_of(data_option, json_option)
html_report_options: Final = all_of(html_option, report_options)
