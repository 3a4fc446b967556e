"""`raftdeck dash`: the dashboard. Textual is imported only when it runs."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.system.exits import CommandError, Exit
from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option
from dashboard.cli.common.screens import (
    data_dir_of,
    look_of,
    require_terminal,
    run_app,
    wall_clock_ms,
)

if TYPE_CHECKING:
    from dashboard.screen.app import Look


@verb(
    "dash",
    example="raftdeck dash\nraftdeck dash --cluster t --readonly\nraftdeck dash --ascii --light\n"
    "raftdeck dash --replay deck@1",
)
@click.argument("name", required=False, metavar="[CLUSTER]", shell_complete=completers.clusters)
@cluster_option
@click.option(
    "--replay", metavar="RUN", shell_complete=completers.clusters,
    help="Open a recording instead of a running cluster: a cluster's name, NAME@2 for the second of"
    " its runs, a data directory, or one file.",
)  # fmt: skip
@click.option("--readonly", is_flag=True, help="Only watch: no key changes the cluster.")
@click.option("--ascii", "ascii_only", is_flag=True, help="Use ASCII characters only.")
@click.option("--light", is_flag=True, help="Start with the light theme.")
@click.option("--large", is_flag=True, help="Start with the large view, for a projector.")
@click.option(
    "--hz", type=click.IntRange(1, 30), metavar="N", help="Updates per second. [10; over ssh 4]"
)
@click.option(
    "--shots", type=click.Path(path_type=Path, file_okay=False, exists=True), default=Path(),
    help="Directory for screenshots. [the working directory]",
)  # fmt: skip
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

    `?` shows the keys. The cluster continues when you leave the dashboard or close the terminal.
    """
    require_terminal("raftdeck status" if replay is None else "raftdeck replay RUN")
    if replay is not None:
        if name or cluster:
            raise CommandError(Exit.USAGE, "give a running CLUSTER or --replay RUN, not both")
        look = look_of(ascii_only=ascii_only, light=light, hz=hz, data_dir=None, shots=shots)
        return _replay(replay, look, large=large)
    from cluster.local import find_run_dir
    from dashboard.screen.controller import Controller
    from dashboard.screen.runner import LiveRunner
    from dashboard.sources.live import LiveSource

    run_dir = find_run_dir(name or cluster)
    data_dir = data_dir_of(run_dir)
    source = LiveSource(run_dir)
    runner = None if readonly else LiveRunner(run_dir)
    try:
        controller = Controller(source, wall_clock_ms, runner=runner, large=large)
        look = look_of(ascii_only=ascii_only, light=light, hz=hz, data_dir=data_dir, shots=shots)
        return run_app(controller, look)
    finally:
        source.close()
        if runner is not None:
            runner.close()


def _replay(run: str, look: Look, *, large: bool) -> int:
    from dashboard.cli.common.recorded import open_recording
    from dashboard.screen.controller import Controller
    from dashboard.sources.replay import ReplaySource

    recording = open_recording(run)
    source = ReplaySource(recording)
    try:
        controller = Controller(source, wall_clock_ms, large=large)
        if recording.damage:
            controller.say(f"not all of it can be read: {recording.damage[0]}")
        return run_app(controller, look)
    finally:
        source.close()
