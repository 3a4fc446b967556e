"""The two renames with which `raftdeck recover` replaces a data directory, and what happens if only one is done.

    DIR  →  DIR.before-recovery          DIR.recovered-ID  →  DIR

After a kill or a power cut between them there is no DIR, and `up` would create an empty cluster in its place. So the
new directory first gets a file with the name to which the old one goes, and the next command undoes the first rename.
"""

import glob
import os
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.paths import DATA_LOCK_FILE, FileLock
from wal.common.system.sync import sync_path

ASIDE: Final = "before-recovery"
"""The old directory of cluster `deck` becomes `deck.before-recovery`."""
REPLACES_FILE: Final = "REPLACES"
"""In the new directory, until it has taken the place of the old one."""


def recovered_path(data_dir: Path, old_cluster_id: str) -> Path:
    """Return where `recover` makes the new cluster, before that takes the place of the old one."""
    return data_dir.with_name(f"{data_dir.name}.recovered-{old_cluster_id[:8]}")


def has_run(made: Path) -> bool:
    """Tell whether somebody has started a directory that an interrupted `recover` left. It may have new writes."""
    return (made / "supervisor.log").exists() or FileLock.is_held(made / DATA_LOCK_FILE)


def undo_interrupted_recovery(data_dir: Path) -> None:
    """Put the old directory back if `recover` ended between its renames. Raises `UnfitEnvironmentError`."""
    if os.path.lexists(data_dir):
        return
    for made in data_dir.parent.glob(f"{glob.escape(data_dir.name)}.recovered-*"):
        try:
            aside = data_dir.with_name((made / REPLACES_FILE).read_text("utf-8"))
        except OSError, ValueError:
            continue  # it is not from `recover`, or that had not reached the renames
        if not aside.name.startswith(f"{data_dir.name}.{ASIDE}") or not aside.is_dir():
            continue
        if FileLock.is_held(aside / DATA_LOCK_FILE):
            raise UnfitEnvironmentError(f"{data_dir} is being recovered, or {aside} is in use")
        try:
            aside.rename(data_dir)
            sync_path(data_dir.parent)
        except OSError as error:
            if isinstance(error, FileNotFoundError) and data_dir.is_dir():
                return  # another command was faster
            raise UnfitEnvironmentError(
                f"raftdeck recover was interrupted, and {aside} cannot be put back"
                f" ({error.strerror}); rename it to {data_dir}"
            ) from None
        import logging  # not at the top, because every `up` loads this module
        import shutil

        text = f"raftdeck recover was interrupted; {data_dir} has its old data again"
        if has_run(made):
            text += f", and {made} stays, because it has run since"
        else:
            shutil.rmtree(made, ignore_errors=True)
        logging.getLogger(__name__).warning("%s", text)
        return
