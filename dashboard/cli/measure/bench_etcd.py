"""`raftdeck bench engines` and `raftdeck bench etcd`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from dashboard.cli.common.support import json_option, note, verb
from dashboard.cli.measure.bench import (
    conclude_page,
    data_option,
    html_option,
    only_given,
    rounds_option,
    scratch,
)
from node.config import ENGINES


@verb(
    "engines",
    example="raftdeck bench engines --quick\nraftdeck bench engines --peers --html engines.html",
)
@click.option("--quick", is_flag=True, help="Scale 1:2048, one round: half a minute.")
@click.option(
    "--peers", is_flag=True, help="Add the real BadgerDB and bbolt (Debian's Go packages)."
)
@click.option(
    "--scale",
    type=click.IntRange(1, 16_384),
    metavar="N",
    help="Use 1/N of the paper's sizes. [256]",
)
@click.option("--rounds", type=click.IntRange(1, 100), metavar="N", help="How often to repeat. [6]")
@html_option
@data_option
@json_option
def engines_command(
    *, quick: bool, peers: bool, html: Path | None, data: Path | None, as_json: bool, **options: Any
) -> int:
    """Measure every storage engine, beside the tables of the write-amplification paper.

    It takes about 10 minutes. No other program should write to the disk meanwhile.
    """
    from cluster.bench.claims.page import as_section
    from cluster.bench.engines.run import PEERS, Settings, engines
    from cluster.bench.engines.tables import Tables

    with scratch(data) as directory:
        settings = Settings(directory, 2048, 1) if quick else Settings(directory)
        names = ENGINES + PEERS if peers else ENGINES
        report = engines(replace(settings, names=names, **only_given(options)), note)
    found = [*Tables(report).sections(), as_section("engines", report, "They need --peers.")]
    return conclude_page(report, found, html, as_json=as_json)


@verb(
    "etcd",
    example="raftdeck bench etcd --only gateway\nraftdeck bench etcd --only keys --engine lmdb",
)
@click.option("--quick", is_flag=True, help="50,000 keys, short rounds: three minutes.")
@click.option(
    "--only",
    "parts",
    multiple=True,
    type=click.Choice(("gateway", "keys", "calls")),
    help="Run only this part.",
)
@click.option(
    "--engine",
    "engines",
    multiple=True,
    type=click.Choice(ENGINES),
    help="In `keys`: only this one.",
)
@click.option("--in-order", is_flag=True, help="In `keys`: write them in order, not at random.")
@rounds_option
@data_option
@json_option
def etcd_command(*, quick: bool, data: Path | None, as_json: bool, **options: Any) -> int:
    """Measure etcd's API and model. It takes about 15 minutes.

    \b
    gateway  `etcdctl check perf` against raftdeck, etcd, and a gRPC server that does nothing
    keys     a million keys on each engine: restart, scan, and writes during a compaction
    calls    the latency of a put, a get, an event and a new watch, and the CPU of idle watches
    """  # noqa: D301 - click needs the character
    from cluster.bench.etcd.run import Settings, etcd, sections

    with scratch(data) as directory:
        settings = (
            Settings(directory, keys=50_000, rounds=3, seconds=2) if quick else Settings(directory)
        )
        report = etcd(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), None, as_json=as_json)
