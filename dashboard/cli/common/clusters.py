"""Finds the cluster that a command means, and explains why it does not answer."""

import contextlib
import os
from typing import TYPE_CHECKING, Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.output import name_in_advice

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster

ASK_S: Final = 2.0
"""How long to wait for the supervisor when its answer only improves a message. It usually answers within 1 ms."""


def attach(cluster: str | None) -> LocalCluster:
    """Connect to the cluster that `--cluster` names. The connection is closed when the command ends."""
    from cluster.emulator.local import STEP_VARIABLE, LocalCluster

    connection = LocalCluster.attach(cluster)
    # Commands that later messages suggest shall name this cluster.
    name_in_advice(connection.run_dir.name)
    context = click.get_current_context()
    context.call_on_close(connection.close)
    # If a scenario runs this command, the events name its step as their cause.
    context.with_resource(connection.as_step(os.environ.get(STEP_VARIABLE, "")))
    return connection


def only_cluster() -> str:
    """Return the name of the only running cluster, or if none runs, of the only stored one. Raises `CommandError`."""
    from cluster.common.files.known import how_to_begin, known_clusters
    from cluster.common.files.paths import list_runs

    running = [run.name for run in list_runs() if run.alive]
    names = running or [name for name, _ in known_clusters()]
    if len(names) == 1:
        return names[0]
    if not names:
        raise CommandError(Exit.NO_CLUSTER, f"there is no cluster; {how_to_begin()}")
    remedy = f"choose one of {', '.join(sorted(names))} with --cluster"
    raise CommandError(Exit.NO_CLUSTER, f"there are several clusters; {remedy}")


def why_no_quorum(cluster: LocalCluster, error: str) -> str:
    """Explain why no leader answered: with the supervisor's diagnosis if possible, else with the client's `error`."""
    from cluster.emulator.status.tables import lost_quorum, obstacles

    with contextlib.suppress(CommandError):  # the supervisor is busy or gone
        frame = cluster.last_frame(ASK_S)
        if (lost := lost_quorum(frame)) is not None:
            return lost
        # The quorum is not lost, so add what holds up each node, such as "n2 waits for a snapshot".
        error = "; ".join([error, *obstacles(frame)])
    return f"{error}; see: raftdeck status"
