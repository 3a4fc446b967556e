"""The two renames with which `raftdeck recover` replaces a data directory, and what happens if only one is done.

    DIR  →  DIR.before-recovery          DIR.recovered-ID  →  DIR

After a kill or a power cut between them there is no DIR, and `up` would create an empty cluster in its place. ID
is from the id of the old cluster, so the two directories identify that state. The next command undoes the first rename.
"""

from __future__ import annotations

import glob
import json
import logging
import os
import shutil
from pathlib import Path
from typing import Final

from cluster.system.exits import UnfitEnvironmentError
from cluster.system.paths import DATA_LOCK_FILE, SPEC_FILE, FileLock
from wal.common.system.sync import sync_path

ASIDE: Final = "before-recovery"
"""The old directory of cluster `deck` becomes `deck.before-recovery`."""


def recovered_path(data_dir: Path, old_cluster_id: str) -> Path:
    """Return where `recover` makes the new cluster, before that takes the place of the old one."""
    return data_dir.with_name(f"{data_dir.name}.recovered-{old_cluster_id[:8]}")


def undo_interrupted_recovery(data_dir: Path) -> None:
    """Put the old directory back if `recover` ended between its renames. Raises `UnfitEnvironmentError`."""
    if os.path.lexists(data_dir):
        return
    for aside in data_dir.parent.glob(f"{glob.escape(data_dir.name)}.{ASIDE}*"):
        try:
            made = recovered_path(
                data_dir, json.loads((aside / SPEC_FILE).read_bytes())["cluster_id"]
            )
        except (OSError, ValueError, KeyError, TypeError, RecursionError):
            continue  # `recover` has read this file, so it did not rename this directory
        if not made.is_dir():
            continue
        if FileLock.is_held(aside / DATA_LOCK_FILE):
            raise UnfitEnvironmentError(f"{data_dir} is being recovered, or {aside} is in use")
        try:
            aside.rename(data_dir)
            sync_path(data_dir.parent)
        except OSError as error:
            raise UnfitEnvironmentError(
                f"raftdeck recover was interrupted, and {aside} cannot be put back"
                f" ({error.strerror}); rename it to {data_dir}"
            ) from None
        shutil.rmtree(made, ignore_errors=True)
        logging.getLogger(__name__).warning(
            "raftdeck recover was interrupted; %s has its old data again", data_dir
        )
        return
