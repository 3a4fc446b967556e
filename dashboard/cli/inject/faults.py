"""`raftdeck disk|net|clock|file|client VERB SELECTOR`, made from `cluster.emulator.faults.table`; and `raftdeck faults`."""

from dataclasses import asdict
from functools import cache
from typing import Final

import click

from cluster.emulator.faults.table import Group
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.inject.nodes import group_of

_HELPS: Final[dict[Group, str]] = {
    "disk": "Cause disk faults on nodes. docs/explanation/durability.md explains each fault.",
    "net": "Cut or disturb the links between nodes. For those of clients, see: raftdeck client",
    "clock": "Make the clocks of nodes wrong. A clock keeps the offset that it has gained or lost.",
    "file": "Stop nodes, and start them on a damaged copy of their files, which raftdeck's own nodes must refuse."
    " A node that refuses gets the intact files back when the fault ends.",
    "client": "Cause faults between the clients of etcd's or Kafka's API and the nodes' gateways."
    " They do not affect raftdeck's own clients.",
}


@cache
def __getattr__(name: str) -> click.Group:
    """Build a group of commands, such as `disk`, when `dashboard.cli.main` first looks it up in this module."""
    for group, text in _HELPS.items():
        if group == name:
            return group_of(group, text)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


@verb("faults", example="raftdeck faults\nraftdeck faults --all --json")
@click.option("--all", "with_ended", is_flag=True, help="Also the faults that have ended.")
@cluster_option
@json_option
def faults(with_ended: bool, cluster: str | None, as_json: bool) -> None:
    """Show the active faults, each with the evidence that it took effect.

    `raftdeck node heal all` ends them.
    """
    attached = attach(cluster)
    active = attached.frame().faults
    shown = attached.faults() if with_ended else active
    if as_json:
        print_json({"schema": "raftdeck.faults/1", "faults": [asdict(fault) for fault in shown]})
        return
    for fault in shown:
        click.echo(str(fault))
    if not shown:
        note("no faults so far" if with_ended else "no active faults; --all also lists past ones")
