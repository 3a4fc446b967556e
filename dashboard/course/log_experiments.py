"""The experiments about one write-ahead log, on the disk of the lab: the BookKeeper workshop, measured.

An experiment yields the lines that the learner sees. A *policy* (`SyncPolicy`) says how the log batches and syncs.
"""

import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta

from cluster.common.exits import CommandError, Exit
from cluster.common.text import widths
from cluster.emulator.supervisor.children.environment import module_environment
from dashboard.course.durable_kv import DurableKV
from dashboard.course.lab import Lab
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, SyncPolicy, batch_record
from wal.common.system.files import cached_bytes
from wal.policy import TUNING, policy_of_text
from wal.segment import offset_of_position
from wal.tools.follow import newest

RECORD_BYTES: Final = 1024
BATCH: Final = 100
"""The workshop writes records of 1 KiB, a hundred at a time."""
ROUNDS: Final = 3
"""Measurements take turns, because other programs may use the disk at the same time."""
SECONDS: Final = 0.6
"""How long writers write to measure a rate."""
SEGMENT_BYTES: Final = 16 << 20
RECYCLED_BYTES: Final = 4 << 20
"""Recycled segments are small, because the measurement must first fill and release a few of them."""
OWNER: Final = LogIdentity(b"workshop-of-logs", 1)
BAR: Final = 8

Policies = Annotated[dict[str, str], Meta(min_length=1, max_length=20)]
"""The name of each row, and its policy as `raftdeck up --wal` takes it."""


# ---- a store that must not forget --------------------------------------------------------------


def store(lab: Lab) -> Iterator[str]:
    """Write three times to a store, show its log, and open it again."""
    directory = lab.place()
    with DurableKV(OsFilesystem(), str(directory)) as kv:
        kv.put(b"greeting", b"hello")
        kv.put_many({b"a": b"1", b"b": b"2"})
        kv.delete(b"a")
    yield f"{'byte':>6}  {'frame':<10}  {'entries':>7}  {'bytes':>5}"
    # One row for each of the log's newest frames, up to eight.
    for sight in newest(OsFilesystem(), str(directory), 8):
        header = sight.header
        assert header is not None, "written a moment ago"
        byte = offset_of_position(sight.position)
        yield f"{byte:>6}  {header.kind.name:<10}  {header.count or '–':>7}  {sight.size:>5}"
    with DurableKV(OsFilesystem(), str(directory)) as kv:
        keys = b", ".join(sorted(kv.items())).decode()
        yield f"opened again: {kv.replayed} operations replayed; the keys are: {keys}"


def crash(lab: Lab, first: Annotated[str, Meta(pattern="^(log|answer)$")]) -> Iterator[str]:
    """Kill a writer three times, and count the acknowledged keys that are lost."""
    lost = 0
    for _ in range(3):
        directory = lab.place()
        # `first` says what the writer does first. With --unsafe, it answers before the key is in the log.
        acknowledged = kill_writer(directory, 1_500, ["--unsafe"] if first == "answer" else [])
        with DurableKV(OsFilesystem(), str(directory)) as kv:
            found = sum(
                kv.get(b"key %d" % number) is not None for number in range(1, acknowledged + 1)
            )
        lost += acknowledged - found
        yield f"kill -9: {acknowledged:>6,} keys acknowledged, {found:>6,} found"
    yield f"lost: {lost:,}"


def kill_writer(place: Path, after: int, options: Sequence[str] = ()) -> int:
    """Run a process that writes keys to a store in `place`, and kill it once it has acknowledged `after` keys.

    It prints the number of each acknowledged key. Return the last number that is certainly complete.
    """
    command = [sys.executable, "-P", "-m", DurableKV.__module__, "write", str(place), *options]
    last = 0
    with subprocess.Popen(
        command, env=module_environment(), stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as writer:
        assert writer.stdout is not None
        try:
            for line in writer.stdout:
                if (last := int(line)) >= after:
                    break
        finally:
            writer.kill()
        unread = writer.stdout.read().split()  # it went on writing until the signal arrived
    if writer.returncode != -signal.SIGKILL:
        raise CommandError(Exit.UNFIT, f"the writer ended by itself, with {writer.returncode}")
    return int(unread[-2]) if len(unread) > 1 else last  # the last line may be cut


# ---- writers that wait -------------------------------------------------------------------------


def little(lab: Lab) -> Iterator[str]:
    """Measure L, λ and W."""
    # Little's law says L = λ × W: the number of waiting writers is the rate of writes times the wait of each.
    results: dict[int, list[tuple[float, float, float]]] = {
        writers: [] for writers in (1, 2, 4, 8, 16)
    }
    for _ in range(ROUNDS):
        for writers, rounds in results.items():
            rounds.append(_measure_writers(lab.place(), writers, None))
    yield f"{'writers (L)':>11}  {'writes/s (λ)':>12}  {'each waits (W)':>14}  {'λ × W':>6}  syncs/s"
    for writers, rounds in results.items():
        rate, wait_s, syncs = sorted(rounds)[len(rounds) // 2]  # the round with the median rate
        yield (
            f"{writers:>11}  {rate:>12,.0f}  {wait_s * 1e3:>11.2f} ms  {rate * wait_s:>6.1f}"
            f"  {syncs:>7,.0f}"
        )


def tuning(lab: Lab) -> Iterator[str]:
    """Measure the settings of the workshop's tuning guide with eight writers."""
    yield f"{'':<16}  {'batch':>6}  {'timer':>7}  {'writes/s':>8}  {'each waits':>10}"
    rates = {}
    for name in ("natural", *TUNING):
        policy = policy_of_text(name)
        rates[name], wait_s, _ = _measure_writers(lab.place(), 8, policy)
        timer = f"{policy.gather_us / 1e3:.0f} ms" if policy.gather_us else "–"
        yield (
            f"{widths.ljust(name, 16)}  {policy.gather_records or '–':>6}  {timer:>7}  {rates[name]:>8,.0f}"
            f"  {wait_s * 1e3:>7.1f} ms"
        )
    yield f"the most writes per second: {max(rates, key=rates.__getitem__)}"


def _measure_writers(
    directory: Path, writers: int, policy: SyncPolicy | None
) -> tuple[float, float, float]:
    """Let `writers` threads write to a new store for `SECONDS`, each with one write at a time.

    Return the writes per second, the mean wait of a write in seconds, and the syncs per second.
    """
    waits: list[float] = []
    # On a busy machine threads take long to start and to end. That time has fewer writers, so it does not count.
    ready = threading.Barrier(writers)

    def write(number: int) -> float:
        """Write this thread's key in a loop, and record each wait. Return the seconds that the loop took."""
        ready.wait()
        began = now = time.perf_counter()
        while now - began < SECONDS:
            kv.put(b"%d" % number, b"x" * RECORD_BYTES)
            put_began = now
            now = time.perf_counter()
            waits.append(now - put_began)
        return now - began

    with (
        DurableKV(OsFilesystem(), str(directory), policy) as kv,
        ThreadPoolExecutor(writers) as pool,
    ):
        kv.put(b"first", b"")
        syncs_before = kv.log.stats().syncs
        mean_duration_s = sum(pool.map(write, range(writers))) / writers
        syncs = kv.log.stats().syncs - syncs_before
    shutil.rmtree(directory)
    return len(waits) / mean_duration_s, sum(waits) / len(waits), syncs / mean_duration_s


# ---- one optimisation at a time ----------------------------------------------------------------


@dataclass(frozen=True, slots=True, order=True)
class Trial:
    """One measurement of a policy. Trials sort by `rate`, in records per second. `calls` are system calls."""

    rate: float
    syncs: int
    calls: int
    cached_bytes: int
    missing: tuple[str, ...] = ()
    """What the policy asked for in vain, and what the log did instead."""


def compare(
    lab: Lab, rows: Policies, records: Annotated[int, Meta(ge=1, le=100_000)] = 1_000
) -> Iterator[str]:
    """Measure policies in turns. Show the median, the range, and the ratio to the first row."""
    trials_by_row: dict[str, list[Trial]] = {name: [] for name in rows}
    for _ in range(ROUNDS):
        for name, trials in trials_by_row.items():
            trials.append(trial(lab.place(), rows[name], records))
    medians = [sorted(trials)[len(trials) // 2] for trials in trials_by_row.values()]
    width = max(map(widths.cells, rows))
    yield f"{'':<{width}}  records/s  {'slowest–fastest':>15}  syncs  calls  {'factor':>6}"
    for (name, trials), median in zip(trials_by_row.items(), medians, strict=True):
        spread = f"{min(trials).rate:,.0f}–{max(trials).rate:,.0f}"
        bar = "█" * max(1, round(BAR * median.rate / max(medians).rate))
        yield (
            f"{widths.ljust(name, width)}  {median.rate:>9,.0f}  {spread:>15}  {median.syncs:>5}"
            f"  {median.calls:>5}  {median.rate / medians[0].rate:>6.1f}  {bar}"
        )
    # Name each feature that a policy asked for and did not get, once.
    yield from dict.fromkeys(line for median in medians for line in median.missing)
    # A difference from the first row counts only if the two ranges of rates do not overlap.
    baseline, *others = trials_by_row
    low = min(trials_by_row[baseline]).rate
    high = max(trials_by_row[baseline]).rate
    overlapping = [
        name
        for name in others
        if min(trials_by_row[name]).rate <= high and low <= max(trials_by_row[name]).rate
    ]
    if overlapping:
        yield f"the range of {baseline} overlaps, so this run shows no difference for: {', '.join(overlapping)}"


def cache(lab: Lab, rows: Policies) -> Iterator[str]:
    """Write 64 MiB with each policy, and ask the kernel how much of it is in the page cache."""
    width = max(map(widths.cells, rows))
    for name, text in rows.items():
        result = trial(lab.place(), text, (64 << 20) // RECORD_BYTES)
        yield f"{widths.ljust(name, width)}  {result.cached_bytes / 2**20:>5.1f} MiB in the cache  {result.rate:>9,.0f} records/s"
        yield from result.missing


def trial(place: Path, policy_text: str, records: int) -> Trial:
    """Measure one policy on a new log: write `records`, and wait for the acknowledgement of each hundred."""
    try:
        policy = policy_of_text(policy_text, SyncPolicy(segment_bytes=SEGMENT_BYTES))
    except ValueError as error:
        raise CommandError(Exit.USAGE, f"policy {policy_text!r}: {error}") from None
    if policy.prepare == "recycle":
        policy = replace(policy, segment_bytes=RECYCLED_BYTES, fill_step_bytes=RECYCLED_BYTES // 4)
    fs = OsFilesystem()
    log, _ = Log.open(fs, str(place), OWNER, OpenOptions(policy, clock=time.monotonic_ns))
    try:
        index = _warm_up(log, policy)
        syncs_before = log.stats().syncs
        calls_before = fs.calls.total
        began = time.perf_counter()
        _write(log, index, records)
        rate = records / (time.perf_counter() - began)
        cached = sum(map(cached_bytes, place.glob("*.wal")))
        stats = log.stats()
        missing = tuple(map(str, stats.missing))
        return Trial(
            rate, stats.syncs - syncs_before, fs.calls.total - calls_before, cached, missing
        )
    finally:
        log.abort()
        shutil.rmtree(place, ignore_errors=True)


def _warm_up(log: Log, policy: SyncPolicy) -> int:
    """Bring a new log into its steady state, and return the next free index.

    With recycling, it fills and releases some segments, so that there are old files to reuse.
    """
    _write(log, 1, BATCH)
    index = 1 + BATCH
    if policy.prepare == "recycle":
        # Write quarters of a segment until the log is in segment 4. Everything is in group 0 and term 1.
        while log.head_number < 4:
            log.append([batch_record(0, 1, index, [bytes(RECYCLED_BYTES // 4)])]).wait()
            index += 1
        log.release(0, index - 1, 1)
        _write(log, index, 1)  # waits until the files have been released
        index += 1
    return index


def _write(log: Log, index: int, count: int) -> None:
    """Append `count` records from `index` on, and wait for the acknowledgement of each batch."""
    body = b"x" * RECORD_BYTES
    for start in range(index, index + count, BATCH):
        indexes = range(start, min(start + BATCH, index + count))
        # Each record has one entry, of group 0 and term 1.
        log.append([batch_record(0, 1, number, [body]) for number in indexes]).wait()


EXPERIMENTS: Final[tuple[Callable[..., Iterator[str]], ...]] = (
    store,
    crash,
    little,
    tuning,
    compare,
    cache,
)
