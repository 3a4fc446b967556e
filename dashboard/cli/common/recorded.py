"""The argument RUN, which names the recording of one run of a cluster (see `RUN_HELP`)."""

import functools
import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import completers
from dashboard.cli.common.clusters import only_cluster
from dashboard.cli.common.output import note
from dashboard.cli.common.running import State

if TYPE_CHECKING:
    from cluster.emulator.recording.reader import Recording

RUN_HELP: Final = (
    "RUN is the name of a cluster, its data directory, or the file of a recording. NAME is the newest run"
    " of a cluster, NAME@1 the oldest that is kept, NAME@2 the next. Without RUN, it is the only cluster."
)


def find_place(run: str) -> tuple[Path, int | None]:
    """Resolve RUN to a data directory or recording file, and to the number after "@" (None: the newest run)."""
    from cluster.common.files.known import known_clusters
    from cluster.common.files.paths import default_data_dir

    name, at_sign, digits = run.rpartition("@")
    if at_sign and digits.isdigit():
        number = int(digits)
    else:
        name = run
        number = None
    path = Path(name).expanduser()
    clusters = known_clusters()
    data_dir = next((directory for cluster, directory in clusters if cluster == name), None)
    looks_like_path = os.sep in name or name.endswith((".db", ".rec"))
    # A known cluster takes precedence over a directory of the same name.
    if looks_like_path or (path.is_dir() and data_dir is None):
        if not path.exists():
            raise CommandError(Exit.UNKNOWN, f"{path}: no such file or directory")
        return path.absolute(), number
    if data_dir is not None:
        return data_dir, number
    known_names = ", ".join(sorted(cluster for cluster, _ in clusters)) or "none"
    raise CommandError(
        Exit.UNKNOWN,
        f"no recording of {name!r} at {default_data_dir(name)}; known: {known_names};"
        " or give a data directory",
    )


def run_argument(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the argument RUN to a command. Its default is the setting `cluster`, or else the only cluster."""

    @functools.wraps(function)
    def with_run(run: str | None, **options: Any) -> Any:
        if run is None:
            state = click.get_current_context().ensure_object(State)
            run = os.environ.get("RAFTDECK_CLUSTER") or state.file_settings().get("cluster")
        return function(run=only_cluster() if run is None else run, **options)

    return click.argument("run", required=False, shell_complete=completers.clusters)(with_run)


def open_recording(run: str) -> Recording:
    """Open the recording that RUN names, and report its damaged parts on stderr."""
    from cluster.emulator.recording.reader import Recording

    path, number = find_place(run)
    if os.path.isfile(path / "evidence.json"):  # a test's results; its cluster is in "data"
        path /= "data"
        if not path.is_dir():
            raise CommandError(
                Exit.UNKNOWN,
                f"{run}: this test has no recording; it keeps one only if it started its own cluster"
                " and did not pass",
            )
    recording = Recording.open(path, number)
    for damage in recording.damage:
        note(damage)
    return recording
