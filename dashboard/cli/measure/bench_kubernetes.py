"""`raftdeck bench kubernetes`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from dashboard.cli.common.support import json_option, note, verb
from dashboard.cli.measure.bench import conclude_page, data_option, only_given, scratch
from node.config import ENGINES


@verb(
    "kubernetes",
    example="raftdeck bench kubernetes --quick\nraftdeck bench kubernetes --only written --engine ledger",
)
@click.option("--quick", is_flag=True, help="500 objects, one round: five minutes.")
@click.option(
    "--only", "parts", multiple=True, type=click.Choice(("written", "frozen")),
    help="Run only this part.",
)  # fmt: skip
@click.option(
    "--engine", "engines", multiple=True, type=click.Choice(ENGINES),
    help="Only this engine. `frozen` uses the first one.",
)  # fmt: skip
@click.option("--rounds", type=click.IntRange(1, 100), metavar="N", help="How often to repeat. [5]")
@data_option
@json_option
def kubernetes_command(*, quick: bool, data: Path | None, as_json: bool, **options: Any) -> int:
    """Run a real kube-apiserver on etcd and on raftdeck. It takes about 45 minutes.

    \b
    written  the write amplification of etcd, and of raftdeck with each engine
    frozen   the writes that succeed while a follower is frozen for a minute

    It needs kube-apiserver, openssl and etcd.
    """  # noqa: D301 - click needs the character
    from cluster.bench.kubernetes.run import Settings, kubernetes, sections

    with scratch(data) as directory:
        settings = Settings(directory, objects=500, rounds=1) if quick else Settings(directory)
        report = kubernetes(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), None, as_json=as_json)
