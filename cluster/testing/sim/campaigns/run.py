"""Runs a whole campaign for `raftdeck sim`: spreads its seeds, reports failures as they come, and keeps them."""

import contextlib
import os
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError, Exit
from cluster.emulator.supervisor.hosts.connection import pool_on
from cluster.testing.sim.campaigns.artefacts import described, keep_original, keep_shrunk
from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure
from cluster.testing.sim.campaigns.corpus import (
    CorpusError,
    OnPart,
    grow,
    in_order,
    minimise,
    read_corpus,
    replay,
    write_corpus,
)
from cluster.testing.sim.campaigns.grading import examine
from cluster.testing.sim.campaigns.parallel import Jobs, ProgressError, Task, run_task
from cluster.testing.sim.campaigns.programs import GuestProfile, can_shrink
from cluster.testing.sim.campaigns.progress import Progress
from cluster.testing.sim.campaigns.shrink import Shrunk, shrink
from cluster.testing.sim.world.plan import DEFAULT_PROFILE, Plan, Profile, draw_plan

KEPT_MAX: Final = 3
"""Failing seeds that are shrunk and kept; the others are only reported."""

type Say = Callable[[str], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignRequest:
    """Which seeds run, and where. The last three fields apply only to raftdeck's own node."""

    first_seed: int
    seeds: int
    jobs: int | None = None
    """None: one process for each core."""
    on: str = ""
    """The address of Ray; empty for this machine."""
    out: Path | None = None
    """Where failing seeds are kept after shrinking. None: they are only reported."""
    fail_fast: bool = False
    crash_points: bool = False
    corpus: Path | None = None
    resume: Path | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CorpusChange:
    """What a campaign did with a corpus file. The numbers count seeds."""

    path: str
    before: int
    after: int
    replayed: int
    failed: int


@dataclass(frozen=True, slots=True)
class CampaignResult:
    """The sums of a campaign, and what it has left on disk."""

    total: Campaign
    kept: list[str] = field(default_factory=list)
    """The paths of the failures that were kept."""
    corpus: CorpusChange | None = None
    story: list[str] = field(default_factory=list)
    """For a user's program: the lines that explain its first failure."""


def run_own_campaign(request: CampaignRequest, profile: Profile, say: Say) -> CampaignResult:
    """Run seeds with raftdeck's own node, and keep the first few failures. Raises `CommandError`."""
    task = Task(request.first_seed, request.seeds, profile, request.crash_points)
    out = None if request.crash_points else request.out  # a crash point has no schedule to shrink
    with pool_on(request.on, request.jobs) as pool:
        if pool is not None:
            say(f"Ray has {pool.cpus} CPUs; the first results come when its workers have started")
        jobs: Jobs = pool or request.jobs or _cores()
        keeper = _FailureKeeper(out, 1 if request.fail_fast else KEPT_MAX, jobs, say)
        progress = Progress(request.seeds, say)
        with _monitored(progress, keeper.take, request.resume or request.corpus, say) as on_chunk:
            if request.corpus is None:
                total = run_task(
                    task, jobs, on_chunk, progress=request.resume, fail_fast=request.fail_fast
                )
                change = None
            else:
                total, change = _run_with_corpus(
                    request.corpus, task, jobs, on_chunk, fail_fast=request.fail_fast
                )
            return CampaignResult(total, keeper.wait(), change)


def run_guest_campaign(request: CampaignRequest, guest: GuestProfile, say: Say) -> CampaignResult:
    """Run seeds with a user's program. With `out`, stop at the first failure and keep it. Raises `CommandError`."""
    fail_fast = request.fail_fast or request.out is not None

    def run(task: Task) -> Campaign:
        with pool_on(request.on, request.jobs) as pool:
            jobs: Jobs = pool or request.jobs or _cores()
            progress = Progress(request.seeds, say, has_coverage=False)
            with _monitored(
                progress, lambda failure: say(_headline(failure)), None, say
            ) as on_chunk:
                total = run_task(task, jobs, on_chunk, fail_fast=fail_fast)
        if total.exercised.caveat and not total.failures:
            total.warnings.append(total.exercised.caveat)
        for warning in total.warnings:
            say(f"warning: {warning}")
        for text in total.exercised.notes:
            say(text)
        return total

    seeds = range(request.first_seed, request.first_seed + request.seeds)
    total, kept, story = examine(replace(guest, fail_fast=fail_fast), seeds, run, request.out, say)
    return CampaignResult(total, kept, story=story)


def minimise_corpus(path: Path, jobs: int | None, say: Say) -> CampaignResult:
    """Replay a corpus, and keep only the seeds that its coverage needs. Raises `CommandError`."""
    with _monitored(Progress(0, say), lambda failure: say(str(failure)), path, say) as on_chunk:
        corpus = read_corpus(path)
        before = len(corpus.seeds)
        total = minimise(corpus, path, jobs or _cores(), on_chunk)
    return CampaignResult(total, corpus=_corpus_change(path, total, before, len(corpus.seeds)))


def summary_line(campaign: Campaign, first_seed: int) -> str:
    """Return the sums of a campaign in one line."""
    if campaign.interrupted:
        noun = "seed" if campaign.seeds == 1 else "seeds"
        seeds = f"interrupted after {campaign.seeds:,} {noun}"
    else:
        seeds = f"seeds {first_seed} to {first_seed + campaign.seeds - 1}"
    # Only a status shows the elections of a user's program, so a count of 0 means nothing.
    elections = f" {campaign.elections:,} elections," if campaign.elections else ""
    return (
        f"{seeds}: {len(campaign.failures)} failed;"
        f" {campaign.operations:,} operations ({campaign.acked:,} acknowledged,"
        f" {campaign.unknown:,} unknown), {campaign.faults:,} faults,{elections}"
        f" {campaign.turns:,} loop iterations, {campaign.virtual_ns / 1e9:,.0f} virtual s;"
        f" {campaign.ms_per_seed:.0f} ms of CPU per seed"
    )


@contextlib.contextmanager
def _monitored(
    progress: Progress, on_failure: Callable[[SeedFailure], None], saved_in: Path | None, say: Say
) -> Iterator[OnPart]:
    """Yield the callback for each finished chunk of seeds, and turn the block's errors into `CommandError`.

    After Ctrl-C, the sums so far are reported. `saved_in` is the corpus or the progress file, if there is one.
    """
    so_far: Campaign | None = None

    def on_chunk(total: Campaign, failures: list[SeedFailure]) -> None:
        nonlocal so_far
        so_far = total
        for failure in failures:
            on_failure(failure)
        progress.tell(total)

    try:
        yield on_chunk
    except KeyboardInterrupt:
        if so_far is not None:
            say(summary_line(replace(so_far, interrupted=True), first_seed=0))
        raise
    except BrokenExecutor:
        text = "a worker was killed, perhaps for lack of memory; run it again with fewer --jobs"
        raise CommandError(Exit.UNFIT, text) from None
    except (ProgressError, CorpusError) as error:
        raise CommandError(Exit.USAGE, str(error)) from None
    except OSError as error:
        path = saved_in or error.filename
        if not path:
            raise
        raise CommandError(Exit.UNFIT, f"{path}: {error.strerror}; nothing is kept there") from None


class _FailureKeeper:
    """Reports the failing seeds of raftdeck's own node, and shrinks the first few into `out`."""

    def __init__(self, out: Path | None, kept_max: int, jobs: Jobs, say: Say) -> None:
        self._out = out
        self._kept_max = kept_max
        self._jobs = jobs
        self._say = say
        self._directories: list[Path] = []
        self._pending: list[tuple[Path, Callable[[], Shrunk[Plan]]]] = []
        """For each seed that Ray is shrinking: its directory, and a function that waits for the result."""

    def take(self, failure: SeedFailure) -> None:
        """Report a failure, and shrink it: at once on this machine, or beside the campaign on Ray."""
        self._say(str(failure))
        if self._out is None or len(self._directories) >= self._kept_max:
            return
        profile = failure.profile or DEFAULT_PROFILE
        plan = draw_plan(failure.seed, profile)
        directory = self._out / f"{profile}-{failure.seed}"
        self._directories.append(directory)
        with _writing_to(directory):
            keep_original(directory, plan, failure, self._say)
        if isinstance(self._jobs, int):
            self._save(directory, shrink(plan, failure))
        else:
            self._pending.append((directory, self._jobs.submit(shrink, plan, failure).result))

    def wait(self) -> list[str]:
        """Wait until all kept failures are shrunk, and return their directories."""
        for directory, wait_for_result in self._pending:
            self._save(directory, wait_for_result())
        return [str(directory) for directory in self._directories]

    def _save(self, directory: Path, shrunk: Shrunk[Plan]) -> None:
        with _writing_to(directory):
            saved = keep_shrunk(directory, shrunk)
        self._say(described(saved).rstrip())


@contextlib.contextmanager
def _writing_to(directory: Path) -> Iterator[None]:
    """Turn an OSError of the block into the advice to choose another directory."""
    try:
        yield
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{directory}: {error.strerror}; give --out DIR") from None


def _run_with_corpus(
    path: Path, task: Task, jobs: Jobs, on_chunk: OnPart, *, fail_fast: bool
) -> tuple[Campaign, CorpusChange]:
    """Replay the seeds of a corpus, then run new ones and save those that increase coverage."""
    assert isinstance(task.profile, str), "only raftdeck's own node has coverage"
    corpus = read_corpus(path)
    before = len(corpus.seeds)
    replayed, reached = replay(task.profile, corpus.of(task.profile), jobs, on_chunk)
    corpus.put(task.profile, in_order(task.profile, reached))
    write_corpus(path, corpus)
    if fail_fast and replayed.failures:
        total = Campaign()
    else:
        total = grow(corpus, path, task, jobs, on_chunk, fail_fast=fail_fast)
    total.failures[:0] = replayed.failures
    return total, _corpus_change(path, replayed, before, len(corpus.seeds))


def _corpus_change(path: Path, replayed: Campaign, before: int, after: int) -> CorpusChange:
    return CorpusChange(
        path=str(path),
        before=before,
        after=after,
        replayed=replayed.seeds,
        failed=len(replayed.failures),
    )


def _headline(failure: SeedFailure) -> str:
    """Describe the failure of a user's program, without the details that a replay will show.

    A crash keeps its details, which are the program's last output.
    """
    if not can_shrink(failure) or failure.kind == "no crash":
        return str(failure)
    first_line = failure.text.partition("\n")[0]
    return str(replace(failure, text=first_line))


def _cores() -> int:
    return os.cpu_count() or 1
