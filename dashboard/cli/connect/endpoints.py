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
    if not api and len(served := running.spec.apis or running.spec.services) == 1:
        api = served[0]
    if not api and not running.spec.server:
        raise UsageError(f"name an API; choose from: {', '.join(_NAMES)}")
    service = next((one for one in SERVICES if one == api.lower()), None)
    if service and not running.spec.server:
        url = running.service_url(service)
        if as_json:
            print_json({"schema": "raftdeck.endpoints/1", service: url})
        else:
            click.echo(url)
        return
    known = next((one for one in APIS if one == api.lower()), None)
    if running.spec.server and known not in running.spec.apis:
        found = running.server_endpoints(api)
    elif known is None:
        raise UsageError(f"there is no API {api!r}{choices(api, _NAMES)}")
    else:
        api, found = known, running.api_endpoints(known)
    if as_json:
        nodes = {f"n{node}": address for node, address in found.items()}
        print_json({"schema": "raftdeck.endpoints/1", api or running.spec.server: nodes})
    else:
        click.echo(",".join(found.values()))
