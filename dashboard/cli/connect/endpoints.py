"""`raftdeck endpoints`."""

from __future__ import annotations

import click

from cluster.system.endpoints import APIS, Api
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import print_json


@verb(
    "endpoints",
    example="raftdeck endpoints etcd\netcdctl --endpoints $(raftdeck endpoints etcd) put colour blue\nkcat -b $(raftdeck endpoints kafka) -L",
)
@click.argument("api", type=click.Choice(APIS))
@cluster_option
@json_option
def endpoints(api: Api, cluster: str | None, as_json: bool) -> None:
    """Print the address of every node, with commas between them. It needs `raftdeck up --etcd` or `--kafka`."""
    found = attach(cluster).api_endpoints(api)
    if as_json:
        nodes = {f"n{node}": address for node, address in found.items()}
        print_json({"schema": "raftdeck.endpoints/1", api: nodes})
    else:
        click.echo(",".join(found.values()))
