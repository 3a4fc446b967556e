"""Plays the runs of one search in its directory, and keeps its time."""

from __future__ import annotations

import errno
import shutil
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Final

from cluster.chaos.evidence.record import new_directory
from cluster.chaos.report.result import RunResult
from cluster.chaos.runner import run_plan
from cluster.chaos.scenario.script import Scenario
from cluster.search.draw import RUN_S, Drawn
from cluster.search.ingredients import AT_POINTS
from cluster.search.space import NAME, Space
from cluster.search.state import State

SCRATCH: Final = "running"
_RUN_S_MAX: Final = 60
_FREE_BYTES_MIN: Final = 128 << 20
"""Servers commonly preallocate log files of 64 MiB."""


class Runs:
    """A run stays in a scratch directory, which the next `save` empties."""

    def __init__(
        self,
        space: Space,
        state: State,
        directory: Path,
        limit_s: float,
        publish: Callable[[], None],
    ) -> None:
        """`publish` is called whenever the state is stored."""
        self.space, self.state, self.directory = space, state, directory.absolute()
        self._began_s, self._limit_s = monotonic() - state.spent_s, limit_s
        self.scratch, self._publish = self.directory / SCRATCH, publish
        self._run_s = RUN_S

    @property
    def spent_s(self) -> float:
        """The time of the search so far, also before an interruption."""
        return monotonic() - self._began_s

    @property
    def left_s(self) -> float:
        """The time until the limit."""
        return self._limit_s - self.spent_s

    @property
    def spare_s(self) -> float:
        """For this long, a run can begin that takes as long as the last one."""
        return self.left_s - self._run_s

    def play(self, drawn: Drawn, scenario: Scenario, directory: Path | None = None) -> RunResult:
        """A run in a directory of its own lists no crash points, as with `repro.sh`. Raises `CommandError`."""
        plan = self.space.plan(drawn.setup, scenario)
        if directory is not None:
            return run_plan(plan, drawn.seed, directory)
        directory, began_s = new_directory(self.scratch, NAME, drawn.seed), monotonic()
        if not AT_POINTS.keys().isdisjoint(self.space.kinds):
            plan = self.space.listing_points(plan, directory)
        result = run_plan(plan, drawn.seed, directory)
        self._run_s = min(_RUN_S_MAX, monotonic() - began_s)
        if result.problems:
            self.require_space()
        return result

    def require_space(self) -> None:
        """Raise OSError if the machine's own disk may be what has made a run fail."""
        if (free := shutil.disk_usage(self.directory).free) < _FREE_BYTES_MIN:
            why = f"only {free >> 20} MiB are free, which may have made a run fail; make room, and repeat the command"
            raise OSError(errno.ENOSPC, why)

    def save(self) -> None:
        """Store the state. Raises OSError."""
        shutil.rmtree(self.scratch, ignore_errors=True)
        self.state.spent_s = round(self.spent_s, 1)
        self.state.save(self.directory)
        self._publish()
