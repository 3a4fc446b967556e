"""What pre-allocation does to files that grow side by side: their extents, and how evenly they take writes."""

import contextlib
import fcntl
import os
import time
from functools import partial
from pathlib import Path
from struct import Struct
from typing import Final

from cluster.bench.harness import Row, Turns, by_turns, repeated, temporary
from cluster.bench.report import median, rounded
from wal import OsFilesystem
from wal.common.quantiles import quantile
from wal.policy import TUNING

FILES: Final = 4
BLOCK_BYTES: Final = TUNING["balanced"]["gather_bytes"]
FILE_BYTES: Final = TUNING["balanced"]["fill_step_bytes"]
_FS_IOC_FIEMAP: Final = 0xC020660B
_FIEMAP: Final = Struct("QQIIII")
"""Linux's `struct fiemap`: start, length, flags, extents found, room for extents, and a reserved field."""


def extents(path: Path) -> int | None:
    """Return the number of pieces that a file has on the disk, or None if its file system does not tell."""
    with path.open("rb") as file, contextlib.suppress(OSError):
        answer = fcntl.ioctl(file, _FS_IOC_FIEMAP, _FIEMAP.pack(0, 2**64 - 1, 0, 0, 0, 0))
        return int(_FIEMAP.unpack(answer)[3])
    return None


def compare(directory: Path, turns: Turns, file_bytes: int = FILE_BYTES) -> list[Row]:
    """Return a row for files that grow with each write, and one for files that are allocated at once."""

    def turn(allocated_bytes: int) -> dict[str, float | None]:
        work = partial(_fill, directory / "fragments", file_bytes, allocated_bytes)
        passes = repeated(work, turns.least_s, lambda taken: sum(taken[0]))
        waits_us = [1e6 * seconds for waits, _ in passes for seconds in waits]
        return {
            "extents": median(count for _, count in passes),
            "wait_p50_us": quantile(waits_us, 0.5),
            "wait_p99_us": quantile(waits_us, 0.99),
        }

    sides = {"growing": partial(turn, 0), "pre-allocated": partial(turn, file_bytes)}
    return [
        {"section": "fragments", "case": case}
        | {name: rounded(median(sample[name] for sample in taken), 1) for name in taken[0]}
        for case, taken in by_turns(sides, turns).items()
    ]


def _fill(
    directory: Path, file_bytes: int, allocated_bytes: int
) -> tuple[list[float], float | None]:
    """Write synced blocks to each file in turn. Return the seconds of each block, and the extents of a file."""
    fs, block, waits = OsFilesystem(), os.urandom(BLOCK_BYTES), []
    paths = [directory / str(number) for number in range(FILES)]
    with temporary(directory), contextlib.ExitStack() as stack:
        files = [
            stack.enter_context(contextlib.closing(fs.open(str(x), create=True))) for x in paths
        ]
        for offset in range(0, file_bytes, BLOCK_BYTES):
            for file in files:
                began = time.perf_counter()
                if allocated_bytes and not offset:
                    file.allocate(0, allocated_bytes)
                file.pwritev([block], offset)
                file.sync()
                waits.append(time.perf_counter() - began)
        return waits, median(map(extents, paths))
