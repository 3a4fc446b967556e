"""The archiver: one process beside the nodes. It writes segments, keeps views, and writes telemetry.

    python -P -m cluster.services.sql.main RUN_DIR SUPERVISOR_PID

With `up --archive`, the supervisor starts it, and starts it again if it ends. It keeps no state that matters.
"""

import contextlib
import fcntl
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError, TrimmedError
from cluster.client.types import ClientError
from cluster.common.exits import OperationFailedError
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.control import report_start
from cluster.services.sql.archiver import Archiver
from cluster.services.sql.catalog import ARCHIVER, DIRECTORY, LOCK, PROBLEMS, Catalog, View
from cluster.services.sql.telemetry import observe
from cluster.services.sql.views import Runner
from cluster.services.sql.warehouse import remove_stale_pins
from node.console import say
from node.system.orphans import die_with_parent
from wal.common.system.sync import sync_path

IDLE_S: Final = 0.25
RETRY_S: Final = 2.0
NICE: Final = 5
"""Appends come first."""


class Work:
    """One table or view that fails does not hold up the others."""

    def __init__(self, admin: Admin, directory: Path, tell: Callable[[str], object]) -> None:
        self._admin, self._directory, self._tell = admin, directory, tell
        self._archiver, self._catalog = Archiver(admin, directory), Catalog(admin)
        self._runners: dict[View, Runner] = {}
        self._problems: dict[str, str] = {}
        self._published: dict[str, str] | None = None
        self._retry_at: dict[str, float] = {}

    def close(self) -> None:
        """Close the connections of the views."""
        while self._runners:
            self._runners.popitem()[1].close()

    def turn(self) -> bool:
        """Take one step everywhere. Tell whether more work is waiting."""
        steps: dict[str, Callable[[], bool]] = {}
        self._try(ARCHIVER, partial(self._plan, steps))
        is_busy = [self._try(name, step) for name, step in steps.items()]
        self._problems = {x: y for x, y in self._problems.items() if x in (ARCHIVER, *steps)}
        if self._problems != self._published:
            self._published = dict(self._problems)
            with contextlib.suppress(OSError):  # the disk may be full
                (self._directory / PROBLEMS).write_bytes(msgspec.json.encode(self._problems))
        return any(is_busy)

    def _plan(self, steps: dict[str, Callable[[], bool]]) -> bool:
        views = self._catalog.listed_views()
        for view in self._runners.keys() - set(views.values()):
            self._runners.pop(view).close()
        remove_stale_pins(self._directory)
        for log, table in self._archiver.tables():
            steps[f"log {log.name}"] = partial(self._archiver.step, log, table)
        steps |= {f"view {name}": partial(self._step, view) for name, view in views.items()}
        return False

    def _step(self, view: View | LogError) -> bool:
        if isinstance(view, LogError):
            raise view
        runner = self._runners.pop(view, None) or Runner(self._admin, self._directory, view)
        try:
            is_behind = runner.step()
        except BaseException:
            runner.close()
            raise
        self._runners[view] = runner
        return is_behind

    def _try(self, name: str, step: Callable[[], bool]) -> bool:
        if time.monotonic() < self._retry_at.get(name, 0):
            return False
        try:
            is_busy = step()
        except TrimmedError:
            return True  # the next turn begins behind it
        except (
            Exception
        ) as error:  # a record that trips one view must not end the work on all others
            text = str(error) if isinstance(error, ClientError | OSError) else repr(error)
            if self._problems.get(name) != text:
                self._tell(f"archive: {name}: {text}")
            self._problems[name], self._retry_at[name] = text, time.monotonic() + RETRY_S
            return False
        self._problems.pop(name, None)
        self._retry_at.pop(name, None)
        return is_busy


def run(cluster: LocalCluster, tell: Callable[[str], object] = say) -> None:
    """Be the archiver of a cluster, for ever. Raises `CommandError` if it has one already."""
    directory = cluster.spec.data_dir / DIRECTORY
    directory.mkdir(exist_ok=True)
    sync_path(directory.parent)
    with (directory / LOCK).open("a") as lock, Admin(cluster.endpoints()) as admin:
        report_start(cluster.run_dir)  # before the lock, which `archive run` may hold
        for attempt in range(10):  # `is_archiver_running` holds the lock for a moment
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            time.sleep(0.01 * attempt)
        else:
            raise OperationFailedError("this cluster already has an archiver")
        with contextlib.suppress(OSError):  # the disk may be full
            (directory / LOCK).write_text(str(os.getpid()))
        work = Work(admin, directory, tell)
        while True:
            if not work.turn():
                time.sleep(IDLE_S)


def _end_process(hook: threading.ExceptHookArgs) -> None:
    """A bug in a thread must end the process. Then the supervisor says so, and starts it again."""
    threading.__excepthook__(hook)
    os._exit(1)


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    threading.excepthook = _end_process
    own = LocalCluster(Path(sys.argv[1]))
    if own.spec.telemetry:
        threading.Thread(target=observe, args=(LocalCluster(own.run_dir),), daemon=True).start()
    os.nice(NICE)
    run(own)
