"""Input for the demo, and its processes."""

from __future__ import annotations

import os
from pathlib import Path


def small_input(tmp_path: Path) -> Path:
    directory = tmp_path / "input"
    directory.mkdir()
    for number in range(40):
        (directory / f"file {number}.bin").write_bytes(os.urandom(number * 700))
    return directory


def processes_of(root: Path) -> list[int]:
    """Pids of processes that name this directory: nodes their run directory, supervisors both."""
    pids = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                command = (entry / "cmdline").read_bytes()
            except OSError:
                continue
            if os.fsencode(root) in command:
                pids.append(int(entry.name))
    return pids
