"""Lets every engine grow through the paper's sizes, and measures it from outside.

Write amplification has three layers: the user's bytes, the bytes that the process gave to the kernel (`wchar`),
and the sectors that the device wrote between two `sync`s. The device also counts all other programs. The
`write_bytes` of proc(5) count dirty pages of the cache, for LMDB many times too many, so batches do not use them.

The paper makes single puts. A store grows in batches, which is much faster, and takes single synced puts at
each size. Each sync writes whole pages, which `wchar` does not show. These stores only append, so here
`write_bytes` is usable: `single_pages` has the store's own pages, and `single_device` adds the file system's.

The bench also syncs one byte of a mapped file, which shows the size of the kernel's folios. They decide the cost of a
sync from BadgerDB 3 on; version 2 appended with `write`.
"""

import contextlib
import mmap
import os
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, override

import psutil

from cluster.bench.children import Child
from cluster.bench.engines.worker import KEY_BYTES, SELF_TEST, VALUE_BYTES
from cluster.bench.harness import LEAST_ROUNDS, Bench, Needs, Results, Row, Say, by_turns, temporary
from cluster.bench.report import Ratio, judge, limit, median, quotient, required
from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.kind.engines import require_engine
from node.config import BADGER, ENGINES_WITHOUT_GO
from node.engines.go_program import program_path
from node.system.counters import (
    device_written_bytes,
    dirtied_bytes,
    unshared_bytes,
    written_bytes,
)

SIZES_GB: Final = (16, 24, 32, 40, 48, 64)
VERDICT_SCALE_MAX: Final = 512
"""The verdicts that come with raftdeck use this scale. A run with smaller stores gives none."""
BADGER_DEFAULTS: Final = "badger-defaults"
"""BadgerDB with the paper's options. It is the only store that never syncs a put."""
PEERS: Final = ("badger", "bbolt", "ledger-go", BADGER_DEFAULTS)
"""They get their load in Go, so BadgerDB's figures lack the cost of a node's socket."""
PAPER_STORES: Final = ("ledger", "ledger-go", "badger", "rocksdb-blob", BADGER_DEFAULTS)
"""The paper's two stores and their stand-ins. Only these take single puts."""
SINGLE_BYTES: Final = 500
"""A single put, with its key. The paper's tables name no size."""
OTHER_SINGLE_BYTES: Final = (16, 1_024)
"""They show how much the size matters: that of the paper's example program, and that of the batched puts."""
PUT_BYTES: Final = KEY_BYTES + VALUE_BYTES
SELF_TEST_KEYS: Final = 50_000
SETTLED_S: Final = 0.1
"""An engine that has written nothing for so long has finished its compactions."""
WAKE_UP_BYTES: Final = 1_024
"""Less counts as nothing: the threads of an idle BadgerDB wake each other with writes of 8 bytes."""
GROW_S_MAX: Final = 6 * 3_600
_SECTOR_BYTES: Final = 512
_UNSYNCED_FACTOR: Final = 10
"""A store without syncs takes so many times the single puts, or the last folio of its file would decide."""
_MAPPED_BYTES: Final = 32 << 20


@dataclass(frozen=True, slots=True)
class EnginesBench(Bench):
    """The stores have 1/`scale` of the paper's sizes. The paper has six samples of each.

    At each size, a store serves reads for `read_s` seconds, and takes `single_puts` synced puts.
    """

    name = "engines"
    directory: Path
    scale: int = 256
    rounds: int = 6
    names: Sequence[str] = ENGINES_WITHOUT_GO
    single_puts: int = 1_000
    read_s: float = 0.2

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        for name in ("ledger", *self.names):
            require_engine(BADGER if name in PEERS else name)
        largest = SIZES_GB[-1] * 10**9 // self.scale
        if 2 * largest > psutil.virtual_memory().available:
            raise UnfitEnvironmentError(
                f"a store of {largest / 1e9:.1f} GB is too large for the engine memory; raise --scale",
            )
        return Needs(5 * largest, linux=True)

    @property
    @override
    def is_quick(self) -> bool:
        """See `Bench`."""
        return self.rounds < LEAST_ROUNDS or self.scale > VERDICT_SCALE_MAX

    @override
    def measure(self, say: Say) -> Results:
        """Measure a store that writes everything three times, and then the engines."""
        with _store(SELF_TEST, self.directory) as store:
            rows = [{"section": SELF_TEST, **store.grow(SELF_TEST_KEYS)}]
        rows[0]["mapped_sync_bytes"] = mapped_sync_bytes(self.directory)
        taken = by_turns({x: partial(_grown, x, self, say) for x in self.names}, self.rounds, say)
        for sample, stores in enumerate(zip(*taken.values(), strict=True), 1):
            rows += ({"section": "store", "sample": sample, **row} for row in chain(*stores))
        return Results(rows, _ratios(rows), {"scale": self.scale})


def mapped_sync_bytes(directory: Path) -> int:
    """Return what the kernel writes to sync one byte that is appended in a mapped file, as BadgerDB's logs are.

    It is a page, or a whole folio: read-ahead makes those larger while a file is filled in order.
    """
    with tempfile.TemporaryFile(dir=directory) as file:
        file.truncate(2 * _MAPPED_BYTES)
        with mmap.mmap(file.fileno(), 0) as mapped:
            for _ in range(_MAPPED_BYTES // mmap.PAGESIZE):
                mapped.write(bytes(mmap.PAGESIZE - 1))
            counts = []
            for _ in range(5):
                mapped.flush()
                before = dirtied_bytes(os.getpid())
                mapped.write_byte(1)
                counts.append(dirtied_bytes(os.getpid()) - before)
    return min(counts)  # some also have the block with the file's time


def _grown(name: str, bench: EnginesBench, say: Say) -> list[Row]:
    say(name)
    rows, singles = [], bench.single_puts * (_UNSYNCED_FACTOR if name == BADGER_DEFAULTS else 1)
    with _store(name, bench.directory) as store:
        for size_gb in SIZES_GB:
            row = store.grow(size_gb * 10**9 // bench.scale // PUT_BYTES)
            row |= store.child.ask(f"probe {bench.read_s}") | {"engine": name, "paper_gb": size_gb}
            rows.append(row | {"memory_mb": unshared_bytes(store.child.pid) / 1e6})
            if name in PAPER_STORES:
                rows[-1] |= _single_puts(store, singles, size_gb)
            if name == BADGER_DEFAULTS:
                rows[-1]["life_pages"] = store.life_pages()
        if name not in PEERS:
            rows[-1] |= store.child.ask("verify", GROW_S_MAX)
    if name in (BADGER, BADGER_DEFAULTS):  # `wchar` does not count writes to mapped files
        return [row | {"kernel": None, "single_kernel": None} for row in rows]
    return rows


def _single_puts(store: _Store, count: int, size_gb: int) -> Row:
    row = store.insert(count, SINGLE_BYTES)
    if size_gb == SIZES_GB[-1]:
        for put_bytes in OTHER_SINGLE_BYTES:
            other = store.insert(count, put_bytes)
            row |= {
                f"{name}_{put_bytes}": other[name] for name in ("single_pages", "single_device")
            }
    return row


class _Store:
    """A worker, and the sums of all that it wrote while it grew."""

    def __init__(self, child: Child, directory: Path) -> None:
        self.child = child
        self._directory = directory
        self._sums: Counter[str] = Counter()
        self._inserted_bytes = 0

    def grow(self, keys: int) -> dict[str, Any]:
        sums = self._sums
        sums.subtract(self._written())
        sums.update(self.child.ask(f"grow {keys}", GROW_S_MAX))
        sums.update(self._written())
        user_bytes = sums["puts"] * PUT_BYTES
        stored = sum(path.stat().st_blocks * _SECTOR_BYTES for path in self._directory.iterdir())
        return {
            "user_mb": user_bytes / 1e6,
            "kernel": round(sums["kernel"] / user_bytes, 3),
            "device": round(sums["device"] / user_bytes, 3) if "device" in sums else None,
            "space": stored / (keys * PUT_BYTES + self._inserted_bytes),
            "puts_per_s": quotient(sums["puts"], sums["seconds"]),
            "unsynced_puts_per_s": quotient(sums["puts"], sums["unsynced_s"]),
        }

    def insert(self, count: int, put_bytes: int) -> dict[str, Any]:
        """Measure single synced puts. They do not count in the sums of `grow`."""
        before, user_bytes = self._written(), count * put_bytes
        row = {"single_device": None, **self.child.ask(f"insert {count} {put_bytes}", GROW_S_MAX)}
        for layer, after in self._written().items():
            row[f"single_{layer}"] = round((after - before[layer]) / user_bytes, 3)
        self._inserted_bytes += user_bytes
        return row

    def life_pages(self) -> float:
        """Return the amplification of all puts so far. Unlike a short series, it has the flushes of an LSM tree."""
        user_bytes = self._sums["puts"] * PUT_BYTES + self._inserted_bytes
        return round(dirtied_bytes(self.child.pid) / user_bytes, 3)

    def _written(self) -> dict[str, int]:
        pid, total = self.child.pid, -WAKE_UP_BYTES
        while total + WAKE_UP_BYTES <= (
            total := (kernel := written_bytes(pid)) + dirtied_bytes(pid)
        ):
            time.sleep(SETTLED_S)
        os.sync()
        device = device_written_bytes(self._directory)
        own = {"kernel": kernel, "pages": dirtied_bytes(pid)}
        return own if device is None else own | {"device": device}


@contextlib.contextmanager
def _store(name: str, parent: Path) -> Iterator[_Store]:
    directory = parent / name
    program = program_path() if name in PEERS else None
    command = ["bench"] if program else ["-m", f"{__package__}.worker"]
    command += [name, str(directory)]
    with temporary(directory), Child(name, command, parent / "errors", program=program) as child:
        child.hear()
        yield _Store(child, directory)


def _ratios(rows: Sequence[dict[str, Any]]) -> list[Ratio]:
    ledger = [
        row for row in rows[1:] if (row["engine"], row["paper_gb"]) == ("ledger", SIZES_GB[-1])
    ]
    device = rows[0]["device"]
    return [
        required(limit("self_test_error_kernel", abs(rows[0]["kernel"] - 3), 0.01)),
        limit("self_test_error_device", device and abs(device - 3), 0.1, disturbed=True),
        judge(
            "ledger_entries_per_s", median(row["unsynced_puts_per_s"] for row in ledger), 100_000
        ),
        judge("ledger_synced_entries_per_s", median(row["puts_per_s"] for row in ledger), None),
    ]
