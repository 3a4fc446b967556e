"""The keeper: the parent of a user's command, which cleans up even if raftdeck is killed with SIGKILL.

    python -P -m cluster.testing.chaos.command.keeper CHANNEL_FD DIRECTORY RUN_DIR

It has a process group of its own, so it survives a signal to raftdeck's group. It adopts orphans, so it also finds
daemons. It receives `Start`s, perhaps some `Stop`s, and `RELEASE`. It sends an `Ending` when a command ends, and
then the names of the processes that it had to kill. If the channel closes before `RELEASE`, raftdeck has died.
"""

import contextlib
import errno
import os
import shutil
import signal
import subprocess
import sys
import time
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

import psutil

from cluster.testing.chaos.command.orders import (
    ENDING_SIGNALS,
    GRACE_S,
    RELEASE,
    Ending,
    Start,
    Stop,
)
from node.system import cluster_time
from node.system.family import Family
from node.system.machine import raise_descriptor_limit
from node.system.orphans import (
    GroupGuard,
    adopt_orphans,
    die_with_parent,
    kernel_ends_orphans,
    reap_children,
)
from node.system.processes import Process

_LINGER_S: Final = 0.5
"""A child such as `tee` may need a moment after the command has ended."""
_TICK_S: Final = 0.05
_TICK_S_MIN: Final = 0.002
"""The first looks come sooner, because a crash test runs hundreds of short checks."""
_CLUSTER_END_S: Final = 90.0


class _Keeper:
    def __init__(self, channel: Connection) -> None:
        self._channel = channel
        self._family = Family(os.getpid(), psutil.pids())
        self._guard = GroupGuard()  # in case the keeper is killed too
        self._kill_at: float | None = None
        self._grace_s = GRACE_S
        self._is_ending = False

    def serve(self, run_dir: Path) -> None:
        """Follow orders until `RELEASE`. Raises EOFError or OSError if raftdeck has died."""
        try:
            while (order := self._channel.recv()) != RELEASE:
                if isinstance(order, Start):
                    cluster_time.follow(run_dir)
                    self._grace_s = order.grace_s
                    self._is_ending = False
                    self._channel.send(self._run(order))
                    self._channel.send(self._end_the_rest())
                    self._kill_at = None
        finally:
            self._kill()

    def _run(self, order: Start) -> Ending:
        try:
            child = _spawn(order)
        except OSError as error:
            advice = "; check its #! line" if error.errno in (errno.ENOENT, errno.ENOEXEC) else ""
            return Ending(
                cluster_time.unix_s(), problem=f"could not start: {error.strerror}{advice}"
            )
        raise_descriptor_limit()  # each guard takes two; the command keeps the user's limit
        began, problem = time.monotonic(), ""
        while (code := reap_children().get(child.pid)) is None:
            if self._kill_at is None and time.monotonic() > began + order.limit_s:
                problem = f"exceeded its time limit of {order.limit_s:g} s (see --time-limit)"
                self._stop(Stop(signal.SIGTERM))
            if self._kill_at is not None and time.monotonic() > self._kill_at:
                self._family.kill()
            self._guard_family(order.group)
            self._listen(min(_TICK_S, _TICK_S_MIN + (time.monotonic() - began) / 10))
        child.returncode = code
        return Ending(cluster_time.unix_s(), code, problem, is_late=bool(problem))

    def _guard_family(self, shared_group: int) -> None:
        """On a terminal, the command shares its group with raftdeck's caller, so each process is guarded singly."""
        groups = self._family.groups() - {shared_group, os.getpgrp()}
        pids = self._family.attached() if shared_group else set()
        self._guard.guard(groups, pids)

    def note_signal(self, *_: object) -> None:
        """Take a signal as the news that somebody else ends the command, as `client stop` does."""
        self._is_ending = True

    def _end_the_rest(self) -> list[str]:
        # SIGTERM may end a wrapper script at once, while the program behind it shuts down.
        linger_s = self._grace_s if self._is_ending else _LINGER_S
        self._kill_at = self._kill_at or time.monotonic() + linger_s
        while self._family.attached() and time.monotonic() < self._kill_at:
            self._listen(_TICK_S)
            reap_children()
        names = []
        for pid in self._family.attached():
            with contextlib.suppress(psutil.Error):  # it has just ended
                names.append(psutil.Process(pid).name())
        self._kill()
        return sorted(names)

    def _listen(self, timeout_s: float) -> None:
        if self._channel.poll(timeout_s):
            self._stop(self._channel.recv())

    def _stop(self, order: Stop) -> None:
        self._kill_at = time.monotonic() + (self._grace_s if self._kill_at is None else 0)
        if order.signal:
            for pid in self._family.attached():
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, order.signal)  # not its group, which may be raftdeck's too

    def _kill(self) -> None:
        self._family.kill()
        deadline = time.monotonic() + GRACE_S  # a process of another user cannot be killed
        while self._family.attached() and time.monotonic() < deadline:
            time.sleep(_TICK_S / 5)
            reap_children()
        self._guard.guard(frozenset())


def _spawn(order: Start) -> subprocess.Popen[bytes]:
    tie = partial(die_with_parent, os.getpid()) if kernel_ends_orphans() else None
    return subprocess.Popen(
        order.command,
        env=order.environment,
        process_group=order.group,
        preexec_fn=tie,  # noqa: PLW1509 - the keeper has no threads
    )


def _await_cluster(run_dir: str) -> None:
    """The supervisor has lost its lifeline too. It may be so young that it holds no lock yet."""
    for pid in psutil.pids():
        with contextlib.suppress(ProcessLookupError):
            if f"--run-dir {run_dir}" in (process := Process(pid)).command_line():
                process.wait(_CLUSTER_END_S)


def main() -> None:
    """Run as the keeper."""
    descriptor, directory, run_dir = sys.argv[1:]
    keeper = _Keeper(Connection(int(descriptor)))
    for number in ENDING_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, keeper.note_signal)  # the command would inherit SIG_IGN
    adopt_orphans()
    try:
        keeper.serve(Path(run_dir))
    except EOFError, OSError:
        _await_cluster(run_dir)
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
