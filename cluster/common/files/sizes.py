"""How much a directory holds, and how long nodes may take to load that at their start, or to stop."""

import contextlib
import os
from pathlib import Path
from typing import Final

from wal.common.devices import Disk

_SYNCS_MAX: Final = 30
"""Of a start or a stop."""
_QUEUED_BYTES: Final = 32 << 20
"""Two of the largest writes of a log."""
_STOP_MS_MAX: Final = 20_000
GIB_BYTES: Final = 1 << 30
LOAD_S_PER_GIB: Final = 30.0
"""Nodes load a gibibyte in a few seconds on a quiet machine, and several times slower on a busy one."""
LOAD_S_MAX: Final = 300.0


def file_states(path: Path) -> list[os.stat_result]:
    """Return the state of every file at or below a path. Links are not followed."""
    if path.is_symlink() or not path.is_dir():
        return [path.lstat()]
    found = []
    for root, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # a running node removed it meanwhile
                found.append(os.lstat(os.path.join(root, name)))
    return found


def reading_allowance_s(node_dir: Path, disk: Disk) -> float:
    """Return how much longer a start may take on an emulated disk: for all files, and for its small operations."""
    try:
        stored = sum(file.st_size for file in file_states(node_dir.resolve())) if disk else 0
    except OSError:
        stored = 0
    return (2 * disk.busy_ns(stored) + _SYNCS_MAX * (disk.busy_ns(4096) + disk.sync_ns)) / 1e9


def writing_allowance_ms(disk: Disk) -> int:
    """Return how much longer a clean stop may take on an emulated disk."""
    needed_ns = disk.busy_ns(_QUEUED_BYTES) + _SYNCS_MAX * disk.sync_ns
    return min(needed_ns // 1_000_000, _STOP_MS_MAX)


def load_allowance_s(data_dir: Path) -> float:
    """Return how much longer a start may take for the data of all nodes, which share the machine."""
    try:
        stored = sum(file.st_size for file in file_states(data_dir.resolve()))
    except OSError:  # the start itself reports a directory that cannot be read
        return 0.0
    return min(stored // GIB_BYTES * LOAD_S_PER_GIB, LOAD_S_MAX)
