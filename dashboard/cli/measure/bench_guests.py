"""`raftdeck bench guests`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from dashboard.cli.common.support import json_option, note, verb
from dashboard.cli.measure.bench import conclude_page, data_option, only_given, scratch
from node.config import GUESTS_MAX


@verb("guests", example="raftdeck bench guests --quick")
@click.option("--quick", is_flag=True, help="One round: half a minute.")
@click.option(
    "--nodes", "-n", type=click.IntRange(2, GUESTS_MAX), metavar="N", help="Number of nodes. [25]"
)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 600),
    metavar="S",
    help="Length of each measurement. [3]",
)
@click.option("--rounds", type=click.IntRange(1, 100), metavar="N", help="How often to repeat. [5]")
@data_option
@json_option
def guests_command(*, quick: bool, data: Path | None, as_json: bool, **options: Any) -> int:
    """Measure the nodes of `test --bin`: messages per second, and the time to the first answer.

    The nodes run a small Python program that echoes or gossips. It takes about two minutes.
    """
    from cluster.bench.guests.run import Settings, guests, sections

    with scratch(data) as directory:
        settings = Settings(directory, rounds=1) if quick else Settings(directory)
        report = guests(replace(settings, **only_given(options)), note)
    return conclude_page(report, sections(report), None, as_json=as_json)
