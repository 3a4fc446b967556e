"""`raftdeck endpoints`."""

from typing import Final

import click

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import APIS, SERVICES
from cluster.common.text.suggestions import choices
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option
from dashboard.cli.common.output import print_json

_NAMES: Final = (*APIS, *SERVICES)


@verb(
    "endpoints",
    example="raftdeck endpoints etcd\netcdctl --endpoints $(raftdeck endpoints etcd) put colour blue\nkcat -b $(raftdeck endpoints kafka) -L\ncurl $(raftdeck endpoints registry)/subjects",
)
@click.argument(
    "api",
    default="",
    metavar="[etcd|kafka|registry|flight|PORT|PART[:PORT]]",
    shell_complete=click.Choice(_NAMES).shell_complete,
)
@cluster_option
@json_option
def endpoints(api: str, cluster: str | None, as_json: bool) -> None:
    """Print the address of every node, with commas between them.

    It needs `raftdeck up --etcd`, `--kafka` or `--server`. PORT is the name of a port in the server's recipe.
    The default is the cluster's only API, or the recipe's first port. If the recipe has parts, PART names one;
    the default is the part that serves clients. `registry` and `flight` have one URL for the whole cluster.
    """
    running = attach(cluster)
    spec = running.spec
    # An API (etcd, kafka) has an address on each node. A service (registry, flight) has one URL.
    served = spec.apis or spec.services
    if not api and len(served) == 1:
        api = served[0]
    if not api and not spec.server:
        raise UsageError(f"name an API; choose from: {', '.join(_NAMES)}")
    service = next((name for name in SERVICES if name == api.lower()), None)
    # With a real server, the same word can only name a port or a part of its recipe.
    if service and not spec.server:
        url = running.service_url(service)
        if as_json:
            print_json({"schema": "raftdeck.endpoints/1", service: url})
        else:
            click.echo(url)
        return
    known_api = next((name for name in APIS if name == api.lower()), None)
    if spec.server and known_api not in spec.apis:
        addresses = running.server_endpoints(api)  # `api` names a port or a part of the recipe
    elif known_api is None:
        raise UsageError(f"there is no API {api!r}{choices(api, _NAMES)}")
    else:
        api = known_api
        addresses = running.api_endpoints(known_api)
    if as_json:
        by_node = {f"n{node}": address for node, address in addresses.items()}
        print_json({"schema": "raftdeck.endpoints/1", api or spec.server: by_node})
    else:
        click.echo(",".join(addresses.values()))
