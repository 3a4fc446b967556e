"""Finds clusters on disk, running and stopped, and removes their data.

A cluster is known by its name while it runs, and when its data is in the default place; any other
by its data directory. `CLUSTER.json` makes a directory one of ours; it is the last file to go, so
that an interrupted removal can be repeated.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import CommandError, NoClusterError, UnfitEnvironmentError, UsageError
from cluster.common.files.known import known_clusters
from cluster.common.files.own_client import CLIENT_LOGS
from cluster.common.files.paths import (
    DATA_LOCK_FILE,
    DEMO_RUN_DIR,
    SPEC_FILE,
    FileLock,
    Holder,
    default_data_dir,
    holder_of_data,
    how_to_end,
    remove_empty,
)
from cluster.common.files.set_aside import undo_interrupted_recovery
from cluster.common.files.sizes import file_states
from cluster.emulator.spec import SPEC_BYTES_MAX, load_spec

_NODE: Final = re.compile(r"n([1-9][0-9]{0,9})", re.ASCII)
_MADE: Final = re.compile(
    r"archive|log-ends|message-counts|intact|cluster\.key|hosts\.json|recording|CLUSTER\.json|supervisor\.log(\.1)?|\..*\.tmp"
    rf"|timeline(\.stamp)?|ports\.json|changes\.json|started|replaced-keys|{DEMO_RUN_DIR}|{CLIENT_LOGS}"
)
"""The names that raftdeck creates in a data directory, besides its lock and its nodes' directories."""


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """A data directory that belongs to raftdeck."""

    name: str
    cluster_id: str
    data_dir: Path
    holder: Holder | None
    """Its supervisor, if it runs."""
    disk_bytes: int
    used_unix_s: float
    """When one of its files was last written."""


@dataclass(frozen=True, slots=True)
class Removed:
    """How much a removal freed, and which files it left, because raftdeck did not create them."""

    data_dir: Path
    freed_bytes: int
    left: tuple[str, ...]
    unreached: tuple[str, ...] = ()
    """Directories on hosts that Ray does not have now, or that another data directory uses."""


def find_stored(where: str) -> StoredCluster:
    """Return the cluster with a name, or in a directory. `CommandError` if there is none."""
    if os.sep in where or where in (".", ".."):
        data_dir = Path(where).expanduser().absolute()
        undo_interrupted_recovery(data_dir)
        found = look_at(data_dir)
        if found is None:
            raise UsageError(
                f"{data_dir}: not a raftdeck data directory (it has no valid {SPEC_FILE})",
            )
        return found
    with contextlib.suppress(UsageError):  # no cluster can have this name
        undo_interrupted_recovery(default_data_dir(where))
    known = known_clusters()
    places = [path for name, path in known if name == where]
    if len(places) > 1:
        raise UsageError(
            f"{len(places)} clusters are called {where!r}; name one by its directory:"
            f" {' or '.join(map(str, places))}",
        )
    found = look_at(places[0]) if places else None
    if found is None:
        names = ", ".join(dict(known)) or "none"
        raise NoClusterError(
            f"no cluster {where!r}; known: {names}; or give a directory, as ./{where}",
        )
    return found


def look_at(data_dir: Path) -> StoredCluster | None:
    """Return what a data directory contains; None if it does not belong to raftdeck."""
    document = _document(data_dir)
    if document is None:
        return None
    files = file_states(data_dir)
    return StoredCluster(
        document["name"],
        document["cluster_id"],
        data_dir,
        holder_of_data(data_dir),
        sum(file.st_blocks * 512 for file in files),
        max((file.st_mtime for file in files), default=0.0),
    )


def _document(data_dir: Path) -> dict[str, Any] | None:
    """Return the content of `CLUSTER.json`, also from other versions; None if it is not one."""
    try:
        with (data_dir / SPEC_FILE).open("rb") as file:
            document = json.loads(file.read(SPEC_BYTES_MAX))
        kinds = {name: type(document[name]) for name in ("name", "cluster_id", "nodes")}
    except OSError, ValueError, KeyError, TypeError, RecursionError:
        return None
    return document if list(kinds.values()) == [str, str, int] else None


def in_use(data_dir: Path, holder: Holder | None) -> CommandError:
    """Return the error for removing the data of a running cluster."""
    return UnfitEnvironmentError(
        f"{data_dir} is in use by {holder or 'another process'}; end it first: {how_to_end(holder)};"
        f" then: raftdeck rm {shlex.quote(str(data_dir))}",
    )


def remove_data(data_dir: Path, *, only_here: bool = False) -> Removed:
    """Remove what raftdeck created in a data directory, and the directory if it is then empty.

    `UnfitEnvironmentError`: the cluster runs, or the disk refuses.
    """
    lock = FileLock(data_dir / DATA_LOCK_FILE)
    try:
        if not lock.acquire(Holder(os.getpid(), data_dir.name, "", "", str(data_dir))):
            raise in_use(data_dir, FileLock.read_holder(lock.path))
        try:
            if (holder := holder_of_data(data_dir)) is not None:  # its lock file was removed
                raise in_use(data_dir, holder)
            return _remove(data_dir) if only_here else _remove_everywhere(data_dir)
        finally:
            lock.release()
            remove_empty(data_dir)
    except OSError as error:
        raise UnfitEnvironmentError(f"{error.filename or data_dir}: {error.strerror}") from None


def _remove_everywhere(data_dir: Path) -> Removed:
    """Remove the nodes' data from the hosts first, because only the data directory knows where it is."""
    if not (_document(data_dir) or {}).get("on") or (spec := load_spec(data_dir)) is None:
        return _remove(data_dir)
    from cluster.emulator.supervisor.hosts.placement import remove_from_hosts

    try:
        freed, lost = remove_from_hosts(spec)
    except CommandError as error:
        raise UnfitEnvironmentError(
            f"{error}. If the hosts are permanently gone, add --only-here"
        ) from None
    here = _remove(data_dir)
    away = tuple(
        f"{host}: raftdeck/hosted/{spec.cluster_id} in its XDG_STATE_HOME or ~/.local/state"
        for host in lost
    )
    return replace(here, freed_bytes=here.freed_bytes + freed, unreached=away)


def _remove(data_dir: Path) -> Removed:
    """Remove our files, `CLUSTER.json` last. So an interrupted removal can be repeated."""
    names = {path.name for path in data_dir.iterdir()} - {DATA_LOCK_FILE}
    document = _document(data_dir) or {}
    counts = [document.get("nodes"), document.get("last_node")]  # some nodes may have left
    last = max((count for count in counts if type(count) is int), default=0)
    ours = {name for name in names if _is_node(name, last) or _MADE.fullmatch(name)}
    if (link := data_dir / "n0").is_symlink() and _is_node(str(link.readlink()), last):
        ours.add(link.name)
    freed = 0
    for name in sorted(ours, key=lambda name: (name == SPEC_FILE, name)):
        path = data_dir / name
        freed += sum(found.st_blocks * 512 for found in file_states(path))
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    return Removed(data_dir, freed, tuple(sorted(names - ours)))


def _is_node(name: str, last: int) -> bool:
    found = _NODE.fullmatch(name)
    return found is not None and int(found[1]) <= last
