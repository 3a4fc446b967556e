"""Finds the cluster that a command means, and explains why it does not answer."""

import contextlib
import os
from typing import TYPE_CHECKING, Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.output import advise_on

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster

ASK_S: Final = 2.0
"""The supervisor answers in a ms, on a busy machine later; a verb whose time is over waits no longer."""


def attach(cluster: str | None) -> LocalCluster:
    """Connect to the cluster that `--cluster` names; closed when the verb ends."""
    from cluster.emulator.local import STEP_VARIABLE, LocalCluster

    found = LocalCluster.attach(cluster)
    advise_on(found.run_dir.name)
    context = click.get_current_context()
    context.call_on_close(found.close)
    context.with_resource(found.as_step(os.environ.get(STEP_VARIABLE, "")))
    return found


def only_cluster() -> str:
    """Return the name of the only running cluster, or else of the only stored one."""
    from cluster.common.files.known import how_to_begin, known_clusters
    from cluster.common.files.paths import list_runs

    running = [run.name for run in list_runs() if run.alive]
    names = running or [name for name, _ in known_clusters()]
    if len(names) == 1:
        return names[0]
    remedy = f"choose one of {', '.join(sorted(names))} with --cluster" if names else how_to_begin()
    problem = "there are several clusters" if names else "there is no cluster"
    raise CommandError(Exit.NO_CLUSTER, f"{problem}; {remedy}")


def why_no_quorum(cluster: LocalCluster, error: str) -> str:
    """Return why no leader answered: too few nodes run, says the supervisor; else the client's word."""
    from cluster.emulator.status.tables import lost_quorum, obstacles

    with contextlib.suppress(CommandError):  # it is busy, or gone: the client's word has to do
        frame = cluster.last_frame(ASK_S)
        if (lost := lost_quorum(frame)) is not None:
            return lost
        error = "; ".join([error, *obstacles(frame)])
    return f"{error}; see: raftdeck status"
