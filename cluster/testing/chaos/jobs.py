"""Plays several runs at once, each in a process of its own (`--jobs`)."""

import contextlib
import multiprocessing
import os
import signal
import threading
import traceback
from collections import deque
from collections.abc import Callable
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Final, cast, override

import psutil

from cluster.common.closing import Closing
from cluster.common.exits import CommandError, UnfitEnvironmentError
from cluster.common.workers import worker_context
from node.system.machine import usable_cpu_numbers

BUSY_SHARE_MAX: Final = 0.85
"""Of the cores, on average. The rest is for the moments at which nodes start."""
JOBS_PER_CORE_MAX: Final = 2
FREE_BYTES_MIN: Final = 2 << 30


class LostWorkerError(UnfitEnvironmentError):
    """It says nothing about the run."""


class Capacity:
    """Finds out how many runs the machine carries, beside whatever else it does."""

    def __init__(self) -> None:
        self.played_s = 0.0
        """The caller adds the length of each run that has ended."""
        self._busy_s = _busy_s()

    def jobs(self, present: int) -> int:
        """Return at most one more than `present`. The CPU time of other programs counts as that of the runs."""
        cores = len(usable_cpu_numbers())
        cores_per_run = (_busy_s() - self._busy_s) / max(1, self.played_s)
        most = present + (psutil.virtual_memory().available > FREE_BYTES_MIN)
        fitting = round(BUSY_SHARE_MAX * cores / max(cores_per_run, 0.01))
        return max(1, min(fitting, most, JOBS_PER_CORE_MAX * cores))


def _busy_s() -> float:
    usable, times = usable_cpu_numbers(), enumerate(psutil.cpu_times(percpu=True))
    return float(sum(x.user + x.nice + x.system for number, x in times if number in usable))


class Jobs[Tag, Result](Closing):
    """Runs that have begun, each with a tag of the caller. `close` ends them as Ctrl-C would."""

    def __init__(self, *, has_workers: bool = True) -> None:
        """Without workers, a run is played in this process, when its outcome is called."""
        self._has_workers = has_workers
        self._workers: dict[Connection, tuple[Tag, BaseProcess]] = {}
        self._ended: deque[tuple[Tag, Callable[[], Result]]] = deque()

    @property
    def tags(self) -> list[Tag]:
        """Of the runs that are not taken yet."""
        return [tag for tag, _ in (*self._ended, *self._workers.values())]

    def start(self, tag: Tag, play: Callable[[], Result]) -> None:
        """Begin a run. `play` must be picklable."""
        if not self._has_workers:
            self._ended.append((tag, play))
            return
        ours, theirs = multiprocessing.Pipe(duplex=False)
        with theirs:
            worker = worker_context().Process(target=_work, args=(play, theirs))
            worker.start()
            self._workers[ours] = tag, worker

    def take(self) -> tuple[Tag, Callable[[], Result]]:
        """Wait for the next run that ends. Its outcome returns the result, or raises the error."""
        if not self._ended:
            self._collect()
        return self._ended.popleft()

    def alone(self, tag: Tag, play: Callable[[], Result]) -> Result:
        """Let all runs end, and then play another one. The others stay to be taken."""
        while self._workers:
            self._collect()
        self.start(tag, play)
        if self._workers:
            self._collect()
        return self._ended.pop()[1]()

    def _collect(self) -> None:
        ready = wait(self._workers)
        pipe = next(x for x in self._workers if x in ready)
        tag, worker = self._workers[pipe]
        try:
            result, error = pipe.recv()
        except EOFError, OSError:
            text = "a worker was killed, perhaps for lack of memory; run it again with fewer --jobs"
            result, error = None, LostWorkerError(text)
        worker.join()
        del self._workers[pipe]
        pipe.close()

        def outcome() -> Result:
            if error:
                raise CommandError(*error) if isinstance(error, tuple) else error
            return cast("Result", result)

        self._ended.append((tag, outcome))

    @override
    def close(self) -> None:
        """End the runs, and wait until their clusters have stopped."""
        try:
            for _, worker in self._workers.values():
                worker.terminate()
            while self._workers:
                self._collect()  # a worker may be in the middle of sending its result
        finally:
            for _, worker in self._workers.values():  # after a second Ctrl-C
                worker.kill()
            self._ended.clear()


def _work(play: Callable[[], object], pipe: Connection) -> None:
    """The terminal sends Ctrl-C to the workers too, but only the parent decides when they end."""

    def end(*_: object) -> None:
        signal.signal(signal.SIGTERM, lambda *_: None)
        raise KeyboardInterrupt

    def follow_parent() -> None:
        if parent := multiprocessing.parent_process():
            parent.join()
            os.kill(os.getpid(), signal.SIGTERM)

    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)  # a user's program would inherit SIG_IGN
    try:
        with contextlib.suppress(KeyboardInterrupt):  # the parent has ended this job
            signal.signal(signal.SIGTERM, end)
            threading.Thread(target=follow_parent, name="lifeline", daemon=True).start()
            pipe.send(_answer_of(play))
    finally:
        signal.signal(signal.SIGTERM, lambda *_: None)


def _answer_of(play: Callable[[], object]) -> tuple[object, object]:
    try:
        return play(), None
    except CommandError as error:
        return None, (error.exit_code, str(error))
    except Exception as error:
        error.add_note("".join(traceback.format_exception(error)))
        return None, error
