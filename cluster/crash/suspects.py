"""Finds out which files a check objects to, because it reports only that something is wrong.

Each file of a failed run is put alone into states that have passed. If they all still pass, as with a lock file, that
file is not the cause.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Container, Mapping
from pathlib import Path
from typing import Final

from cluster.crash.rule import Content, contents
from cluster.crash.trials import Trial, Trials
from node.disk.records import SYNC_KINDS

_FILES_MAX: Final = 8
"""For each failed run, those that changed nearest to the fault. Each costs up to two checks."""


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
