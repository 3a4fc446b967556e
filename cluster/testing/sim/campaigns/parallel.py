"""Runs many seeds in several processes. A long campaign can be stopped and continued.

Each process of a pool runs a chunk of seeds and returns one `Campaign`: sums, failures and coverage. With a
progress file, the numbers of the finished chunks and their sum are saved every second and at the end (atomically). The
next call runs only the missing chunks.
"""

import json
import os
import signal
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from ctypes import c_bool
from dataclasses import asdict, dataclass, fields
from functools import partial
from itertools import islice, takewhile
from multiprocessing import RawValue, parent_process
from pathlib import Path
from threading import Thread
from time import monotonic, process_time
from typing import Any, Final, Protocol

from cluster.common.workers import worker_context
from cluster.external.maelstrom.program import Command
from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure, outcome_of
from cluster.testing.sim.campaigns.conversion import read_document, write_document
from cluster.testing.sim.campaigns.interrupt import follow_flags, is_interrupted, shared_flags
from cluster.testing.sim.campaigns.manifest import Manifest
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.checks.coverage import Coverage
from cluster.testing.sim.world.plan import Profile, draw_plan
from cluster.testing.sim.world.world import World

CHUNK: Final = 25
PROGRESS_SCHEMA: Final = "raftdeck.sim-progress/2"
_AHEAD: Final = 2
"""Chunks that wait per process. So no process idles."""
_BEHIND: Final = 16
"""While the oldest chunk is late, each other worker may finish this many. So a lost worker does not stop the rest."""
_SAVE_S: Final = 1.0
"""A thousand cores finish hundreds of chunks in a second, and each save writes the whole file."""
_NOT_AMONG_SUMS: Final = (
    "failures", "coverage", "brought", "undecided", "why_undecided", "why_untested", "warnings", "exercised", "interrupted"
)  # fmt: skip
_is_over = c_bool(False)
"""In a worker, it is shared with the campaign. It has no lock, which a killed worker could keep for ever."""


class Pool(Protocol):
    """Workers on other hosts. `size` is the number of tasks that shall be under way at a time."""

    size: int

    def submit[T](self, function: Callable[..., T], /, *arguments: Any) -> Future[T]:
        """Begin a task. The pool runs it again if its worker dies."""


Jobs = int | Pool
"""A number of processes on this machine, or a pool."""


class ProgressError(ValueError):
    """The progress file belongs to another campaign, or is not a progress file."""


@dataclass(frozen=True, slots=True)
class Task:
    """Which seeds to run, and how."""

    first: int
    seeds: int
    profile: Profile | GuestProfile
    crash_points: bool = False

    def chunks(self) -> Iterator[range]:
        """The seeds in the order of their chunks."""
        end = self.first + self.seeds
        for start in range(self.first, end, CHUNK):
            yield range(start, min(end, start + CHUNK))


def run_chunk(
    profile: Profile | GuestProfile, seeds: Iterable[int], crash_points: bool = False
) -> Campaign:
    """Run seeds one after another, with coverage."""
    seeds = takewhile(lambda _: not (_is_over.value or is_interrupted()), seeds)
    if isinstance(profile, GuestProfile):
        return run_seeds(profile, seeds)
    campaign = Campaign()
    for seed in seeds:
        began = process_time()
        if crash_points:
            from cluster.testing.sim.campaigns.crash_points import outcome_at

            campaign.add(outcome_at(seed))
        else:
            coverage = Coverage()
            campaign.add(outcome_of(World(draw_plan(seed, profile), coverage=coverage)))
            campaign.reached(seed, coverage)
        campaign.cpu_s += process_time() - began
    return campaign


def run_task(
    task: Task,
    jobs: Jobs,
    on_chunk: Callable[[Campaign, list[SeedFailure]], object],
    progress: Path | None = None,
    *,
    fail_fast: bool = False,
    known: Coverage | None = None,
) -> Campaign:
    """Run all seeds on `jobs` processes; `on_chunk` gets the sum so far and what newly failed.

    Coverage that is `known` does not count as new. With `fail_fast` no chunk is begun after one that failed.

    Ctrl-C ends the processes and is raised; the progress file then has all chunks that `on_chunk` got.
    Within `deferred_interrupt`, the sum so far is returned instead.
    `ProgressError` if the file is of another campaign. `CommandError` if it cannot be written.
    """
    total, done = _read(progress, task) if progress is not None else (Campaign(), set())
    if progress is not None:
        _write(progress, task, total, done)  # a place that cannot be written fails before the work
    if known is not None:
        total.coverage.merge(known)

    saved_s, is_whole = 0.0, True

    def take(seeds: Sequence[int], part: Campaign) -> bool:
        nonlocal saved_s, is_whole
        if progress is not None and is_interrupted() and part.seeds < len(seeds):
            return False  # the file holds only whole chunks
        is_whole = False  # a Ctrl-C between the next two lines must not be saved
        total.merge(part)
        done.add(seeds[0])
        is_whole = True
        if progress is not None and monotonic() > saved_s + _SAVE_S:
            _write(progress, task, total, done)
            saved_s = monotonic()
        on_chunk(total, part.failures)
        return not (fail_fast and (total.failures or total.exercised.adapter_errors))

    chunks = takewhile(lambda _: not is_interrupted(), task.chunks())
    left = (chunk for chunk in chunks if chunk.start not in done)
    try:
        spread(((task.profile, chunk, task.crash_points) for chunk in left), jobs, take)
    finally:
        if progress is not None and is_whole:
            _write(progress, task, total, done)
    total.interrupted = is_interrupted() and total.seeds < task.seeds
    return total


def spread(
    chunks: Iterable[tuple[Profile | GuestProfile, Sequence[int], bool]],
    jobs: Jobs,
    take: Callable[[Sequence[int], Campaign], bool],
) -> None:
    """Run chunks (see `run_chunk`). When `take` returns False, it gets no more.

    `take` gets them in their order. So the result does not depend on which worker was faster.
    """
    if not isinstance(jobs, int):
        _spread(iter(chunks), partial(_submit_to_host, jobs, {}), jobs.size, take)
    elif jobs == 1:
        for chunk in chunks:
            if not take(chunk[1], run_chunk(*chunk)):
                return
    else:
        is_over = RawValue(c_bool)
        with ProcessPoolExecutor(
            jobs,
            worker_context(),
            initializer=_end_with_campaign,
            initargs=(is_over, shared_flags()),
        ) as pool:
            try:
                _spread(iter(chunks), lambda *x: pool.submit(run_chunk, *x), jobs * _AHEAD, take)
            except BaseException:
                pool.shutdown(wait=False, cancel_futures=True)
                raise
            finally:
                is_over.value = True  # nobody takes the other chunks, so they end after their seed


def _submit_to_host(
    pool: Pool, manifests: dict[Command, Manifest], profile: Profile | GuestProfile, *rest: Any
) -> Future[Campaign]:
    if not isinstance(profile, GuestProfile):
        return pool.submit(run_chunk, profile, *rest)
    if profile.command not in manifests:
        manifests[profile.command] = Manifest.of(profile)
    return pool.submit(_run_checked, manifests[profile.command], profile, *rest)


def _run_checked(manifest: Manifest, *chunk: Any) -> Campaign:
    manifest.check()
    campaign = run_chunk(*chunk)
    campaign.warn(list(manifest.warnings))
    return campaign


def _end_with_campaign(is_over: c_bool, interrupts: list[c_bool]) -> None:
    """End this worker when the campaign's process is killed. A pool's worker would wait forever.

    `die_with_parent` does not fit: the parent of a worker is a fork server.
    """
    global _is_over  # noqa: PLW0603 - shared memory reaches a worker only through its initializer
    _is_over = is_over
    follow_flags(interrupts)
    # A broken pool ends its workers with SIGTERM. An inherited handler would only fail their current task.
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    campaign = parent_process()
    assert campaign is not None

    def watch() -> None:
        campaign.join()
        os._exit(1)

    Thread(target=watch, name="lifeline", daemon=True).start()


def _spread(
    left: Iterator[tuple[Profile | GuestProfile, Sequence[int], bool]],
    submit: Callable[..., Future[Campaign]],
    size: int,
    take: Callable[[Sequence[int], Campaign], bool],
) -> None:
    begun: deque[tuple[Sequence[int], Future[Campaign]]] = deque()
    running: set[Future[Campaign]] = set()
    while True:
        for chunk in islice(left, min(size - len(running), size * _BEHIND - len(begun))):
            begun.append((chunk[1], submit(*chunk)))
            running.add(begun[-1][1])
        if not begun:
            return
        running = wait(running, return_when=FIRST_COMPLETED).not_done
        while begun and begun[0][1] not in running:
            seeds, future = begun.popleft()
            if not take(seeds, future.result()):
                return


def _write(path: Path, task: Task, total: Campaign, done: set[int]) -> None:
    sums = {
        spec.name: getattr(total, spec.name)
        for spec in fields(Campaign)
        if spec.name not in _NOT_AMONG_SUMS
    }
    document = {
        "schema": PROGRESS_SCHEMA,
        "task": asdict(task),
        "done": sorted(done),
        "sums": sums,
        "failures": [asdict(failure) for failure in total.failures],
        **total.coverage.encode(),
    }
    write_document(path, json.dumps(document) + "\n")


def _read(path: Path, task: Task) -> tuple[Campaign, set[int]]:
    if path.exists() and not path.is_file():
        raise ProgressError(f"{path}: not a regular file")
    try:
        document = read_document(path, PROGRESS_SCHEMA, ProgressError)
        if document["task"] != asdict(task):
            kept = Task(**document["task"])
            raise ProgressError(f"{path}: belongs to another campaign ({kept}); give another file")
        total = Campaign(**document["sums"])
        total.failures = [SeedFailure(**failure) for failure in document["failures"]]
        total.coverage = Coverage.decode(document)
        return total, set(document["done"])
    except FileNotFoundError:
        return Campaign(), set()
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        if isinstance(error, ProgressError):
            raise
        raise ProgressError(f"{path}: not a campaign progress file ({error!r})") from None
