"""`raftdeck node exec`."""

import os
import time

import click

from cluster.common.exits import UsageError
from dashboard.cli.common import completers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option
from dashboard.cli.common.output import note


@verb("exec", example="raftdeck node exec n2 -- serf members\nraftdeck node exec leader -- bash")
@click.argument("selector", shell_complete=completers.selectors)
@click.argument("command", nargs=-1, type=click.Path(readable=False), metavar="-- COMMAND ...")
@cluster_option
def execute(selector: str, command: tuple[str, ...], cluster: str | None) -> None:
    """Run a command inside the network of one node. It needs a server with `--network packets`.

    The command has the node's address and its loopback, and the node's network faults affect it. It keeps your
    directory, terminal and environment, and goes on if the node is killed. The exit code is that of the command;
    125 if the network cannot be entered, 126 if the command cannot be started, and 127 if it is not found.
    """
    from cluster.common.files.arrivals import open_arrivals
    from cluster.common.files.endpoints import FirstClient
    from cluster.emulator.status.selectors import select
    from cluster.external.switch.entry import command_inside

    if not command or not command[0]:
        raise UsageError("name a command after --, as in: raftdeck node exec n2 -- serf members")
    attached = attach(cluster)
    if not attached.spec.kind.has_switch:
        raise UsageError(
            f"the nodes of cluster {attached.spec.name!r} have no networks of their own;"
            " run the command directly, or start a real server with --network packets"
        )
    chosen = select(selector, attached.frame())
    if len(chosen.nodes) != 1:
        raise UsageError(
            f"{selector} selects {attached.spec.names.join(chosen.nodes)}; name one node"
        )
    for text in chosen.notes:
        note(text)
    FirstClient(attached.run_dir).announce()  # `raftdeck run` waits for its command's first contact
    # Record a client's request to this node here, because the command bypasses the listeners that do so.
    open_arrivals(attached.run_dir)[chosen.nodes[0]] = time.monotonic_ns()
    argv = command_inside(attached.run_dir, chosen.nodes[0], command)
    os.execv(argv[0], argv)  # the command takes over the terminal and its signals
