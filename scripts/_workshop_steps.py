"""The demonstrations of the workshop. `workshop.toml` has its steps and their texts."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from cluster.chaos.scenario import Step, load
from scripts._workshop_stage import RECORD_BYTES, Fields, LostError, Stage, Variant
from scripts.durable_kv import DurableKV
from wal import OsFilesystem, SyncPolicy
from wal.policy import TUNING
from wal.segment import offset_of_position
from wal.tools.follow import newest

CLAIMED_NAIVE: Final = 238
CLAIMED_OPTIMISED: Final = 17_857
CLAIMED_SPEEDUP: Final = 74.8
CLAIMED_RECORDS = 1_000
"""The results that the BookKeeper workshop claims, on a disk that it does not name."""
SECONDS = 0.6
"""How long the writers write to measure a rate."""
LITTLE_ROUNDS: Final = 3
"""Measurements take turns, because other programs may use the disk at the same time."""

TOGETHER: Final[Fields] = {
    "commit": "group", "sync": "fdatasync", "prepare": "recycle", "driver": "thread",
}  # fmt: skip


def store(stage: Stage) -> None:
    """Show the write-ahead rule."""
    place = stage.place()
    with DurableKV(OsFilesystem(), str(place)) as kv:
        kv.put(b"greeting", b"hello")
        kv.put_many({b"a": b"1", b"b": b"2"})
        kv.delete(b"a")
    lines = [f"{'byte':>6}  {'frame':<10}  {'entries':>7}  {'bytes':>5}"]
    for sight in newest(OsFilesystem(), str(place), 8):
        header = sight.header
        assert header is not None, "written a moment ago"
        entries = header.count or "–"
        byte = offset_of_position(sight.position)
        lines.append(f"{byte:>6}  {header.kind.name:<10}  {entries:>7}  {sight.size:>5}")
    stage.show(lines)
    with DurableKV(OsFilesystem(), str(place)) as kv:
        keys = b", ".join(sorted(kv.items())).decode()
        stage.say(
            f"Opened again, the store replays {kv.replayed} operations and has these keys: {keys}."
        )


def crash(stage: Stage) -> None:
    """Kill a writer, twice."""
    rows = []
    for name, options in (("log, then answer", []), ("answer, then log", ["--unsafe"])):
        acknowledged, found = _killed(stage.place(), options)
        while (
            options and found == acknowledged
        ):  # killed right after storing a batch: nothing was lost, so try again
            acknowledged, found = _killed(stage.place(), options)
        rows.append((name, acknowledged, found, acknowledged - found))
    stage.show(
        [f"{'':<18}  {'acknowledged':>12}  {'found':>6}  {'lost':>6}"]
        + [
            f"{name:<18}  {acked:>12,}  {found:>6,}  {lost:>6,}"
            for name, acked, found, lost in rows
        ]
    )
    if rows[0][3]:
        raise LostError(f"{rows[0][3]} acknowledged keys were lost")


def _killed(place: Path, options: Sequence[str]) -> tuple[int, int]:
    """Kill a writer. Return how many keys it acknowledged, and how many of them are in the store."""
    acknowledged = kill_writer(place, 400, options)
    with DurableKV(OsFilesystem(), str(place)) as kv:
        found = sum(kv.get(b"key %d" % n) is not None for n in range(1, acknowledged + 1))
    return acknowledged, found


def kill_writer(place: Path, after: int, options: Sequence[str] = ()) -> int:
    """Kill the writer once it has acknowledged `after` keys. Return the last number it printed."""
    command = [sys.executable, "-m", "scripts.durable_kv", "write", str(place), *options]
    root = Path(__file__).resolve().parent.parent
    writer = subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE, text=True)
    assert writer.stdout is not None
    last = 0
    try:
        for line in writer.stdout:
            last = int(line)
            if last >= after:
                break
    finally:
        writer.kill()
        rest = writer.stdout.read().split()
        code = writer.wait()
        writer.stdout.close()
    assert code == -signal.SIGKILL, f"the writer ended by itself, with {code}"
    return int(rest[-2]) if len(rest) > 1 else last  # the last line may be cut


def little(stage: Stage) -> None:
    """Measure L, λ and W."""
    lines = [
        f"{'writers (L)':>11}  {'writes/s (λ)':>12}  {'each waits (W)':>14}  {'λ × W':>6}  syncs/s"
    ]
    counts = (1, 2, 4, 8, 16)
    found: dict[int, list[tuple[float, float, float]]] = {writers: [] for writers in counts}
    for _ in range(LITTLE_ROUNDS):
        for writers in counts:
            found[writers].append(_waited(stage.place(), writers))
    shared = 0.0
    for writers, turns in found.items():
        rate, wait_s, syncs = sorted(turns)[len(turns) // 2]
        shared = rate / syncs
        lines.append(
            f"{writers:>11}  {rate:>12,.0f}  {wait_s * 1e3:>11.2f} ms  {rate * wait_s:>6.1f}"
            f"  {syncs:>7,.0f}"
        )
    stage.show(lines)
    stage.say(f"""
        λ × W is about L, as the law says. One writer gets at most 1/W writes per second, however fast the
        machine is, because it waits for one sync after another. With sixteen writers, each sync served
        {shared:.0f} of them. That is what makes a log fast.
    """)


def _waited(place: Path, writers: int) -> tuple[float, float, float]:
    """Return writes per second, mean wait in seconds, and syncs per second."""
    waits: list[float] = []
    spans: list[float] = []
    # On a busy machine threads take long to start and to end. That time has fewer writers, so it does not count.
    ready = threading.Barrier(writers)
    with DurableKV(OsFilesystem(), str(place)) as kv:
        kv.put(b"first", b"")
        before = kv.log.stats().syncs

        def write(number: int) -> None:
            ready.wait()
            began, turn = time.perf_counter(), 0
            while not turn or time.perf_counter() - began < SECONDS:
                turn += 1
                asked = time.perf_counter()
                kv.put(b"%d" % number, b"%d" % turn * 100)
                waits.append(time.perf_counter() - asked)
            spans.append(time.perf_counter() - began)

        threads = [
            threading.Thread(target=write, args=(number,), daemon=True) for number in range(writers)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        spent = sum(spans) / writers
        syncs = max(1, kv.log.stats().syncs - before) / spent
    return len(waits) / spent, sum(waits) / len(waits), syncs


def naive(stage: Stage) -> None:
    """Show what one fsync per record costs."""
    stage.say(f"""
        The naive log writes one record, calls fsync, and then writes the next one. Here are records of 1 KiB
        on this disk. (The BookKeeper workshop measured {CLAIMED_NAIVE}/s.)
    """)
    (trial,) = stage.compare([Variant("naive")])
    stage.say(f"""
        {trial.records:,} records, {trial.syncs:,} syncs: {1e3 / trial.rate:.2f} ms each. Disk and processor are idle
        most of that time, because they wait for each other. How can this be faster and still as safe?
    """)


def compare(stage: Stage, **variants: Fields) -> None:
    """Measure changes of the naive log. The others are compared with the first."""
    stage.compare([Variant(name, changes) for name, changes in variants.items()])


def together(stage: Stage) -> None:
    """Measure all optimisations together, with the numbers of the BookKeeper workshop."""
    variants = [Variant("naive"), Variant("all together", TOGETHER)]
    slow, fast = stage.compare(variants, records=CLAIMED_RECORDS)
    lines = [
        f"{'':<18}  {'claimed':>9}  {'measured here':>13}",
        f"{'naive, records/s':<18}  {CLAIMED_NAIVE:>9,}  {slow.rate:>13,.0f}",
        f"{'all, records/s':<18}  {CLAIMED_OPTIMISED:>9,}  {fast.rate:>13,.0f}",
        f"{'speed-up':<18}  {CLAIMED_SPEEDUP:>8.1f}×  {fast.rate / slow.rate:>12.1f}×",
        f"{'fsyncs':<18}  {'1000 → 10':>9}  {f'{slow.syncs} → {fast.syncs}':>13}",
        f"{'calls to the OS':<18}  {'~4000→20':>9}  {f'{slow.calls} → {fast.calls}':>13}",
    ]
    stage.show(lines)


def tuning(stage: Stage) -> None:
    """Measure the settings of the BookKeeper workshop's tuning guide."""
    lines = [
        f"{'':<16}  {'buffer':>7}  {'batch':>6}  {'longest wait':>12}  {'writes/s':>8}  {'each waits':>10}"
    ]
    for name, row in {"natural": {}, **TUNING}.items():
        variant = Variant(name, row, base={})
        rate, wait_s = _eight(stage.place(), variant.policy())
        told = (
            f"{row.get('gather_bytes', 0) >> 10:>4} KiB  {row.get('gather_records', 0):>6}"
            f"  {row.get('gather_us', 0) / 1e3:>9.0f} ms"
            if row
            else f"{'–':>7}  {'–':>6}  {'–':>12}"
        )
        lines.append(f"{name:<16}  {told}  {rate:>8,.0f}  {wait_s * 1e3:>7.1f} ms")
    stage.show(lines)


def _eight(place: Path, policy: SyncPolicy) -> tuple[float, float]:
    with DurableKV(OsFilesystem(), str(place), policy) as kv:
        kv.put(b"first", b"")
        waits: list[float] = []
        began = time.perf_counter()

        def write(number: int) -> None:
            asked = began
            while asked - began < SECONDS or not waits:
                asked = time.perf_counter()
                kv.put(b"%d" % number, b"x" * RECORD_BYTES)
                waits.append(time.perf_counter() - asked)

        threads = [threading.Thread(target=write, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return len(waits) / (time.perf_counter() - began), sum(waits) / len(waits)


def others(stage: Stage) -> None:
    """Compare four other systems."""
    rows = [
        ("", "BookKeeper", "Kafka", "PostgreSQL", "RocksDB"),
        ("group commit", "2 ms or 512 KiB", "by batch size", "natural; +delay", "natural, ≤ 1 MiB"),
        ("fsync", "each group", "off by default", "each commit", "off by default"),
        ("durability by", "sync, 3 copies", "copies", "sync", "sync on request"),
        ("prepared files", "16 MiB steps", "optional", "zeros, recycled", "recycling opt."),
        ("direct I/O", "no", "no", "no", "optional"),
        ("fsync thread", "yes, marker", "background", "walwriter", "no; pipelined"),
        ("page cache", "dropped", "is the design", "kept", "bytes_per_sync"),
    ]
    widths = [max(len(row[column]) for row in rows) for column in range(5)]
    stage.show(
        [
            "  ".join(f"{cell:<{width}}" for cell, width in zip(row, widths, strict=True))
            for row in rows
        ]
    )


def onwards(stage: Stage) -> None:
    """Show the conclusion."""
    stage.show(
        [
            "raftdeck demo                      five nodes, each with such a log; nodes are killed",
            "raftdeck bench replication         what Raft costs compared with a bare pipe",
            "raftdeck wal dump --hex DIR        any node's log, frame by frame",
            "raftdeck wal convert DIR FILE      the same log as a CWal file, and back",
        ]
    )


_SHOWS: Final[tuple[Callable[..., None], ...]] = (
    compare,
    store,
    crash,
    little,
    naive,
    together,
    tuning,
    others,
    onwards,
)
STEPS: Final = load(Path(__file__).with_name("workshop.toml")).step


def present(step: Step, stage: Stage) -> None:
    """Say the text of a step, run its demonstration, and say the conclusion."""
    if step.say:
        stage.say(step.say)
    {show.__name__: show for show in _SHOWS}[step.show](stage, **step.using)
    if step.then:
        stage.say(step.then)
