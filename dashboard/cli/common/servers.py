"""The options that choose a real server."""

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
    """Remove `server_options` from a verb's options, and return their server. Raises `CommandError`."""
    server = given.pop("server")
    properties = properties_of(server, given.pop("properties"))
    network = network_of(server, given.pop("network"))
    if server is None:
        return None
    if given.get("program") is not None:
        raise UsageError("a cluster runs either --bin or --server")
    from cluster.emulator.supervisor.children.processes import NodeProgram

    args = click.get_current_context().meta.get(NODE_ARGUMENTS, ())
    program = NodeProgram.of_server(server, args, properties=properties, network=network)
    check_nodes(program, given.get("size") or given.get("nodes"))
    return program


def check_nodes(program: NodeProgram, nodes: int | None) -> None:
    """Raise `UsageError` if `-n` contradicts the parts of a recipe."""
    from cluster.kinds.server.find import check_size

    if nodes and program.server:
        check_size(program.server, nodes)


def network_of(server: str | None, network: str | None) -> str | None:
    """Check the value of `--network`. Raises `UsageError`."""
    if network and server is None:
        raise UsageError("--network is for a real server; name it with --server")
    return network


def properties_of(server: str | None, lines: tuple[str, ...]) -> dict[str, str]:
    """Read the values of `--property`. Raises `UsageError`."""
    if lines and server is None:
        raise UsageError("--property is for a real server; name it with --server")
    if malformed := [line for line in lines if "=" not in line]:
        raise UsageError(f"--property {malformed[0]}: write NAME=VALUE")
    return dict(line.split("=", 1) for line in lines)
