"""The paper's two Go programs, step by step in Python, with their mistakes.

Neither syncs a file, and neither uses a network. We sync after their clock has stopped, to see what they left out.
As printed, neither is valid Go: the first returns outside of
its function, and the second takes three results from functions that have two.
"""

import random
import threading
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.bench.harness import timed
from node.limits import MIB
from wal.common.system.sync import sync

MESSAGES: Final = (
    "Initial Configuration",
    "Updated Configuration",
    "Service Restart",
    "Backup Completed",
)
LINES: Final = 1_000
FILES: Final = 5
WRITES: Final = 10_000
ENTRY_BYTES: Final = 128


@dataclass(frozen=True, slots=True)
class Printed:
    """A figure that a program prints as "MB/s", and the bytes and time behind it."""

    program: str
    step: str
    printed: float
    size: int
    seconds: float
    sync_seconds: float = 0.0
    """How much longer it took until the bytes were on the disk."""


def smr(directory: Path) -> Iterator[Printed]:
    """Append a message to three lists in memory. Then time an unrelated file, in lines per second."""
    for message in MESSAGES:
        time.sleep(random.randrange(100) / 1e3)  # its network; it is not timed
        nodes: list[list[str]] = [[], [], []]
        threads = [threading.Thread(target=node.append, args=(message,)) for node in nodes]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        size, seconds, sync_seconds = _written(
            directory / "testfile.txt", (b"Line %d\n" % n for n in range(LINES))
        )
        yield Printed("SMR", message, LINES / seconds, size, seconds, sync_seconds)


def wal(directory: Path) -> Iterator[Printed]:
    """Write five files one after the other, then one with entries of random sizes. It has no nodes."""
    files = [
        _written(directory / f"wal_log_{n}.log", _entries([ENTRY_BYTES] * WRITES))
        for n in range(FILES)
    ]
    size, seconds = sum(file[0] for file in files), sum(file[1] for file in files)
    sync_seconds = sum(file[2] for file in files)
    yield Printed("WAL", f"{FILES} files", size / seconds / MIB, size, seconds, sync_seconds)
    sizes = (random.randrange(64, 1_024) for _ in range(WRITES))
    size, seconds, sync_seconds = _written(directory / "random_wal.log", _entries(sizes))
    yield Printed("WAL", "random sizes", size / seconds / MIB, size, seconds, sync_seconds)


def _entries(sizes: Iterable[int]) -> Iterator[bytes]:
    for number, size in enumerate(sizes):
        yield b"LogEntryID-%d-Timestamp-%d-Data-%s\n" % (number, time.time_ns(), bytes(size))


def _written(path: Path, lines: Iterable[bytes]) -> tuple[int, float, float]:
    """Write each line with a system call of its own, as Go's `os.File` does.

    Return the bytes, their seconds, and the seconds of a sync after them.
    """
    began = time.monotonic()
    with path.open("wb", buffering=0) as file:
        size = sum(map(file.write, lines))
        seconds = time.monotonic() - began
        sync_seconds, _ = timed(sync, file.fileno())
    path.unlink()
    return size, seconds, sync_seconds
