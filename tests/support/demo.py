"""Input for the demo, and its processes."""

import random
from pathlib import Path

from tests.support.homes import processes_naming


def small_input(tmp_path: Path) -> Path:
    directory = tmp_path / "input"
    directory.mkdir()
    for number in range(40):
        (directory / f"file {number}.bin").write_bytes(
            random.Random(number).randbytes(number * 700)
        )
    return directory


def processes_of(root: Path) -> list[int]:
    """Pids of processes that name this directory: nodes their run directory, supervisors both."""
    return processes_naming(str(root))
