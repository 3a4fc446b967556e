"""Lets every engine grow through the paper's sizes, and measures it from outside.

Write amplification has three layers: the user's bytes, the bytes that the process gave to the kernel (`wchar`),
and the sectors that the device wrote between two `sync`s. The device also counts all other programs. The
`write_bytes` of proc(5) are not used: they count dirty pages of the cache, for LMDB many times too many.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import Child, running
from cluster.bench.engines.worker import KEY_BYTES, SELF_TEST, VALUE_BYTES
from cluster.bench.report import (
    BenchReport,
    Ratio,
    commit,
    judge,
    limit,
    median,
    quotient,
    required,
)
from cluster.spec import require_extra
from cluster.supervisor.children.processes import module_environment
from cluster.system.exits import UnfitEnvironmentError
from node.config import DISK_ENGINES, ENGINES

SIZES_GB: Final = (16, 24, 32, 40, 48, 64)
PEERS: Final = ("badger", "bbolt")
PUT_BYTES: Final = KEY_BYTES + VALUE_BYTES
SELF_TEST_KEYS: Final = 50_000
SETTLED_S: Final = 0.1
"""An engine that has written nothing for so long has finished its compactions."""
GROW_S_MAX: Final = 6 * 3_600
_SECTOR_BYTES: Final = 512
_PACKAGES: Final = "golang-go golang-github-dgraph-io-badger-dev golang-github-coreos-bbolt-dev"


@dataclass(frozen=True, slots=True)
class Settings:
    """The stores have 1/`scale` of the paper's sizes. The paper has six samples of each."""

    directory: Path
    scale: int = 256
    rounds: int = 6
    names: Sequence[str] = ENGINES


def engines(settings: Settings, say: Callable[[str], None]) -> BenchReport:
    """Run the bench. Raises `CommandError`."""
    for _, _, library in DISK_ENGINES.values():
        require_extra("engines", library)
    largest = SIZES_GB[-1] * 10**9 // settings.scale
    if 2 * largest > psutil.virtual_memory().available:
        raise UnfitEnvironmentError(
            f"a store of {largest / 1e9:.1f} GB is too large for the engine memory; raise --scale",
        )
    with running(settings.directory, 5 * largest, say) as facts:
        if set(PEERS) & set(settings.names):
            say("building BadgerDB and bbolt")
            _build_peers(settings.directory)
        rows = [{"section": SELF_TEST, **self_test(settings.directory)}]
        for sample in range(1, settings.rounds + 1):
            for name in settings.names:
                say(f"round {sample} of {settings.rounds}: {name}")
                rows += [
                    {"section": "store", "sample": sample, **row} for row in _grown(name, settings)
                ]
    return BenchReport("engines", rows, _ratios(rows), facts | {"scale": settings.scale}, commit())


def self_test(directory: Path) -> dict[str, Any]:
    """Measure a store that writes everything three times."""
    with _store(SELF_TEST, directory) as store:
        return store.grow(SELF_TEST_KEYS)


def _grown(name: str, settings: Settings) -> Iterator[dict[str, Any]]:
    with _store(name, settings.directory) as store:
        for size_gb in SIZES_GB:
            row = store.grow(size_gb * 10**9 // settings.scale // PUT_BYTES)
            row |= store.child.ask("probe") | {"engine": name, "paper_gb": size_gb}
            memory = psutil.Process(store.child.pid).memory_info()
            row["memory_mb"] = (memory.rss - memory.shared) / 1e6  # mapped files are page cache
            if size_gb == SIZES_GB[-1] and name not in PEERS:
                row |= store.child.ask("verify", GROW_S_MAX)
            yield row


class _Store:
    """A worker, and the sums of all that it wrote while it grew."""

    def __init__(self, child: Child, directory: Path) -> None:
        self.child = child
        self._directory = directory
        self._sums: Counter[str] = Counter()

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
            "space": stored / (keys * PUT_BYTES),
            "puts_per_s": quotient(sums["puts"], sums["seconds"]),
            "unsynced_puts_per_s": quotient(sums["puts"], sums["unsynced_s"]),
        }

    def _written(self) -> dict[str, int]:
        process, kernel = psutil.Process(self.child.pid), -1
        while kernel != (kernel := process.io_counters().write_chars):
            time.sleep(SETTLED_S)
        os.sync()
        device = self._directory.stat().st_dev
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        if not counters.exists():  # tmpfs, overlayfs, btrfs
            return {"kernel": kernel}
        return {"kernel": kernel, "device": int(counters.read_text().split()[6]) * _SECTOR_BYTES}


@contextlib.contextmanager
def _store(name: str, parent: Path) -> Iterator[_Store]:
    directory = parent / name
    directory.mkdir()
    program = parent / "peers" if name in PEERS else None
    command = [*([] if program else ["-m", "cluster.bench.engines.worker"]), name, str(directory)]
    child = Child(
        name, command, parent / "errors", environment=module_environment(), program=program
    )
    try:
        child.hear()
        yield _Store(child, directory)
    finally:
        child.end()
        shutil.rmtree(directory)


def _build_peers(directory: Path) -> None:
    go, words = shutil.which("go"), "there is no go"
    if go is not None:
        command = [
            go,
            "build",
            "-o",
            str(directory / "peers"),
            str(Path(__file__).with_name("peers.go")),
        ]
        environment = os.environ | {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return
        words = done.stderr.partition("\n")[0]
    raise UnfitEnvironmentError(f"--peers: {words}; on Debian, run: apt install {_PACKAGES}")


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
