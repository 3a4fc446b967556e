"""`raftdeck bench dlog`, `raftdeck bench ids` and `raftdeck dlog lab`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from cluster.spec import require_extra
from dashboard.cli.common.support import json_option, note, on_option, verb
from dashboard.cli.measure.bench import (
    conclude_page,
    data_option,
    html_option,
    only_given,
    rounds_option,
    scratch,
)
from node.config import NODES_MAX
from node.dlog.copysets import RULES


@verb("dlog", example="raftdeck bench dlog --quick\nraftdeck bench dlog --only failover")
@click.option("--quick", is_flag=True, help="Two short rounds: one minute.")
@click.option(
    "--only",
    "parts",
    multiple=True,
    type=click.Choice(("speed", "failover", "leader", "quorums")),
    help="Run only this part.",
)
@rounds_option
@on_option("the nodes")
@html_option
@data_option
@json_option
def dlog_command(
    *, quick: bool, on: str, html: Path | None, data: Path | None, as_json: bool, **options: Any
) -> int:
    """Measure the distributed log. It takes about two minutes.

    \b
    speed     records of 1 KiB, beside the bare pipe
    failover  kill -9 of a sequencer, beside NATS JetStream if it is installed; not with --on
    leader    its bytes on disk and network, if it stores records and if it does not
    quorums   what works with each (N, W, R) after a node has died
    """  # noqa: D301 - click needs the character
    from cluster.bench.dlog.run import Settings, dlog, sections

    with scratch(data) as directory:
        settings = Settings(directory, rounds=2, seconds=0.5) if quick else Settings(directory)
        if on:
            settings = replace(
                settings, on=on, parts=[x for x in settings.parts if x != "failover"]
            )
        report = dlog(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)


@verb("ids", example="raftdeck bench ids")
@click.option("--quick", is_flag=True, help="Count to ten million instead of a billion.")
@html_option
@data_option
@json_option
def ids_command(*, quick: bool, html: Path | None, data: Path | None, as_json: bool) -> int:
    """Measure the sparse counter and Snowflake ids. It writes 2 GB."""
    from cluster.bench.dlog.ids import ids, sections

    with scratch(data) as directory:
        report = ids(directory, 10**7 if quick else 10**9, note)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)


@verb("lab", example="raftdeck dlog lab\nraftdeck dlog lab --copysets record --kill 4 --rounds 1")
@click.option(
    "--copysets", "rules", multiple=True, type=click.Choice(RULES), help="Only this strategy."
)
@click.option(
    "-n",
    "--nodes",
    type=click.IntRange(3, NODES_MAX),
    metavar="N",
    help="Nodes of the cluster. [9]",
)
@click.option(
    "--kill", type=click.IntRange(1), metavar="F", help="So many nodes lose their files. [3]"
)
@click.option(
    "-N", "--copies", type=click.IntRange(1, 3), metavar="N", help="Copies of a record. [3]"
)
@click.option(
    "--rounds", type=click.IntRange(1, 1000), metavar="N", help="How often to repeat. [3]"
)
@click.option("--seed", type=int, metavar="N", help="It decides which nodes die. [random]")
@html_option
@data_option
@json_option
def lab_command(*, html: Path | None, data: Path | None, as_json: bool, **options: Any) -> int:
    """Destroy nodes, and count the lost records.

    It starts a cluster of its own, and writes one log for each copyset strategy. Then it kills F nodes,
    deletes their files, and reads the logs. A round takes about half a minute.
    """
    from cluster.bench.dlog.lab import Settings, lab, sections

    with scratch(data) as directory:
        report = lab(Settings(directory, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)


@verb("exactly-once", example="raftdeck bench exactly-once")
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    default=5,
    metavar="N",
    help="How often to repeat. [5]",
)
@on_option("the nodes")
@html_option
@data_option
@json_option
def exactly_once_command(
    *, rounds: int, on: str, html: Path | None, data: Path | None, as_json: bool
) -> int:
    """Measure what idempotence and transactions cost. It takes about a minute."""
    from cluster.bench.dlog.exactly_once import exactly_once, sections

    with scratch(data) as directory:
        report = exactly_once(directory, rounds, note, on)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)


@verb("skew", example="raftdeck bench skew --quick --html skew.html")
@click.option("--quick", is_flag=True, help="Three skews and fewer transactions: one minute.")
@click.option(
    "--only",
    "parts",
    multiple=True,
    type=click.Choice(("real", "simulated")),
    help="Run only this part.",
)
@html_option
@data_option
@json_option
def skew_command(
    *, quick: bool, html: Path | None, data: Path | None, as_json: bool, **options: Any
) -> int:
    """Count the anomalies of transactions if clocks differ.

    It runs Percolator with each source of timestamps, on real and on simulated nodes. That takes about six
    minutes. --html draws the curves.
    """
    from cluster.bench.dlog.skew import Settings, sections, skew

    with scratch(data) as directory:
        settings = Settings(directory)
        if quick:
            settings = replace(settings, skews_ms=(0, 10, 100), transactions=300, seconds=1.5)
        report = skew(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)


@verb(
    "analytics", example="raftdeck bench analytics --quick\nraftdeck bench analytics --only queries"
)
@click.option("--quick", is_flag=True, help="Half a million records and short rounds: two minutes.")
@click.option(
    "--only",
    "parts",
    multiple=True,
    type=click.Choice(("queries", "storage", "neighbour", "freshness", "views", "tables")),
    help="Run only this part.",
)
@rounds_option
@html_option
@data_option
@json_option
def analytics_command(
    *, quick: bool, html: Path | None, data: Path | None, as_json: bool, **options: Any
) -> int:
    """Measure SQL over logs. It takes about five minutes, and 4 GB of memory.

    \b
    queries    four queries on 10 million records, beside other engines
    storage    the size of segments, bloom filters, sorting, time travel
    neighbour  appends beside a heavy query
    freshness  the time until SQL sees a record
    views      a query on a view, and on its log
    tables     the DLog document's set-ups with 10 nodes
    """  # noqa: D301 - click needs the character
    require_extra("analytics", "datafusion")
    from cluster.bench.analytics.run import Settings, analytics, sections

    with scratch(data) as directory:
        settings = (
            Settings(directory, records=500_000, rounds=3, seconds=10)
            if quick
            else Settings(directory)
        )
        report = analytics(replace(settings, **only_given(options)), note)
    return conclude_page(report, list(sections(report)), html, as_json=as_json)
