"""Finds out which files a check objects to, because it reports only that something is wrong.

Each file of a failed run is put alone into states that have passed. If they all still pass, as with a lock file, that
file is not the cause.
"""

import os
import shutil
from collections.abc import Callable, Container, Mapping
from enum import Enum, auto
from pathlib import Path
from typing import Final

from cluster.external.tracer.records import SYNC_KINDS
from cluster.testing.crash.content import Content, contents
from cluster.testing.crash.trials import Trial, Trials

_FILES_MAX: Final = 8
"""For each failed run, those that changed nearest to the fault. Each costs up to two checks."""


class Tail(Enum):
    """What the check says about a file that a failed append has left."""

    ONLY_CAUSE = auto()
    """The run passes once the tail is truncated."""
    ONE_CAUSE = auto()
    """It then passes only without the program's output and exit code."""
    TOLERATED = auto()
    """Without those two, it passes even with the tail."""


class Suspects:
    """Remembers the answer for each content of a file."""

    def __init__(
        self, trials: Trials, directory: Path, controls: Mapping[Path, Callable[[], bool]]
    ) -> None:
        """`controls` has each state that has passed, with the call that checks it in `directory`."""
        self._trials, self._directory, self._controls = trials, directory, controls
        self._known: dict[tuple[str, Content | None], bool] = {}

    def among(self, names: Container[str], trial: Trial, state: Path) -> list[str]:
        """Return the files that a run has changed, and that fail the check as `state` has them."""
        fault = trial.struck[0].operation.number
        changes = [x.operation for x in trial.steps if not x.error]
        changes = [x for x in changes if x.kind not in SYNC_KINDS]
        changes.sort(key=lambda one: abs(one.number - fault))
        changed = dict.fromkeys(x for one in changes for x in (one.path, one.source) if x in names)
        found, harmful = contents(state), []
        for name in list(changed)[:_FILES_MAX]:
            if (key := (name, found.get(name))) not in self._known:
                self._known[key] = self._is_harmful(name, state / name if name in found else None)
            if self._known[key]:
                harmful.append(name)
        return harmful

    def tail(self, trial: Trial, state: Path, passes: Callable[[], bool]) -> Tail | None:
        """Truncate the file of a failed append where its last record may begin. `passes` checks this run."""
        failed, as_start = trial.struck[0].operation, self._controls[self._trials.original]
        own = [x.operation for x in trial.steps[: failed.number]]
        own = [x for x in own if x.inode == failed.inode]
        synced = max((x.number for x in own[:-1] if x.kind in SYNC_KINDS), default=0)
        starts = [x.offset for x in own if x.kind == "write" and x.growth and x.number > synced]
        path = state.resolve() / failed.path
        is_inside = path.resolve() == path and not os.path.isabs(failed.path)
        if not (starts and is_inside and path.is_file() and os.access(path, os.W_OK)):
            return None

        def helps(size: int, check: Callable[[], bool]) -> bool:
            self._trials.restore(state)
            os.truncate(self._directory / failed.path, size)
            return check()

        sizes = sorted(x for x in {starts[0], *starts[-3:]} if x < path.stat().st_size)
        if any(helps(size, passes) for size in sizes):
            return Tail.ONLY_CAUSE
        if helps(path.stat().st_size, as_start):
            return Tail.TOLERATED
        return Tail.ONE_CAUSE if any(helps(size, as_start) for size in sizes) else None

    def _is_harmful(self, name: str, version: Path | None) -> bool:
        for control, passes in self._controls.items():
            self._trials.restore(control)
            if not self._put(name, version) or not passes():
                return True
        return False

    def _put(self, name: str, version: Path | None) -> bool:
        """Replace or remove one file. Return whether that was possible."""
        path = self._directory.resolve() / name
        if path.parent.resolve() != path.parent:  # a symbolic link may lead outside
            return False
        try:
            path.unlink(missing_ok=True)
            if version is not None:
                shutil.copy2(version, path, follow_symlinks=False)
        except OSError:
            return False
        return True
