"""Decides when the cluster's own load must stop, so that a forgotten one neither fills a disk nor wears it out.

The load overwrites its keys, so most clusters stop growing by themselves. The engine `ledger` and a long retention
do not.
"""

import shutil
from pathlib import Path
from typing import Final

from cluster.common.files.sizes import file_states
from cluster.emulator.status.knobs import Knobs

UNATTENDED_S: Final = 15 * 60
GROWTH_BYTES_MAX: Final = 1 << 30
"""For each node. With the default settings, a node's log and snapshots need about half of it."""
FREE_BYTES_MIN: Final = 2 << 30
"""Several seconds of the fastest load. On a small file system, a tenth of its size is enough."""
CHECK_INTERVAL_S: Final = 1.0


class LoadGuard:
    """Watches a cluster's data directory and its knobs, the settings that a user changes while it runs."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._knobs = Knobs()
        """The knobs at the last call, to notice changes."""
        self._knobs_changed_s = 0.0
        self._next_check_s = 0.0
        self._first_bytes = 0
        """The size of the cluster's files when the load was switched on."""
        self._nodes = 0
        """How many nodes have existed since then. The files of a removed node stay."""

    def reason_to_stop(self, knobs: Knobs, now_s: float) -> str:
        """Return why the load must stop; empty if it may go on. Call it regularly, also while the load is off.

        The load stops if nobody has changed a knob for long, if the disk is nearly full, or if the files grew too
        much.
        """
        if knobs.load and not self._knobs.load:  # just switched on: growth is measured from here
            self._first_bytes = self._stored_bytes()
            self._nodes = knobs.nodes
        else:  # each added node raises the allowance, and a removed one does not lower it
            self._nodes += max(0, knobs.nodes - self._knobs.nodes)
        if knobs != self._knobs:
            self._knobs = knobs
            self._knobs_changed_s = now_s
            self._next_check_s = now_s
        if not knobs.load or now_s < self._next_check_s:
            return ""
        self._next_check_s = now_s + CHECK_INTERVAL_S
        if now_s - self._knobs_changed_s >= UNATTENDED_S:
            return f"no knob was changed for {UNATTENDED_S // 60} minutes"
        disk = shutil.disk_usage(self._data_dir)
        if disk.free < min(FREE_BYTES_MIN, disk.total // 10):
            return f"the disk has only {disk.free >> 20:,} MiB free"
        grown = self._stored_bytes() - self._first_bytes
        if grown > GROWTH_BYTES_MAX * self._nodes:
            return f"the cluster's files have grown by {grown >> 20:,} MiB"
        return ""

    def _stored_bytes(self) -> int:
        """Return the disk space that the cluster's files occupy. `st_blocks` counts units of 512 bytes."""
        return sum(file.st_blocks * 512 for file in file_states(self._data_dir.resolve()))
