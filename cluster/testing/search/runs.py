"""Plays the runs of one search in its directory, and keeps its time."""

import errno
import shutil
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from cluster.common.exits import CommandError
from cluster.testing.chaos.evidence.record import new_directory
from cluster.testing.chaos.jobs import Capacity, Jobs, LostWorkerError
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.runner import run_plan
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.search.draw import RUN_S, Drawn, mark_left_out
from cluster.testing.search.ingredients import AT_POINTS, FAULTS
from cluster.testing.search.space import NAME, Space
from cluster.testing.search.state import State

SCRATCH: Final = "running"
_RUN_S_MAX: Final = 60
_FREE_BYTES_MIN: Final = 128 << 20
"""Servers commonly preallocate log files of 64 MiB."""


class _Job(NamedTuple):
    drawn: Drawn
    directory: Path


class Runs:
    """A run stays in a scratch directory until the next `save` after it was taken."""

    def __init__(
        self,
        space: Space,
        state: State,
        directory: Path,
        limit_s: float,
        publish: Callable[[], None],
        *,
        jobs: int | None = None,
    ) -> None:
        """`publish` is called whenever the state is stored. Without `jobs`, as many run as the machine carries."""
        self.space, self.state, self.directory = space, state, directory.absolute()
        self._began_s, self.limit_s = monotonic() - state.spent_s, limit_s
        self.scratch, self._publish = self.directory / SCRATCH, publish
        self.run_s = RUN_S
        """How long the last run has taken."""
        self._jobs = Jobs[_Job, tuple[RunResult, float]](has_workers=jobs != 1)
        self._size, self._capacity = jobs or 1, None if jobs else Capacity()

    @property
    def spent_s(self) -> float:
        """The time of the search so far, also before an interruption."""
        return monotonic() - self._began_s

    @property
    def left_s(self) -> float:
        """The time until the limit."""
        return self.limit_s - self.spent_s

    @property
    def spare_s(self) -> float:
        """For this long, a run can begin that takes as long as the last one."""
        return self.left_s - self.run_s

    @property
    def running(self) -> list[Drawn]:
        """The runs that are started and not taken."""
        return [x.drawn for x in self._jobs.tags]

    @property
    def has_room(self) -> bool:
        """Whether another run may start. The first one is alone, because it shows what the nodes are."""
        return len(self.running) < (self._size if self.state.runs else 1)

    def start(self, drawn: Drawn) -> None:
        """Begin a run. Raises `CommandError`."""
        space = self.space
        scenario = space.scenario(drawn.setup, drawn.steps, drawn.seconds)
        plan = space.plan(drawn.setup, scenario)
        directory = new_directory(self.scratch, NAME, drawn.seed)
        # Tracing is expensive, so it happens only where a fault needs it, or where new points may show.
        wants_points = space.is_watched(scenario) or not _sources(drawn) <= self.state.listed
        if wants_points and not AT_POINTS.keys().isdisjoint(space.kinds):
            plan = space.listing_points(plan, directory)
        self._jobs.start(_Job(drawn, directory), partial(_timed, plan, drawn.seed, directory))

    def take(self) -> tuple[Drawn, RunResult | CommandError]:
        """Wait for the next run that ends. Raises OSError or `LostWorkerError`."""
        job, outcome = self._jobs.take()
        try:
            result = self._checked(*outcome())
        except LostWorkerError:
            raise
        except CommandError as error:
            return job.drawn, error
        if not result.problems:
            self.state.listed |= _sources(job.drawn)
        if self._capacity:
            self._size = self._capacity.jobs(self._size)
        return job.drawn, result

    def play_alone(
        self, drawn: Drawn, scenario: Scenario, directory: Path | None = None
    ) -> RunResult:
        """Play a run as its `repro.sh` does, when all others have ended. Raises `CommandError` or OSError."""
        plan = self.space.plan(drawn.setup, scenario)
        directory = directory or new_directory(self.scratch, NAME, drawn.seed)
        play = partial(_timed, plan, drawn.seed, directory)
        return self._checked(*self._jobs.alone(_Job(drawn, directory), play))

    def _checked(self, result: RunResult, seconds: float) -> RunResult:
        self.run_s = min(_RUN_S_MAX, seconds)
        if self._capacity:
            self._capacity.played_s += seconds
        if result.problems:
            self.require_space()
        return result

    def require_space(self) -> None:
        """Raise OSError if the machine's own disk may be what has made a run fail."""
        if (free := shutil.disk_usage(self.directory).free) < _FREE_BYTES_MIN:
            why = f"only {free >> 20} MiB are free, which may have made a run fail; make room, and repeat the command"
            raise OSError(errno.ENOSPC, why)

    def keeping_files_of(self, error: CommandError) -> CommandError:
        """Move the run that an error names out of the scratch directory. Return the error with the new path."""
        for path in (x for x in self.scratch.glob("*") if str(x) in str(error)):
            # A run with the same seed may have been kept in the same second.
            kept = path.rename(tempfile.mkdtemp(prefix=f"{path.name}-", dir=self.directory))
            return CommandError(error.exit_code, str(error).replace(str(path), str(kept)))
        return error

    def save(self) -> None:
        """Store the state. Raises OSError."""
        in_use = {x.directory for x in self._jobs.tags}
        for path in {*self.scratch.glob("*")} - in_use if in_use else [self.scratch]:
            shutil.rmtree(path, ignore_errors=True)
        mark_left_out(self.space, self.state)
        self.state.spent_s = round(self.spent_s, 1)
        self.state.save(self.directory)
        self._publish()

    def close(self) -> None:
        """End the runs, and store the state. Raises OSError."""
        try:
            self._jobs.close()
        finally:
            self.save()


def _timed(plan: Plan, seed: int, directory: Path) -> tuple[RunResult, float]:
    began_s = monotonic()
    return run_plan(plan, seed, directory), monotonic() - began_s


def _sources(drawn: Drawn) -> set[str]:
    """Return what makes the nodes of a run work on their files."""
    setup = drawn.setup
    own = [x.aim if x.kind in FAULTS else x.kind for x in drawn.episodes]
    return {*own, *setup.settings, f"values of {setup.value_bytes} bytes"}
