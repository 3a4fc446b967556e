"""The variants of our log in `bench wal`: a policy (`wal.policy`) and a way to append records.

All variants of one shape write the same data. The time includes encoding, but not opening the log, preparing
its file and removing it.
"""

import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from cluster.bench.harness import mean_seconds, timed
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, batch_record
from wal.common.quantiles import quantile
from wal.faults.faults import FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.frame import frame_size
from wal.policy import SyncPolicy, policy_of_text

Giving = Literal["each", "together", "periods"]
"""each: every record is a separate append, and after a batch of them the caller waits. together: a batch
of records is one append, encoded once, as a leader does. periods: as each, and after a batch the caller
asks for a flush (CWal's SYNC_PERIOD)."""

IDENTITY: Final = LogIdentity(bytes(16), 1)
SEGMENT_BYTES: Final = 16 << 20
"""With this size, segments are reused after 32 MiB, and four spare files have 64 MiB."""
_WARM_RECORD: Final = bytes(1 << 20)
_TIMEOUT_S: Final = 60.0
SETTLING_FLUSHES: Final = 4
"""Segments are released one at a time, between other jobs. The warm-up leaves one or two."""
NAIVE: Final = "naive"
ALL_TOGETHER: Final = "all together"


@dataclass(frozen=True, slots=True)
class WriteCase:
    """What is written: the number and size of the records, `batch` of them at a time."""

    records: int
    record_bytes: int
    batch: int

    def payloads(self) -> list[bytes]:
        """Return the records. Their bytes do not matter, but the number of objects does."""
        source = os.urandom(self.record_bytes + 64)
        return [source[i % 64 : i % 64 + self.record_bytes] for i in range(self.records)]


@dataclass(frozen=True, slots=True)
class Variant:
    """A named policy and a way of appending. `{batch}` and `{bytes}` in the policy come from the shape."""

    name: str
    policy: str
    giving: Giving = "each"
    sync_delay_us: int = 0
    """Every sync takes so much longer, as on a slower disk."""

    def policy_for(self, shape: WriteCase) -> SyncPolicy:
        """Return the policy for a shape."""
        size = frame_size(shape.record_bytes + 4) * shape.batch
        text = self.policy.format(batch=max(1, shape.batch), bytes=size)
        return policy_of_text(text, SyncPolicy(segment_bytes=SEGMENT_BYTES))


VARIANTS: Final[tuple[Variant, ...]] = (
    Variant(NAIVE, "naive"),
    Variant("buffered, no sync", "naive,commit=buffered"),
    Variant("group by count", "naive,commit=group,driver=thread,gather_records={batch},gather_us=50000"),
    Variant("group by bytes", "naive,commit=group,driver=thread,gather_bytes={bytes},gather_us=50000"),
    Variant("group by time, 1 ms", "naive,commit=group,driver=thread,gather_us=1000"),
    Variant("natural groups", "naive,commit=group,driver=thread"),
    Variant("one append per batch", "naive,commit=group", "together"),
    Variant("fallocate", "naive,prepare=fallocate"),
    Variant("zero_fill", "naive,prepare=zero_fill"),
    Variant("recycle", "naive,prepare=recycle"),
    Variant("fdatasync", "naive,sync=fdatasync"),
    Variant("o_dsync", "naive,sync=o_dsync"),
    Variant("o_direct", "naive,io=direct"),
    Variant("thread", "naive,driver=thread"),
    Variant("pipeline", "naive,commit=group,driver=pipeline,job_records_max=2"),
    Variant("page cache dropped", "naive,page_cache=drop"),
    Variant("as a node does", "natural"),
    Variant("balanced", "balanced"),
    Variant("low_latency", "low_latency"),
    Variant("high_throughput", f"high_throughput,fill_step_bytes={SEGMENT_BYTES}"),
    Variant("all, O_DIRECT", "driver=inline,io=direct", "together"),
    Variant("all, O_DSYNC", "driver=inline,sync=o_dsync", "together"),
    Variant(ALL_TOGETHER, "driver=inline", "together"),
)  # fmt: skip
"""The naive log, the naive log with one optimisation, and combinations. The last one is compared with
the goals of the workshop: a batch per append, one write and one fdatasync, in a reused file."""
BY_NAME: Final = {variant.name: variant for variant in VARIANTS}
CASE: Final = WriteCase(1_000, 1 << 10, 100)
"""From the BookKeeper workshop: 1,000 records, batches of 100. The workshop does not name their size."""


@dataclass(frozen=True, slots=True)
class Sample:
    """One turn. If it wrote its records several times, `seconds` is the mean, and the counts are of the first."""

    seconds: float
    records: int
    writes: int
    syncs: int
    """Calls of fsync or fdatasync; none with O_DSYNC."""
    others: int
    wait_p50_us: float
    """Time from the append of a batch's last record to its acknowledgement, median."""
    missing: tuple[str, ...] = ()

    @property
    def per_s(self) -> float:
        """Records per second."""
        return self.records / self.seconds

    @property
    def calls(self) -> int:
        """System calls on files that are written."""
        return self.writes + self.syncs + self.others


@contextmanager
def fresh_log(
    directory: Path, policy: SyncPolicy, sync_delay_us: int = 0
) -> Iterator[tuple[Log, OsFilesystem, int]]:
    """Give a new log after its warm-up, and the next index. Its directory is removed afterwards.

    With "recycle", its current segment is a reused file.
    """
    fs, board = OsFilesystem(), FaultBoard()
    disk = FaultFilesystem(fs, board) if sync_delay_us else fs
    log, _ = Log.open(disk, str(directory), IDENTITY, OpenOptions(policy, clock=time.monotonic_ns))
    try:
        index = 1
        log.append([batch_record(0, 1, index, [b"warm"])])
        while policy.prepare == "recycle" and not log.stats().segments_recycled:
            index += 1
            log.append([batch_record(0, 1, index, [_WARM_RECORD])])
            log.flush().wait(_TIMEOUT_S)
            log.release(0, index - 1, 1)
        for _ in range(SETTLING_FLUSHES):
            log.flush().wait(_TIMEOUT_S)
        board.delay_syncs(sync_delay_us)
        yield log, fs, index + 1
    finally:
        log.abort()
        shutil.rmtree(directory, ignore_errors=True)


def sustained(
    log: Log, index: int, shape: WriteCase, write: Callable[[int], float], least_s: float
) -> float:
    """Repeat `write`, which gets its first index and returns its seconds. Return their mean.

    Old records are released as in a node, so that the log can reuse segments. That counts in the time.
    """
    released = index

    def once() -> float:
        nonlocal index, released
        seconds = 0.0
        if (index - released) * shape.record_bytes >= SEGMENT_BYTES // 2:
            began, released = time.perf_counter(), index
            log.release(0, index - 1, 1)
            log.flush().wait(_TIMEOUT_S)
            seconds = time.perf_counter() - began
        seconds += write(index)
        index += shape.records
        return seconds

    return mean_seconds(once, least_s)


def run(
    directory: Path,
    variant: Variant,
    shape: WriteCase,
    payloads: Sequence[bytes],
    least_s: float = 0.0,
) -> Sample:
    """Write the payloads to a new log in `directory`: once, and then again for `least_s`."""
    waits: list[float] = []

    def calls() -> tuple[int, int, int]:
        return fs.calls.writes, fs.calls.syncs, fs.calls.others

    def write(first: int) -> float:
        seconds, own = timed(write_all, log, variant, shape, payloads, first)
        waits.extend(own)
        counts.append(calls())
        return seconds

    with fresh_log(directory, variant.policy_for(shape), variant.sync_delay_us) as (log, fs, index):
        counts = [calls()]
        seconds = sustained(log, index, shape, write, least_s)
        missing = tuple(each.capability for each in log.stats().missing)
    writes, syncs, others = (b - a for a, b in zip(counts[0], counts[1], strict=True))
    middle = (quantile(waits, 0.5) or 0.0) * 1e6
    return Sample(seconds, shape.records, writes, syncs, others, middle, missing)


def write_all(
    log: Log, variant: Variant, shape: WriteCase, payloads: Sequence[bytes], index: int
) -> list[float]:
    """Write the payloads as a variant does. Return the waiting time for each batch (s)."""
    waits: list[float] = []
    for start in range(0, shape.records, shape.batch):
        batch = payloads[start : start + shape.batch]
        singles = {"each": len(batch) - 1, "together": 0, "periods": len(batch)}[variant.giving]
        for number, payload in enumerate(batch[:singles], index + start):
            log.append([batch_record(0, 1, number, [payload])])
        rest = batch[singles:]
        last = [batch_record(0, 1, index + start + singles, rest)] if rest else []
        started = time.perf_counter()
        (log.append(last) if last else log.flush()).wait(_TIMEOUT_S)
        waits.append(time.perf_counter() - started)
    return waits
