"""The options that choose a real server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from cluster.system.exits import UsageError
from dashboard.cli.common.options import all_of
from dashboard.cli.common.spellings import NODE_ARGUMENTS

if TYPE_CHECKING:
    from cluster.supervisor.children.processes import NodeProgram

server_options: Final = all_of(
    click.option("--server", type=click.Path(), metavar="etcd|kafka|PATH|RECIPE", help="Run a real server as each node (docs/how-to/real-servers.md). Arguments after -- go to it."),
    click.option("--property", "properties", multiple=True, metavar="NAME=VALUE", help="With --server: add a line to its properties. Repeat it for several."),
)  # fmt: skip


def take_server(given: dict[str, Any]) -> NodeProgram | None:
    """Remove `server_options` from a verb's options, and return their server. Raises `CommandError`."""
    server, lines = given.pop("server"), given.pop("properties")
    if server is None:
        if lines:
            raise UsageError("--property is for a real server; name it with --server")
        return None
    if given.get("program") is not None:
        raise UsageError("a cluster runs either --bin or --server")
    if wrong := [line for line in lines if "=" not in line]:
        raise UsageError(f"--property {wrong[0]}: write NAME=VALUE")
    from cluster.supervisor.children.processes import NodeProgram

    args = click.get_current_context().meta.get(NODE_ARGUMENTS, ())
    return NodeProgram.of_server(server, args, properties=dict(x.split("=", 1) for x in lines))
