"""`raftdeck bench kafka`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from dashboard.cli.common.support import json_option, note, verb
from dashboard.cli.measure.bench import conclude_page, data_option, only_given, scratch


@verb("kafka", example="raftdeck bench kafka --quick\nraftdeck bench kafka --only records")
@click.option("--quick", is_flag=True, help="Fewer records, three rounds: one minute.")
@click.option(
    "--only", "parts", multiple=True, type=click.Choice(("records", "idle", "metadata")),
    help="Run only this part.",
)  # fmt: skip
@click.option("--rounds", type=click.IntRange(1, 100), metavar="N", help="How often to repeat. [5]")
@data_option
@json_option
def kafka_command(*, quick: bool, data: Path | None, as_json: bool, **options: Any) -> int:
    """Measure the Kafka brokers with confluent-kafka. It takes about three minutes.

    \b
    records   producing and consuming, beside raftdeck's own clients
    idle      the CPU time of a cluster with one waiting consumer
    metadata  the time of Metadata for 1,000 partitions

    It needs the extras `kafka` and `peers`. It fails only for a wrong result.
    """  # noqa: D301 - click needs the character
    from cluster.bench.kafka.run import Settings, kafka, sections

    with scratch(data) as directory:
        settings = Settings(directory)
        if quick:
            settings = replace(settings, rounds=3, records=100_000, seconds=2.0)
        report = kafka(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), None, as_json=as_json)
