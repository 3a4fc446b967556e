"""`bench compression`: what the compression of batches saves and costs, on text, source code and noise.

The batches are built as a leader builds them, from puts of about 1 KiB, and written to a log as a node writes
them: one append each, four outstanding. The codecs take turns in every round. The cost is measured as CPU
time, so other programs on the machine do not matter; `cpu` includes the log's thread. `stored` is the size of
a batch in the log, divided by its size without compression.
"""

import random
import shutil
import sysconfig
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from struct import pack
from typing import Any, Final, override

from cluster.bench.harness import LEAST_S, Bench, Results, Row, Say, by_turns, medians_of, repeated
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, Ratio, judge, limit, median
from cluster.common.exits import UsageError
from node.kv.commands import encode, put
from node.raft.types import Batch, GroupId, Index, Term
from node.wire.codec import build_batch
from node.wire.compression import BatchCompression
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, Record, SyncPolicy
from wal.compression import CODECS, Codec, MissingCodecError, require

VALUE_BYTES: Final = 1024
INPUT_BYTES_MAX: Final = 16 << 20
"""How much of an input is read: sixteen batches of 1 MiB."""
OUTSTANDING: Final = 4
POLICY: Final = SyncPolicy(prepare="zero_fill")
NOISE: Final = "noise"


@dataclass(frozen=True, slots=True)
class CompressionBench(Bench):
    """How to run."""

    name = "compression"
    directory: Path
    input: Path | None = None
    """A file or a directory of files; None: the sources of the running Python."""
    batch_kib: tuple[int, ...] = (64, 1024)
    rounds: int = 5
    megabytes: int = 16
    """Uncompressed bytes per measurement."""
    least_s: float = LEAST_S

    @override
    def measure(self, say: Say) -> Results:
        """Measure every codec with every input."""
        codecs, place = list(_installed(say)), self.directory / "log"
        inputs = {_name(self.input): _read(self.input), NOISE: random.Random(1).randbytes(4 << 20)}
        rows: list[Row] = []
        for name, kib in product(inputs, self.batch_kib):
            bodies = list(_bodies(inputs[name], kib << 10, self.megabytes << 20))
            say(f"{name}, batches of {kib} KiB: {self.rounds} rounds")
            sides = {x.name.lower(): partial(_measure, place, x, bodies) for x in codecs}
            by_turns(sides, 1)  # fills the caches
            turns = {codec: partial(_turn, self, work) for codec, work in sides.items()}
            for codec, own in by_turns(turns, self.rounds).items():
                rows.append({"input": name, "batch_kib": kib, "codec": codec, **medians_of(own)})
        return Results(rows, _ratios(rows, _name(self.input)))


def _turn(bench: CompressionBench, work: Callable[[], Row]) -> Row:
    taken = repeated(work, bench.least_s, lambda row: bench.megabytes / row["mb_per_s"])
    return {name: median(row[name] for row in taken) for name in taken[0]}


def _installed(say: Say) -> Iterator[Codec]:
    for codec in CODECS.values():
        try:
            require(codec)
        except MissingCodecError as error:
            say(f"left out: {error}")
        else:
            yield codec


# ---- what is written ---------------------------------------------------------------------------


def _name(source: Path | None) -> str:
    return "python" if source is None else source.name


def _read(source: Path | None) -> bytes:
    """Return the content of a file, or of the files of a directory, up to the bound."""
    place = source or Path(sysconfig.get_path("stdlib"))
    pattern = "*" if source else "*.py"
    try:
        files = (
            [place] if place.is_file() else sorted(p for p in place.glob(pattern) if p.is_file())
        )
        content = b""
        for path in files:
            with path.open("rb") as file:
                content += file.read(INPUT_BYTES_MAX - len(content))
            if len(content) >= INPUT_BYTES_MAX:
                break
    except OSError as error:
        raise UsageError(f"{error.filename}: {error.strerror}") from None
    if len(content) < VALUE_BYTES:
        raise UsageError(f"{place}: no files of at least {VALUE_BYTES} bytes in all")
    return content


def _bodies(content: bytes, batch_bytes: int, total: int) -> Iterator[tuple[int, bytes]]:
    """Yield (count, body) of batches of puts, `total` bytes together. The input repeats."""
    offset = sent = number = 0
    while sent < total:
        entries, size = [], 0
        while size < batch_bytes:
            value = content[offset : offset + VALUE_BYTES]
            offset = offset + VALUE_BYTES if offset + VALUE_BYTES < len(content) else 0
            number += 1
            entry = encode(put(b"key %08d" % number, value), 1, number, 1)
            entries.append(entry)
            size += len(entry)
        sent += size
        yield len(entries), pack(f"<{len(entries)}I", *map(len, entries)) + b"".join(entries)


# ---- one measurement ---------------------------------------------------------------------------


def _measure(place: Path, codec: Codec, bodies: Sequence[tuple[int, bytes]]) -> Row:
    """Store compressed batches, then decompress them. The log is removed."""
    ours = BatchCompression(codec, time.thread_time_ns)
    log, _ = Log.open(OsFilesystem(), str(place), LogIdentity(bytes(16), 1), OpenOptions(POLICY))
    batches: list[Batch] = []
    waiting: deque[Any] = deque()
    try:
        wall, cpu = time.perf_counter(), time.process_time()
        index = 1
        for count, body in bodies:
            batch = build_batch((GroupId(0), Term(1), Index(index)), 0, [(count, body)], ours)
            index += count
            waiting.append(log.append([Record(batch.header, batch.body)]))
            batches.append(batch)
            if len(waiting) > OUTSTANDING:
                waiting.popleft().wait()
        for handle in waiting:
            handle.wait()
        wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    finally:
        log.abort()
        shutil.rmtree(place)
    for batch in batches:
        ours.plain(batch)
    plain = sum(64 + len(body) for _, body in bodies)
    return {
        "stored": round(sum(batch.meta.size for batch in batches) / plain, 4),
        "skipped_share": round(ours.skipped / len(batches), 2),
        "compress_ms_per_mb": round(ours.compress_ns / plain, 3),  # ms per MB is ns per byte
        "restore_ms_per_mb": round(ours.decompress_ns / plain, 3),
        "cpu_ms_per_mb": round(cpu * 1e9 / plain, 3),
        "mb_per_s": round(plain / 1e6 / wall, 3),
    }


def _ratios(rows: Sequence[dict[str, Any]], text: str) -> list[Ratio]:
    """Goals: text shrinks to half, noise does not grow, and recognising noise is cheap."""
    found: list[Ratio] = []
    largest = max(row["batch_kib"] for row in rows)
    for codec in ("lz4", "zstd"):
        mine = {
            row["input"]: row
            for row in rows
            if row["codec"] == codec and row["batch_kib"] == largest
        }
        if not mine:
            found.append(judge(f"{codec}_is_installed", None, 1.0))
            continue
        found.append(limit(f"{codec}_stored_vs_plain_of_{text}", mine[text]["stored"], 0.5))
        found.append(limit(f"{codec}_stored_vs_plain_of_noise", mine[NOISE]["stored"], 1.0))
        tried, used = mine[NOISE]["compress_ms_per_mb"], mine[text]["compress_ms_per_mb"]
        found.append(limit(f"{codec}_time_on_noise_vs_on_{text}", tried / used, 0.25))
    return found


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns: Columns = {
        "INPUT": "input",
        "BATCH KIB": "batch_kib",
        "CODEC": "codec",
        "STORED %": lambda row: 100 * row["stored"],
        "LEFT PLAIN %": lambda row: 100 * row["skipped_share"],
        "COMPRESS MS/MB": "compress_ms_per_mb",
        "RESTORE MS/MB": "restore_ms_per_mb",
        "CPU MS/MB": "cpu_ms_per_mb",
        "MB/S": "mb_per_s",
        "± %": spread_of("mb_per_s_rounds"),
    }
    return table("Size and time, relative to the uncompressed bytes", report.rows, columns)
