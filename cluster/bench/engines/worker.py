"""The process that loads one engine: `python -m cluster.bench.engines.worker ENGINE DIRECTORY`.

It answers each line with JSON. `node/engines/go/bench.go` does the same for the stores in Go.

    grow N      put until there are N keys, in synced batches of 100; each fifth put replaces an older key
    insert N B  put N new keys, and sync after each; a key and its value have B bytes, at most 1,024
    probe S     the median ms of a single read during S seconds, and of a single synced write
    verify      read everything, with all checks that the engine has
"""

import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Final, override

from node.engines.directory import engine_class
from node.engines.ledger import CheckedLedger, LedgerEngine
from node.engines.memory import MemoryEngine
from node.engines.protocol import Change, Engine
from node.kv.model import pack

KEY_BYTES: Final = 16
VALUE_BYTES: Final = 1_008
BATCH: Final = 100
READS: Final = 2_000
WRITES: Final = 50
SELF_TEST: Final = "self-test"
_SCATTER: Final = 0x9E3779B97F4A7C15
"""Odd, so different numbers give different keys, in a random order."""


class Thrice(MemoryEngine[bytes]):
    """The paper's example: 1 GB from the application becomes 3 GB on the disk."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._file = (directory / "copies").open("wb", buffering=0)

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Write every key and value three times."""
        self._file.write(3 * b"".join(key + (value or b"") for key, value in changes))


class Worker:
    """One engine and its load."""

    def __init__(self, name: str, directory: Path) -> None:
        self._engine: Engine[bytes] = MemoryEngine()
        if name != "memory":
            directory.mkdir(parents=True, exist_ok=True)
            self._engine = (Thrice if name == SELF_TEST else engine_class(name))(directory)
        self._directory = directory
        self._random = Random(1)
        self._noise = os.urandom(1 << 20)
        self._keys = self._puts = self._singles = 0

    def grow(self, keys: str) -> dict[str, float]:
        """Return the number of puts, and the time that the engine took for them and for its syncs."""
        before, batch_s, flush_s = self._puts, 0.0, 0.0
        while self._keys < int(keys):
            changes = [self._next_put() for _ in range(BATCH)]
            batch_s += _seconds(self._engine.batch, changes)
            flush_s += _seconds(self._engine.flush)
        return {"puts": self._puts - before, "seconds": batch_s + flush_s, "unsynced_s": batch_s}

    def insert(self, count: str, put_bytes: str) -> dict[str, float]:
        """Return the latency. The keys have negative numbers, so that `grow` and `probe` never use them."""
        times = []
        for _ in range(int(count)):
            self._singles += 1
            value = self._value()[: int(put_bytes) - KEY_BYTES]
            times.append(self._synced_put_s(key_of(-self._singles), value))
        return {"single_ms": 1e3 * statistics.median(times)}

    def probe(self, seconds: str = "0") -> dict[str, float]:
        """Return the latencies."""
        engine, end = self._engine, time.monotonic() + float(seconds)
        reads = [_seconds(engine.get, self._old_key()) for _ in range(READS)]
        while time.monotonic() < end:
            reads.append(_seconds(engine.get, self._old_key()))
        writes = [self._synced_put_s(self._old_key(), self._value()) for _ in range(WRITES)]
        return {
            "read_ms": 1e3 * statistics.median(reads),
            "write_ms": 1e3 * statistics.median(writes),
        }

    def verify(self) -> dict[str, float]:
        """Return the time for everything, and for the ledger also the cost of one proof."""
        engine = self._engine
        if not isinstance(engine, LedgerEngine):
            return {"verify_s": _seconds(lambda: sum(1 for _ in engine.snapshot()))}
        proof = engine.prove(self._old_key())
        assert not proof.flaw()
        proving = [_seconds(lambda: engine.prove(self._old_key()).flaw()) for _ in range(WRITES)]
        return {
            "verify_s": _seconds(CheckedLedger, self._directory),
            "proof_ms": 1e3 * statistics.median(proving),
            "proof_bytes": len(pack((proof.head, proof.inclusion))),
        }

    def _synced_put_s(self, key: bytes, value: bytes) -> float:
        return _seconds(self._engine.put, key, value) + _seconds(self._engine.flush)

    def _next_put(self) -> tuple[bytes, bytes]:
        self._puts += 1
        if self._puts % 5 == 0:
            return self._old_key(), self._value()
        self._keys += 1
        return key_of(self._keys - 1), self._value()

    def _old_key(self) -> bytes:
        return key_of(self._random.randrange(self._keys))

    def _value(self) -> bytes:
        start = self._random.randrange(len(self._noise) - VALUE_BYTES)
        return self._noise[start : start + VALUE_BYTES]


def key_of(number: int) -> bytes:
    """Return a key of KEY_BYTES."""
    return b"%016x" % (number * _SCATTER % (1 << 64))


def _seconds(work: Callable[..., object], *arguments: object) -> float:
    began = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - began


if __name__ == "__main__":
    worker = Worker(sys.argv[1], Path(sys.argv[2]))
    os.write(1, b"{}\n")
    for line in sys.stdin:
        verb, *words = line.split()
        os.write(1, json.dumps(getattr(worker, verb)(*words)).encode() + b"\n")
