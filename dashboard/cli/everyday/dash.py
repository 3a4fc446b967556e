"""`raftdeck dash`: the dashboard. Textual is imported only when it runs."""

import shlex
from pathlib import Path

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import ascii_option, cluster_option, large_option, light_option
from dashboard.cli.common.output import name_in_advice, note
from dashboard.cli.common.screens import (
    data_dir_of,
    live_controller,
    look_of,
    require_terminal,
    run_app,
    show_recording,
)


@verb(
    "dash",
    example="raftdeck dash\nraftdeck dash --cluster t --readonly\nraftdeck dash --ascii --light\n"
    "raftdeck dash --replay deck@1",
)
@click.argument("name", required=False, metavar="[CLUSTER]", shell_complete=completers.clusters)
@cluster_option
@click.option(
    "--replay",
    metavar="RUN",
    shell_complete=completers.clusters,
    help="Open a recording instead of a running cluster: a cluster's name, NAME@2 for the second of"
    " its runs, a data directory, or one file.",
)
@click.option("--readonly", is_flag=True, help="Only watch: no key changes the cluster.")
@ascii_option
@light_option
@large_option
@click.option(
    "--hz", type=click.IntRange(1, 30), metavar="N", help="Updates per second. [10; over ssh 4]"
)
@click.option(
    "--shots",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    default=Path(),
    help="Directory for screenshots. [the working directory]",
)
def dash(
    name: str | None,
    cluster: str | None,
    *,
    replay: str | None,
    readonly: bool,
    ascii_only: bool,
    light: bool,
    large: bool = False,
    hz: int | None,
    shots: Path,
) -> int:
    """Watch a running cluster, cause faults, and step back in time.

    `?` explains the screen and its keys. The cluster continues when you leave the dashboard or close the terminal.
    """
    if name:
        name_in_advice(name)
    require_terminal(
        "raftdeck status" if replay is None else f"raftdeck replay {shlex.quote(replay)}"
    )
    if replay is not None:
        if name or cluster:
            raise CommandError(Exit.USAGE, "give a running CLUSTER or --replay RUN, not both")
        look = look_of(ascii_only=ascii_only, light=light, hz=hz, shots=shots)
        return show_recording(replay, look, large=large)
    from cluster.emulator.local import find_run_dir
    from cluster.emulator.supervisor.control import refuse_other_version

    run_dir = find_run_dir(name or cluster)
    refuse_other_version(run_dir)
    name_in_advice(run_dir.name)  # if no name was given, it is known only now
    data_dir = data_dir_of(run_dir)
    look = look_of(ascii_only=ascii_only, light=light, hz=hz, data_dir=data_dir, shots=shots)
    with live_controller(run_dir, readonly=readonly, large=large) as controller:
        code = run_app(controller, look)
        frame = None if controller.source.problem else controller.source.latest()
    # The user may have turned the load on in the dashboard, and forgotten it.
    if code == 0 and frame and frame.knobs and frame.knobs.load:
        note(f"the load keeps running; to stop it: raftdeck tune --load off -c {frame.name}")
    return code
