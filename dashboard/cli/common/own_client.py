"""The options for `--client`: the user's own program, which sends requests to a real server (`--server`)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import UsageError
from dashboard.cli.common.options import all_of

if TYPE_CHECKING:
    from cluster.emulator.supervisor.children.processes import NodeProgram

client_options: Final = all_of(
    click.option(
        "--client",
        type=click.Path(),
        metavar="FILE",
        help="With --server: your client, which sends the requests. A .py file with a class Client, or any executable (docs/how-to/test-with-a-client.md).",
    ),
    click.option(
        "--client-option",
        "client_options",
        multiple=True,
        metavar="NAME=VALUE",
        help="With --client: an argument for its constructor. Repeat it for several.",
    ),
    click.option(
        "--client-python",
        type=click.Path(),
        metavar="PATH",
        help="With --client: the Python or virtual environment that has its libraries. [that of raftdeck]",
    ),
)
timeout_option: Final = click.option(
    "--client-timeout",
    "timeout_s",
    type=click.FloatRange(0, 600, min_open=True),
    metavar="S",
    help="With --client or --bin: how long a request may take. [5; lin-kv with --bin: 1]",
)


def take_client(
    given: dict[str, Any], server: NodeProgram | None, workload: str = ""
) -> NodeProgram | None:
    """Remove the `--client*` options from `given`, and return `server` with that client attached.

    Without `--client`, `server` is returned unchanged. Raises `UsageError`.
    """
    path = given.pop("client")
    python = given.pop("client_python")
    assignments = given.pop("client_options")
    if path is None:
        if python is not None or assignments:
            flag = "--client-option" if assignments else "--client-python"
            raise UsageError(f"{flag} is for your own client; name it with --client")
        return server
    from cluster.kinds.server.clients.program import (
        ClientProgram,
        option_value,
        with_client,
    )

    options = {name: option_value(text) for name, text in _pairs(assignments).items()}
    return with_client(server, ClientProgram(path, python=python, options=options), workload)


def take_for_load(settings: dict[str, Any], server: NodeProgram | None) -> NodeProgram | None:
    """Do `take_client` for `raftdeck up`, and check that the cluster's background load can use the client.

    With a client, `--workload` chooses the requests that `raftdeck tune --load on` sends. Raises `UsageError`.
    """
    if settings["client"] is None:
        return take_client(settings, server)
    from cluster.kinds.server.clients.program import client_of
    from cluster.testing.kinds.server.clients.ledgers import workload_of_load

    if settings["workload_rate"]:
        raise UsageError(
            "--rate is for --bin; with --client, use: raftdeck tune --load on --rate N"
        )
    server = take_client(settings, server, settings["workload"] or "")
    settings["workload"] = None  # the client has it; in the settings it would apply to --bin
    client = client_of(server)
    assert client is not None
    workload_of_load(client)  # raises an error if the load cannot use this client
    return server


def _pairs(lines: tuple[str, ...]) -> Mapping[str, str]:
    """Parse the NAME=VALUE texts of `--client-option` into keyword arguments. Raises `UsageError`."""
    pairs: dict[str, str] = {}
    for line in lines:
        name, equals, text = line.partition("=")
        if not (name and equals):
            raise UsageError(f"--client-option {line}: write NAME=VALUE")
        pairs[name.replace("-", "_")] = text
    return pairs
