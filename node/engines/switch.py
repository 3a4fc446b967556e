"""Clears away the files of another engine when a node starts with a new one (`raftdeck tune --engine`).

An engine only caches what the snapshot and the log hold, so the new one is built from those, as after a power cut.
The old files go only after the snapshot has been read without an error. A ledger also holds its history, which no
other engine takes over, so it is kept under a new name.
"""

import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

from node.config import NodeConfig
from node.engines.directory import ENGINE_DIRECTORY, engine_in
from node.engines.protocol import FORMAT
from node.formats import has_known_format
from wal.filesystem import OsFilesystem

ENDED: Final = ".ended-"
"""`GROUP.ended-1` is the first ledger that a group has left behind."""


def clear_other_engines(
    config: NodeConfig, verify: Callable[[int], None], tell: Callable[[str], None]
) -> None:
    """Remove each group's engine files if they belong to another engine than `config.engine`. A ledger is renamed.

    First, `verify(group)` must confirm the group's snapshot, from which the new engine is built; it raises an error
    if that is damaged. `tell` gets a message for each change. Raises `NewerFormatError`, OSError.
    """
    parent = config.data_dir / ENGINE_DIRECTORY
    if not parent.exists():
        return
    for group in range(config.groups):
        path = parent / str(group)
        old = engine_in(path)
        if not old or old == config.engine:
            continue
        has_known_format(path, FORMAT)  # raises for a newer format, whose files must stay
        verify(group)
        # Remove the state file durably first. Without it, a start after a crash does not trust half-removed files.
        path.with_suffix(".state").unlink(missing_ok=True)
        OsFilesystem().sync_dir(str(parent))
        change = f"group {group}: the engine changes from {old} to {config.engine}"
        if old == "ledger":
            tell(f"{change}; the ledger stays in {_keep(path)}")
        else:
            shutil.rmtree(path)
            tell(change)


def _keep(ledger: Path) -> Path:
    """Rename a ledger durably to the first free name `GROUP.ended-N`, and return that path."""
    names = (ledger.with_suffix(f"{ENDED}{number}") for number in count(1))
    kept = ledger.rename(next(name for name in names if not name.exists()))
    OsFilesystem().sync_dir(str(ledger.parent))
    return kept
