"""`raftdeck serve`: the dashboard in a browser."""

import os
import socket
from typing import Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option
from dashboard.cli.common.output import note

_HEADING_BY_MODE: Final = {
    "faults": "For you, to cause faults and to see the files of nodes:",
    "read-only": "For viewers, who can only watch:",
}


@verb("serve", example="raftdeck serve\nraftdeck serve --cluster deck --port 0 --allow-faults")
@cluster_option
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=8000,
    metavar="PORT",
    help="Port on 127.0.0.1. 0: any free port. [8000]",
)
@click.option(
    "--allow-faults",
    is_flag=True,
    help="Also print an address whose visitors can cause faults, set marks, and see the logs and files of nodes.",
)
@click.option(
    "--tabs",
    type=click.IntRange(1, 64),
    default=8,
    metavar="N",
    help="Maximum number of open tabs of each address. Each one is a process. [8]",
)
def serve(cluster: str | None, port: int, allow_faults: bool, tabs: int) -> None:
    """Show the dashboard of a running cluster in a browser, until Ctrl-C.

    The printed address holds a secret token, and works only on this machine or through an ssh tunnel.
    Other users of this machine also need `up --open-to`. Its visitors can only watch. With --allow-faults,
    there are two addresses: the first is for you, and the second for viewers.
    """
    import asyncio

    from cluster.common.files.endpoints import HOST
    from cluster.emulator.local import LocalCluster, find_run_dir
    from cluster.emulator.spec import require_extra
    from cluster.external.proxy.guard import Guard

    require_extra("web", "textual_serve")
    run_dir = find_run_dir(cluster)
    with LocalCluster(run_dir) as running:
        # Admits only the users of this machine that `up --open-to` allows.
        user_guard = Guard(run_dir, running.spec.open_to)
    from dashboard.web.server import DeckServer

    try:
        listener = socket.create_server((HOST, port))
    except OSError as error:
        text = f"port {port}: {os.strerror(error.errno or 0)}; choose another --port, or 0"
        raise CommandError(Exit.UNFIT, text) from None

    def announce(mode: str, address: str) -> None:
        """Print the address of one mode, below a heading that says who should use it."""
        note(_HEADING_BY_MODE[mode])
        click.echo(address)

    note("Open an address in a browser. Ctrl-C ends the server, not the cluster.")
    modes = ["faults", "read-only"] if allow_faults else ["read-only"]
    server = DeckServer(run_dir, modes, tabs, user_guard)
    with listener:
        asyncio.run(server.run(listener, announce))
    raise KeyboardInterrupt  # only a signal ends the server, so exit as after Ctrl-C
