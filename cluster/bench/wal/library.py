"""Compares `open_wal` with the `Log` below it: the same records and policy, in short turns."""

import shutil
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.bench.harness import Say, Turns, repeated, with_rounds
from cluster.bench.wal.raw import spread
from cluster.bench.wal.variants import IDENTITY, SEGMENT_BYTES, WriteCase
from wal import Log, OpenOptions, OsFilesystem, SyncPolicy, batch_record, open_wal
from wal.policy import policy_of_text

GOAL: Final = 0.9
_CALLS: Final = 24
"""Calls of each thread in a turn. Short turns let other users of the disk delay both sides alike."""


@dataclass(frozen=True, slots=True)
class LibraryCase:
    """`threads` writers append `batch` records of 1 KiB in each call, and wait for them."""

    name: str
    policy: str = "natural"
    batch: int = 1
    threads: int = 1


CASES: Final = (
    LibraryCase("one writer"),
    LibraryCase("8 threads", threads=8),
    LibraryCase("batches of 100", batch=100),
    LibraryCase("batches of 100, inline", "driver=inline", batch=100),
    LibraryCase("buffered", "buffered"),
)


class _LogWriter:
    """The least that a program must do to append to a `Log` from several threads."""

    def __init__(self, log: Log) -> None:
        self._log, self._lock, self._next = log, threading.Lock(), 1

    def append(self, records: Sequence[bytes]) -> None:
        with self._lock:
            handle = self._log.append([batch_record(0, 1, self._next, records)])
            self._next += len(records)
        handle.wait()

    def trim(self) -> None:
        self._log.release(0, self._next - 1, 1).wait()


def compare(directory: Path, turns: Turns, say: Say) -> list[dict[str, Any]]:
    """Return a row for each case, with the records per second of both sides."""
    rows = []
    for case in CASES:
        ours, bare = zip(*_rounds(directory / "library", case, turns), strict=True)
        records = _CALLS * case.batch * case.threads
        row = {
            "section": "library",
            "case": case.name,
            "rounds": len(ours),
            "spread": spread(bare),
            **with_rounds("ours_per_s", [round(records / each, 1) for each in ours]),
            **with_rounds("bare_per_s", [round(records / each, 1) for each in bare]),
        }
        say(f"{case.name}: open_wal {row['ours_per_s']:,.0f}/s, Log {row['bare_per_s']:,.0f}/s")
        rows.append(row)
    return rows


def _rounds(place: Path, case: LibraryCase, turns: Turns) -> list[tuple[float, ...]]:
    """Return for each round the seconds of the median turn of `open_wal` and of `Log`."""
    policy = policy_of_text(case.policy, SyncPolicy(segment_bytes=SEGMENT_BYTES))
    records = WriteCase(case.batch, 1 << 10, case.batch).payloads()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, place, ignore_errors=True)
        wal = stack.enter_context(open_wal(place / "ours", policy))
        options = OpenOptions(policy, clock=time.monotonic_ns)
        log, _ = Log.open(OsFilesystem(), place / "bare", IDENTITY, options)
        stack.callback(log.abort)
        writer, pool = _LogWriter(log), stack.enter_context(ThreadPoolExecutor(case.threads))
        ours = (
            partial(wal.append_many, records) if case.batch > 1 else partial(wal.append, *records)
        )
        bare = partial(writer.append, records)

        def turn(append: Callable[[], object]) -> float:
            started = time.perf_counter()
            list(pool.map(lambda _: [append() for _ in range(_CALLS)], range(case.threads)))
            return time.perf_counter() - started

        def both() -> tuple[float, float]:
            first, second, third, fourth = map(turn, (ours, bare, bare, ours))
            wal.trim(wal.last_index)
            writer.trim()
            return (first + fourth) / 2, (second + third) / 2

        both()
        rounds = [repeated(both, max(0.05, turns.least_s / 2), sum) for _ in turns]
    return [tuple(map(statistics.median, zip(*taken, strict=True))) for taken in rounds]
