"""Other logs for Python programs, measured with the same records if they are installed.

They are SQLite in WAL mode, LMDB, and the WAL of RocksDB (rocksdict). Each one syncs every commit. They are
whole databases and also update an index. So the ratio shows what a log alone saves, not which one is better.
"""

import sqlite3
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from cluster.bench.harness import Say, Turns, by_turns, mean_seconds, temporary, with_rounds
from cluster.bench.wal.variants import WriteCase
from wal.common.extras import ExtraError, install_hint, require

Peer = Callable[[Path, Sequence[bytes], int], float]
"""Write records into a new directory, with this many per commit. Return the seconds of the writing."""

_MAP_BYTES: Final = 1 << 28


def _sqlite(directory: Path, records: Sequence[bytes], batch: int) -> float:
    with closing(sqlite3.connect(directory / "log.db", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("PRAGMA synchronous=FULL")
        database.execute("CREATE TABLE log (id INTEGER PRIMARY KEY, data BLOB)")
        started = time.perf_counter()
        for group in _groups(records, batch):
            database.execute("BEGIN")
            database.executemany("INSERT INTO log (data) VALUES (?)", [(data,) for data in group])
            database.execute("COMMIT")
        return time.perf_counter() - started


def _lmdb(directory: Path, records: Sequence[bytes], batch: int) -> float:
    lmdb: Any = import_module("lmdb")
    with lmdb.open(str(directory), map_size=_MAP_BYTES) as environment:
        number = 0
        started = time.perf_counter()
        for group in _groups(records, batch):
            with environment.begin(write=True) as transaction:
                for data in group:
                    transaction.put(number.to_bytes(8, "big"), data, append=True)
                    number += 1
        return time.perf_counter() - started


def _rocksdb(directory: Path, records: Sequence[bytes], batch: int) -> float:
    rocksdict: Any = import_module("rocksdict")
    options = rocksdict.WriteOptions()
    options.sync = True
    database = rocksdict.Rdict(str(directory / "rocks"), rocksdict.Options(raw_mode=True))
    try:
        database.set_write_options(options)
        number = 0
        started = time.perf_counter()
        for group in _groups(records, batch):
            together = rocksdict.WriteBatch(raw_mode=True)
            for data in group:
                together.put(number.to_bytes(8, "big"), data)
                number += 1
            database.write(together)
        return time.perf_counter() - started
    finally:
        database.close()


PEERS: Final[Mapping[str, tuple[str, Peer]]] = {
    "SQLite WAL": ("sqlite3", _sqlite),
    "LMDB": ("lmdb", _lmdb),
    "RocksDB": ("rocksdict", _rocksdb),
}
"""Name → the module that it needs, and its loop."""


def peers(
    directory: Path, turns: Turns, shape: WriteCase, ours: Peer, say: Say
) -> list[dict[str, Any]]:
    """Measure our log and every other installed one.

    They take turns, with one record and with a batch at a time.
    """
    for module, _ in PEERS.values():
        with suppress(ExtraError):  # the missing ones are named below
            require("engines", module)
    installed = {name: run for name, (module, run) in PEERS.items() if find_spec(module)}
    payloads, rows = shape.payloads(), []
    runs: dict[str, Peer] = {"ours": ours, **installed}

    def turn(name: str, batch: int) -> float:
        with temporary(directory / "peer") as place:
            return runs[name](place, payloads, batch)

    for batch in (1, shape.batch):
        sides = {x: partial(mean_seconds, partial(turn, x, batch), turns.least_s) for x in runs}
        for name, seconds in by_turns(sides, turns).items():
            rate = with_rounds("ops_per_s", [round(shape.records / x, 1) for x in seconds])
            rows.append(
                {
                    "section": "peers",
                    "case": name,
                    "batch": batch,
                    "record_bytes": shape.record_bytes,
                    "rounds": len(seconds),
                    **rate,
                }
            )
            say(f"peers, {batch} per commit: {name} {rate['ops_per_s']:,.0f}/s")
    absent = [name for name in PEERS if name not in installed]
    if absent:
        say(f"peers that are not installed: {', '.join(absent)}; {install_hint('engines')}")
    return rows


def _groups(records: Sequence[bytes], batch: int) -> Iterator[Sequence[bytes]]:
    for start in range(0, len(records), batch):
        yield records[start : start + batch]
