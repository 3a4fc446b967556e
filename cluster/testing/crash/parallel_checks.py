"""Runs several checks at a time, each in a `Scratch` of its own, if nothing connects them.

Checks that disturb each other could accuse a right program, or pass a wrong one by reading each other's results. So:

- Only a line of the shell runs here, never a function.
- The check first runs twice under the tracer. A port or an outside file that both runs use would be shared.
- A worker has another path than the program had. So the files and the output must not contain that path, and nothing
  lies there while the workers run.
- Only a pass counts. The search repeats every other state alone, at the program's path. If it passes there, the search
  stops the workers and discards their passes too.
"""

import os
import subprocess
from collections.abc import Callable, Container, Sequence
from contextlib import ExitStack, closing
from multiprocessing.connection import wait
from typing import Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer import outside
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.records import Inode
from cluster.testing.crash.checker import Answer, Checked
from cluster.testing.crash.scratch import Scratch
from cluster.testing.crash.states import Builder, Built, Key, State
from node.system.machine import usable_cpus
from wal.common.system.clock import monotonic

WORKERS_MAX: Final = 8
_NAMES_ITS_PATH: Final = "the program's files or output contain the directory's path"


def worker_count() -> int:
    """Return how many checks can run at a time."""
    return min(WORKERS_MAX, usable_cpus())


class _Worker(NamedTuple):
    scratch: Scratch
    builder: Builder

    def fileno(self) -> int:
        return self.scratch.fileno()


class ParallelChecks:
    """The workers of one search. None exists before `open`."""

    def __init__(self, line: str, scratch: Scratch, printed: bytes, limit_s: float) -> None:
        """`scratch` is the program's, and `limit_s` the time for one check."""
        self._line, self._scratch, self._printed, self._limit_s = line, scratch, printed, limit_s
        self._path = os.fsencode(scratch.base.name)
        self._stack, self._workers = ExitStack(), list[_Worker]()
        self.refusal = ""
        """Why checks must run one at a time."""
        self.passed: dict[Key, Checked] = {}
        self.others: set[Key] = set()
        """The states that did not pass here."""

    def __len__(self) -> int:
        """Return the number of open workers."""
        return len(self._workers)

    def open(self, control: State, digests: dict[Inode, bytes]) -> None:
        """Try the check on a state that has passed. Leave the workers open if it keeps to itself."""
        try:
            for _ in range(worker_count()):
                scratch = self._stack.enter_context(Scratch())
                scratch.scripts = self._scratch.scripts
                self._workers.append(_Worker(scratch, Builder(scratch, digests)))
            reason = self._obstacle(control)
        except OSError as error:
            reason = f"there is no room for more: {error.strerror}"
        if reason:
            self.close(reason)

    def close(self, refusal: str = "") -> None:
        """End all checks, and remove the directories."""
        self.refusal = self.refusal or refusal
        self._workers.clear()
        self._stack.close()

    def _obstacle(self, control: State) -> str:
        used = []
        for worker in self._workers[:2]:
            worker.builder.build(control)
            if self._path in self._printed or worker.builder.holds(self._path):
                return _NAMES_ITS_PATH
            if (names := self._watch(worker.scratch, self._printed[: control.cut.printed])) is None:
                return "the check does not pass at another path, or cannot be watched"
            used.append(names)
        shared = used[0] & used[1]
        return f"each of them uses {printable(min(shared))}" if shared else ""

    def _watch(self, scratch: Scratch, printed: bytes) -> set[str] | None:
        """Return what one run of the check uses outside its directory, or None unless it passes."""
        (given := scratch.base / "stdin").write_bytes(printed)
        with closing(Disk(scratch.directory, scratch.base / "side", mode="fast")) as disk:
            outside.ask_for_uses(disk.side)
            with given.open("rb") as stdin:
                process = disk.start(
                    ["/bin/sh", "-c", self._line],
                    cwd=scratch.directory,
                    stdin=stdin,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    env={**os.environ, **scratch.variables()},
                    process_group=0,
                )
            try:
                process.wait(self._limit_s)
            except subprocess.TimeoutExpired:
                return None
            finally:
                disk.kill()
                process.wait()
            return None if process.returncode or disk.figures().doubt else outside.uses(disk.side)

    def check(
        self, states: Sequence[State], known: Container[Key], goes_on: Callable[[], bool]
    ) -> list[Built]:
        """Check the first of these states, up to one that does not pass. Return their identities."""
        built, free, reason = list[Built](), list(self._workers), ""
        running, others = dict[_Worker, tuple[Key, float]](), len(self.others)
        for state in states:
            if not free:
                free += self._collect(running)
            if len(self.others) > others or not goes_on():
                break
            try:
                key = (one := free[-1].builder.build(state)).key
            except OSError as error:
                reason = f"there is no room for more: {error.strerror}"
                break
            is_running = any(key == x for x, _ in running.values())
            if not (is_running or key in known or key in self.passed):
                if free[-1].builder.holds(self._path):
                    reason = _NAMES_ITS_PATH
                    break
                free[-1].scratch.start(self._line, self._printed[: key[1]], self._limit_s)
                running[free.pop()] = key, monotonic()
            built.append(one)
        while running:
            self._collect(running)
        if reason:
            self.close(reason)
        return built

    def _collect(self, running: dict[_Worker, tuple[Key, float]]) -> list[_Worker]:
        """Wait until a check ends, and return the workers that are free again."""
        ready = wait([worker.fileno() for worker in running])
        ended = [worker for worker in running if worker.fileno() in ready]
        for worker in ended:
            (key, began), (ending, lines) = running.pop(worker), worker.scratch.finish()
            if ending.code == 0 and not ending.problem:
                seconds = monotonic() - began
                self.passed[key] = Checked(Answer.PASSED, "exited with 0", lines, seconds)
            else:
                self.others.add(key)
        return ended
