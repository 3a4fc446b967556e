"""The options for `--server`, which runs a real server, such as etcd or Kafka, as each node.

A *recipe* is a file that says how to run a server. Its *parts* are kinds of nodes, each with a fixed count.
"""

from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import UsageError
from dashboard.cli.common.options import all_of
from dashboard.cli.common.spellings import NODE_ARGUMENTS

if TYPE_CHECKING:
    from cluster.emulator.supervisor.children.processes import NodeProgram

property_option: Final = click.option(
    "--property",
    "properties",
    multiple=True,
    metavar="NAME=VALUE",
    help="With --server: add a line to its properties. Repeat it for several.",
)
network_option: Final = click.option(
    "--network",
    type=click.Choice(["proxy", "packets"]),
    help="With --server: connect the nodes through TCP proxies, or give each its own address on a packet switch. Default: as in the recipe, or proxy.",
)
server_options: Final = all_of(
    click.option(
        "--server",
        type=click.Path(),
        metavar="etcd|kafka|PATH|RECIPE",
        help="Run a real server as each node (docs/how-to/real-servers.md). Arguments after -- go to it.",
    ),
    property_option,
    network_option,
)


def take_server(given: dict[str, Any]) -> NodeProgram | None:
    """Remove `--server`, `--property` and `--network` from `given`, and return the program that they describe.

    Returns None without `--server`. Raises `CommandError`.
    """
    server = given.pop("server")
    properties = properties_of(server, given.pop("properties"))
    network = network_of(server, given.pop("network"))
    if server is None:
        return None
    if given.get("program") is not None:  # the value of --bin
        raise UsageError("a cluster runs either --bin or --server")
    from cluster.emulator.supervisor.children.processes import NodeProgram

    args = click.get_current_context().meta.get(NODE_ARGUMENTS, ())
    program = NodeProgram.of_server(server, args, properties=properties, network=network)
    # Commands store the number of nodes under one of these two names.
    check_nodes(program, given.get("size") or given.get("nodes"))
    return program


def check_nodes(program: NodeProgram, nodes: int | None) -> None:
    """Raise `UsageError` if the number of `nodes` that the user gave differs from the number in the recipe."""
    from cluster.kinds.server.find import check_size

    if nodes and program.server:
        check_size(program.server, nodes)


def network_of(server: str | None, network: str | None) -> str | None:
    """Return the value of `--network`. Raises `UsageError` if it is given without `--server`."""
    if network and server is None:
        raise UsageError("--network is for a real server; name it with --server")
    return network


def properties_of(server: str | None, lines: tuple[str, ...]) -> dict[str, str]:
    """Parse the NAME=VALUE texts of `--property`. Raises `UsageError` if one is malformed, or `--server` is missing."""
    if lines and server is None:
        raise UsageError("--property is for a real server; name it with --server")
    if malformed := [line for line in lines if "=" not in line]:
        raise UsageError(f"--property {malformed[0]}: write NAME=VALUE")
    return dict(line.split("=", 1) for line in lines)
