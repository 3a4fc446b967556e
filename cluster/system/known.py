"""The clusters that can be addressed by name: those that run, and those in the default directory."""

from __future__ import annotations

import json
from pathlib import Path

from cluster.system.paths import DEFAULT_NAME, SPEC_FILE, default_data_dir, list_runs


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
    """Return the command that starts a cluster: a stopped one with a name, or else a new one."""
    # The old data that `raftdeck recover` keeps has a point in its name, and cannot be started by it.
    stopped = [name for name, path in known_clusters() if not path.suffix and _starts_by_name(path)]
    if not stopped:
        return "to start one: raftdeck up -n 3"
    if DEFAULT_NAME in stopped:
        return f"start {DEFAULT_NAME} again: raftdeck up"
    return f"start {stopped[-1]} again: raftdeck up --name {stopped[-1]}"


def _starts_by_name(data_dir: Path) -> bool:
    """Only the user knows the --server or --bin of a cluster."""
    path = data_dir / SPEC_FILE
    try:
        stored = json.loads(path.read_bytes()) if path.is_file() else None
    except OSError, ValueError, RecursionError:
        return False
    return isinstance(stored, dict) and not (stored.get("server") or stored.get("guests"))
