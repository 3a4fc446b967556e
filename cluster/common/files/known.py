"""The clusters that can be addressed by name: those that run, and those in the default directory."""

import json
import shlex
from pathlib import Path
from typing import Final

from cluster.common.files.paths import (
    DEFAULT_NAME,
    SPEC_FILE,
    SUPERVISOR_LOG,
    default_data_dir,
    holder_of_data,
    list_runs,
)

STOPPING: Final = "stopping the cluster: "
"""In the supervisor's log, it precedes the reason why the cluster has stopped by itself."""
_LOG_TAIL_BYTES: Final = 64 << 10
"""Only the last words of the gateways follow that reason."""


def known_clusters() -> list[tuple[str, Path]]:
    """Return the clusters that can be named: running ones, then those in the default directory.

    One name can mean two clusters: one that runs elsewhere, and a stopped one in the default directory.
    """
    running = [
        (run.name, Path(run.holder.data_dir)) for run in list_runs() if run.alive and run.holder
    ]
    base = default_data_dir("any").parent
    kept = [(path.name, path) for path in base.iterdir() if path.is_dir()] if base.is_dir() else []
    places = {path.resolve() for _, path in running}
    return sorted(running) + sorted(one for one in kept if one[1].resolve() not in places)


def how_to_begin() -> str:
    """Return the command that starts a cluster: a stopped one with a name, or else a new one.

    If the cluster that ran last has stopped by itself, say why.
    """
    latest = max((path for _, path in known_clusters()), key=_last_logged, default=None)
    if latest and (why := why_stopped(latest)):
        return why
    # The old data that `raftdeck recover` keeps has a point in its name, and cannot be started by it.
    stopped = [name for name, path in known_clusters() if not path.suffix and _starts_by_name(path)]
    if not stopped:
        return "to start one: raftdeck up -n 3"
    if DEFAULT_NAME in stopped:
        return f"start {DEFAULT_NAME} again: raftdeck up"
    return f"start {stopped[-1]} again: raftdeck up --name {stopped[-1]}"


def why_stopped(data_dir: Path) -> str:
    """Say why a cluster has stopped by itself, and how to start it again; empty if it has not."""
    why = stop_reason(data_dir)
    return why and f"{why}; {how_to_start_again(data_dir)}"


def how_to_start_again(data_dir: Path) -> str:
    """Return the advice with the command that starts a cluster from its data."""
    same = "" if _starts_by_name(data_dir) else ", with its --server or --bin"
    return f"start it again{same}: raftdeck up{options_to_start(data_dir)}"


def stop_reason(data_dir: Path) -> str:
    """Say why a cluster has stopped by itself; empty if it has not."""
    try:
        with (data_dir / SUPERVISOR_LOG).open("rb") as log:
            log.seek(max(0, log.seek(0, 2) - _LOG_TAIL_BYTES))
            why = log.read().decode(errors="replace").partition(STOPPING)[2].partition("\n")[0]
        if not why and (holder := holder_of_data(data_dir)) and not Path(holder.run_dir).exists():
            why = f"its run directory {holder.run_dir} was removed"  # it notices within a second
    except OSError:
        return ""
    return why and f"the cluster in {data_dir} stopped because {why}"


def options_to_start(data_dir: Path) -> str:
    """Return the options with which `raftdeck up` chooses a data directory, after a space."""
    if data_dir.suffix or data_dir.resolve().parent != default_data_dir("any").parent.resolve():
        return f" --data {shlex.quote(str(data_dir))}"
    return "" if data_dir.name == DEFAULT_NAME else f" --name {data_dir.name}"


def _last_logged(data_dir: Path) -> float:
    try:
        return (data_dir / SUPERVISOR_LOG).stat().st_mtime
    except OSError:
        return 0


def _starts_by_name(data_dir: Path) -> bool:
    """Only the user knows the --server or --bin of a cluster."""
    path = data_dir / SPEC_FILE
    try:
        stored = json.loads(path.read_bytes()) if path.is_file() else None
    except OSError, ValueError, RecursionError:
        return False
    return isinstance(stored, dict) and not (stored.get("server") or stored.get("guests"))
