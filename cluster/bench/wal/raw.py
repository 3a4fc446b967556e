"""Compares our log with the bare disk: the same bytes, written by a simple loop, by turns.

The records are encoded before, because a leader encodes a batch once for all nodes, and a follower never
does. So the benchmark measures the time from `append` to the acknowledgement, and the time of recovery.
"""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

from cluster.bench.harness import (
    Row,
    Say,
    Turns,
    by_turns,
    mean_seconds,
    repeated,
    timed,
    with_rounds,
)
from cluster.bench.report import median
from cluster.bench.wal import bare as wal_bare
from cluster.bench.wal.variants import IDENTITY, WriteCase, fresh_log, sustained
from wal import Log, OsFilesystem, Record, RecordHeader, SyncPolicy, batch_record, recover
from wal.common.installation import PREFIX
from wal.frame import FramePrefix, frame_head, padding_for
from wal.policy import Prepare
from wal.segment import segment_name

SEGMENT_BYTES: Final = 64 << 20
SPARES: Final = 4
SLICE_BLOCKS_MAX: Final = 32
"""The first block after the other side's turn takes twice the CPU time, because its code is no longer in
the caches."""
SLICE_BYTES_MAX: Final = SEGMENT_BYTES // 4
"""At most one slice in four begins a segment, which the bare loop never does."""
BLOCKS: Final[Mapping[str, int]] = {"4KiB": 4 << 10, "64KiB": 64 << 10, "1MiB": 1 << 20}
PREPARATIONS: Final[tuple[Prepare, ...]] = ("append", "fallocate", "zero_fill", "recycle")
_FRAME_BYTES: Final = 96 + 4
"""Prefix, header, and the length of the only entry."""
_TIMEOUT_S: Final = 60.0
_BATCH_ENTRIES: Final = 256
"""Entries of 1 KiB in a batch. A node makes such batches from a thousand pending puts in four requests,
the client's default."""


class Feed:
    """Consecutive batches of one size. The body is always the same, and its CRC is computed once."""

    def __init__(self, block_bytes: int, index: int, entries: int = 1) -> None:
        """`block_bytes` is the size of a frame with one entry."""
        self._record = batch_record(0, 1, 1, [os.urandom(block_bytes - _FRAME_BYTES)] * entries)
        self._header = RecordHeader.unpack(self._record.header)
        self.index = index

    def records(self, count: int) -> list[Record]:
        """Return the next batches."""
        made, header = [], self._header
        for _ in range(count):
            packed = RecordHeader(
                kind=header.kind,
                count=header.count,
                term=1,
                base_index=self.index,
                payload_len=header.payload_len,
                payload_crc=header.payload_crc,
            ).pack()
            made.append(Record(packed, self._record.body))
            self.index += header.count
        return made

    def buffers(self) -> list[bytes]:
        """Return the bytes that the log writes for one of them."""
        record = self._record
        prefix = FramePrefix(1, 2, 3, 96 + len(record.body))
        parts = [frame_head(*prefix, record.header), bytes(record.body)]
        padding = padding_for(len(record.body))
        return [*parts, padding] if padding else parts


def raw_limit(directory: Path, turns: Turns, bytes_each: int, say: Say) -> list[dict[str, Any]]:
    """Write blocks one by one, each with a sync: our log inline, and `pwritev` with `fdatasync`.

    Both take turns every few blocks, so that other programs that write to the disk delay them alike. A
    round has the rates of its median slice. A segment begins once in 64 MiB, so this is in few slices, and
    in no median.
    """
    rows = []
    policy = SyncPolicy(segment_bytes=SEGMENT_BYTES, spare_segments_max=SPARES, driver="inline")
    with (
        fresh_log(directory / "raw", policy) as (log, _, index),
        closing(wal_bare.Ring(directory / "bare", SEGMENT_BYTES)) as ring,
    ):
        feed = Feed(1 << 20, index)
        for name, size in BLOCKS.items():
            feed = Feed(size, feed.index)
            blocks = min(SLICE_BLOCKS_MAX, SLICE_BYTES_MAX // size)
            count = max(128, min(1_024, bytes_each // size)) // blocks * blocks
            ours, bare, totals = [], [], []
            for _ in turns:
                work = partial(_by_slices, log, ring, feed, count, blocks)
                taken = repeated(work, turns.least_s, lambda slices: sum(map(min, slices)))
                our_slices, bare_slices = zip(*chain(*taken), strict=True)
                ours.append(statistics.median(our_slices))
                bare.append(statistics.median(bare_slices))
                totals.append(statistics.fmean(bare_slices))
            rows.append(
                {
                    "section": "raw",
                    "case": name,
                    "bytes": size,
                    "count": count,
                    "rounds": len(totals),
                    **_rate("ours_per_s", blocks, ours),
                    **_rate("bare_per_s", blocks, bare),
                    **_rate("ours_mb_per_s", blocks * size / 1e6, ours),
                    **_rate("bare_mb_per_s", blocks * size / 1e6, bare),
                    "spread": spread(totals),
                }
            )
            row = rows[-1]
            say(f"raw, {name}: ours {row['ours_per_s']:,.0f}/s, bare {row['bare_per_s']:,.0f}/s")
    return rows


def _by_slices(
    log: Log, ring: wal_bare.Ring, feed: Feed, count: int, blocks: int
) -> list[tuple[float, float]]:
    """Write `count` blocks on each side, `blocks` at a time in turns. Return the seconds of both."""
    _stock_up(log, feed)
    records, buffers = feed.records(count), feed.buffers()
    slices = []
    for start in range(0, count, blocks):
        bare_first = start // blocks % 2 == 0
        bare = ring.write(buffers, blocks) if bare_first else 0.0
        ours = _write(log, records[start : start + blocks])
        slices.append((ours, bare or ring.write(buffers, blocks)))
    return slices


def _stock_up(log: Log, feed: Feed) -> None:
    """Make sure that the log has spare segments for a round. This is not measured."""
    large = Feed(1 << 20, feed.index)
    if log.stats().spares < 2:
        # Many at once, because each new segment uses a spare.
        for record in large.records(3 * SEGMENT_BYTES >> 20):
            log.append([record]).wait(_TIMEOUT_S)
    feed.index = large.index
    log.release(0, feed.index - 1, 1)
    log.flush().wait(_TIMEOUT_S)


def _write(log: Log, records: Sequence[Record]) -> float:
    started = time.perf_counter()
    for record in records:
        log.append([record]).wait(_TIMEOUT_S)
    return time.perf_counter() - started


def preparations(directory: Path, turns: Turns, count: int, say: Say) -> list[dict[str, Any]]:
    """Write blocks of 4 and 64 KiB, each with a sync, into space that was prepared in four ways."""

    def turn(prepare: Prepare, size: int, blocks: int) -> float:
        policy = SyncPolicy(segment_bytes=16 << 20, prepare=prepare, driver="inline")
        with fresh_log(directory / "prepared", policy) as (log, _, index):
            feed, shape = Feed(size, index), WriteCase(blocks, size, 1)
            return sustained(
                log, index, shape, lambda _: _write(log, feed.records(blocks)), turns.least_s
            )

    rows = []
    for name in ("4KiB", "64KiB"):
        size = BLOCKS[name]
        blocks = min(count, (8 << 20) // size)
        taken = by_turns({str(x): partial(turn, x, size, blocks) for x in PREPARATIONS}, turns)
        row: Row = {
            "section": "prepare",
            "case": name,
            "bytes": size,
            "rounds": len(taken["append"]),
        }
        for prepare, seconds in taken.items():
            row |= _rate(prepare, blocks, seconds)
        rows.append(row)
        told = ", ".join(f"{prepare} {row[prepare]:,.0f}/s" for prepare in taken)
        say(f"prepared blocks, {name}: {told}")
    return rows


def append_cost(directory: Path, turns: Turns) -> dict[str, Any]:
    """Return the CPU time of appending 100 bytes in batches of 100, with the write.

    `entry`: a batch is one record, and its encoding counts. `frame`: a batch is an append of 100 encoded
    records, as in a node with many groups. The log is buffered, because a sync takes the same CPU time
    for any data, and clears the caches.
    """
    shape = WriteCase(20_000, 100, 100)
    payloads = shape.payloads()
    costs: dict[str, list[float]] = {"entry": [], "frame": []}
    policy = SyncPolicy(segment_bytes=16 << 20, driver="inline", commit="buffered")
    for _ in turns:
        with fresh_log(directory / "cost", policy) as (log, _, index):
            started = time.process_time()
            for start in range(0, shape.records, 100):
                batch = batch_record(0, 1, index + start, payloads[start : start + 100])
                log.append([batch])
            costs["entry"].append(time.process_time() - started)
        with fresh_log(directory / "cost", policy) as (log, _, index):
            records = [batch_record(0, 1, index + i, [each]) for i, each in enumerate(payloads)]
            started = time.process_time()
            for start in range(0, shape.records, 100):
                log.append(records[start : start + 100])
            costs["frame"].append(time.process_time() - started)
    row = {"section": "cost", "case": "100 B, batches of 100", "rounds": len(costs["entry"])}
    for name, taken in costs.items():
        row[f"us_per_{name}"] = round((median(taken) or 0) / shape.records * 1e6, 3)
    return row | {"spread": spread(costs["entry"])}


@contextmanager
def written(directory: Path, total_bytes: int, entries: int) -> Iterator[Path]:
    """Give the directory of a log of this size, in batches of 1 KiB entries."""
    place = directory / "written"
    policy = SyncPolicy(segment_bytes=SEGMENT_BYTES, commit="buffered", prepare="append")
    with fresh_log(place, policy) as (log, _, first):
        feed, done = Feed((1 << 10) + _FRAME_BYTES, first, entries), 0
        while done < total_bytes:
            handle = log.append(feed.records(1))
            done += handle.size
            if log.queued_bytes > SEGMENT_BYTES:
                handle.wait(_TIMEOUT_S)
        log.flush().wait(_TIMEOUT_S)
        log.abort()
        yield place


def recovery(directory: Path, turns: Turns, total_bytes: int, say: Say) -> list[dict[str, Any]]:
    """Recover a log, and compare with reading and checksumming the same bytes. Both use the page cache."""
    rows = []
    for case, entries, size in (
        ("256 KiB batches", _BATCH_ENTRIES, total_bytes),
        ("64 KiB batches", 64, total_bytes // 4),
        ("1 KiB batches", 1, total_bytes // 8),
    ):
        with written(directory, size, entries) as place:
            found = recover(OsFilesystem(), str(place), IDENTITY)
            paths = [place / segment_name(number) for number in sorted(found.segments)]
            read = sum(path.stat().st_size for path in paths)
            sides = {
                "ours": partial(mean_seconds, partial(_recovery_s, place), turns.least_s),
                "bare": partial(mean_seconds, partial(_reading_s, paths), turns.least_s),
            }
            ours, bare = by_turns(sides, turns).values()
            rows.append(
                {
                    "section": "recovery",
                    "case": case,
                    "rounds": len(ours),
                    "bytes": read,
                    "frames": found.frames,
                    **_rate("ours_mb_per_s", read / 1e6, ours),
                    **_rate("bare_mb_per_s", read / 1e6, bare),
                    "spread": spread(bare),
                }
            )
            say(
                f"recovery, {case}: ours {rows[-1]['ours_mb_per_s']:,.0f} MB/s, reading and"
                f" checksumming {rows[-1]['bare_mb_per_s']:,.0f} MB/s"
            )
    return rows


def _recovery_s(place: Path) -> float:
    return timed(recover, OsFilesystem(), str(place), IDENTITY)[0]


def _reading_s(paths: Sequence[Path]) -> float:
    return wal_bare.read_and_checksum(paths)[0]


_VERIFY: Final = f"""\
import sys
from {PREFIX}wal import OsFilesystem
from {PREFIX}node.system.counters import peak_rss_bytes
from {PREFIX}wal.tools.survey import recovered
try:
    recovered(OsFilesystem(), sys.argv[1])
finally:
    print(peak_rss_bytes())
"""


def scan(directory: Path, total_bytes: int, say: Say) -> dict[str, Any]:
    """Verify a large log in its own process, and return the memory that this took."""
    with written(directory, total_bytes, _BATCH_ENTRIES) as place:
        started = time.perf_counter()
        command = [sys.executable, "-P", "-c", _VERIFY, str(place)]
        child = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        seconds = time.perf_counter() - started
    row = {
        "section": "scan",
        "case": f"{total_bytes / 2**30:.2g} GiB",
        "bytes": total_bytes,
        "seconds": round(seconds, 3),
        "rss_mb": round(int(child.stdout) / 1e6, 1),
        "exit_code": child.returncode,
    }
    say(f"scan of {row['case']}: {seconds:.1f} s, {row['rss_mb']} MB resident")
    return row


def _rate(name: str, amount: float, seconds: Sequence[float]) -> Row:
    return with_rounds(name, [round(amount / each, 1) for each in seconds])


def spread(seconds: Sequence[float]) -> float:
    """Return the slowest round divided by the fastest one, which shows the influence of other programs."""
    return round(max(seconds) / max(min(seconds), 1e-9), 2)
