"""`raftdeck bench start`."""

from __future__ import annotations

from pathlib import Path

import click

from dashboard.cli.common.support import json_option, note, verb
from dashboard.cli.measure.bench import conclude_page, data_option, rounds_option, scratch


@verb("start", example="raftdeck bench start --quick")
@click.option("--quick", is_flag=True, help="Three rounds: half a minute.")
@rounds_option
@data_option
@json_option
def start_command(*, quick: bool, rounds: int | None, data: Path | None, as_json: bool) -> int:
    """Measure what tests and scripts wait for: `up`, `up --etcd`, a restart, `kv put` and `status`.

    It compares them with etcd, if that is installed, and with the start of Python. It needs the extra `etcd`.
    """
    from cluster.bench.start import Settings, sections, start

    with scratch(data) as directory:
        report = start(Settings(directory, rounds or (3 if quick else 5)), note)
    return conclude_page(report, sections(report), None, as_json=as_json)
