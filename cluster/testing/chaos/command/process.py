"""Starts a user's command through its keeper, and passes signals on to it.

With a terminal, the command joins raftdeck's process group. So it can read from the terminal, and gets Ctrl-C and
Ctrl-Z from there. Without one it has its own group, and raftdeck forwards each signal.
"""

import contextlib
import os
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterator, Mapping, Sequence
from multiprocessing import Pipe
from pathlib import Path
from typing import Final, override

import psutil

from cluster.common.closing import Closing
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.testing.chaos.command.orders import ENDING_SIGNALS, RELEASE, Ending, Start, Stop
from cluster.testing.chaos.command.streams import STDOUT, Streams
from node.system import cluster_time, forks
from node.system.family import Family

_CENSUS_S: Final = 0.5
"""How often raftdeck lists the command's processes itself, in case the keeper is killed."""


class CommandProcess(Closing):
    """Runs commands, one at a time. If raftdeck dies before `close`, the keeper removes `directory`."""

    def __init__(
        self, directory: Path, run_dir: Path, streams: Streams, *, stdin: int | None = None
    ) -> None:
        self.ending: Ending | None = None
        self.killed: list[str] = []
        """The names of the processes that the command left behind."""
        self.is_interrupted = False
        with forks.POSTPONED:
            self._channel, far = Pipe()
            forks.withhold(self._channel.fileno())
        strangers = psutil.pids()
        with far:
            arguments = [str(far.fileno()), str(directory), str(run_dir)]
            self._keeper = subprocess.Popen(
                [sys.executable, "-P", "-m", f"{__package__}.keeper", *arguments],
                stdin=stdin,
                stdout=streams.stdout,
                stderr=streams.stderr,
                env=module_environment(),
                pass_fds=[far.fileno()],
                process_group=0,
            )
        self._family, self._census_at = Family(self._keeper.pid, strangers), 0.0

    @property
    def keeper_pid(self) -> int:
        """The ancestor of all processes of a command."""
        return self._keeper.pid

    @contextlib.contextmanager
    def running(
        self, command: Sequence[str], environment: Mapping[str, str], limit_s: float
    ) -> Iterator[None]:
        """Start the command. After the block, none of its processes is left. For the main thread."""
        group = 0 if _foreground_group() is None else os.getpgrp()
        with contextlib.ExitStack() as handlers, _terminal_restored():
            for number in ENDING_SIGNALS:
                if signal.getsignal(number) is not signal.SIG_IGN:  # as under `nohup`
                    handlers.callback(signal.signal, number, signal.signal(number, self._pass_on))
            self.start(Start(list(command), dict(environment), group, limit_s))
            try:
                yield
            finally:
                self.finish()

    def start(self, order: Start) -> None:
        """Start a command, without passing signals on to it. Call `finish` before the next one."""
        self.ending = None
        self._send(order)

    def stop(self, number: int) -> None:
        """Send a signal to the command's processes, and kill them after its grace period. A second call kills at once."""
        self._send(Stop(number))

    def wait(self, timeout_s: float) -> Ending | None:
        """Return how the command has ended; None if it still runs after this time."""
        if time.monotonic() > self._census_at:
            self._family.members()
            self._census_at = time.monotonic() + _CENSUS_S
        if self.ending is None and self._channel.poll(timeout_s):
            try:
                self.ending = self._channel.recv()
            except EOFError, OSError:
                self.ending = Ending(cluster_time.unix_s(), problem="lost its parent process")
        return self.ending

    @override
    def close(self) -> None:
        """End the keeper."""
        self._send(RELEASE)
        if not self._channel.closed:
            forks.forget(self._channel.fileno())
        self._channel.close()
        self._keeper.wait()

    def finish(self) -> None:
        """End the command if it still runs, and wait until none of its processes is left."""
        if self.ending is None:
            self.stop(signal.SIGTERM)
        while self.ending is None:
            self.wait(_CENSUS_S)
        try:
            self.killed = self._channel.recv()
        except EOFError, OSError:
            self._family.kill()

    def _pass_on(self, number: int, _: object) -> None:
        self.is_interrupted = True
        has_got_it = number == signal.SIGINT and _foreground_group() == os.getpgrp()
        self.stop(0 if has_got_it else number)

    def _send(self, order: object) -> None:
        with contextlib.suppress(OSError):  # `wait` reports a dead keeper
            self._channel.send(order)


@contextlib.contextmanager
def _terminal_restored() -> Iterator[None]:
    """A command that is killed cannot leave raw mode.

    In the background the modes belong to another job, and in a pipeline perhaps to a pager.
    """
    if _foreground_group() != os.getpgrp() or not os.isatty(STDOUT):
        yield
        return
    with open(os.ctermid(), "rb", 0) as terminal:
        modes = termios.tcgetattr(terminal)
        try:
            yield
        finally:
            with contextlib.suppress(termios.error):  # the terminal has hung up
                if _foreground_group() == os.getpgrp():
                    termios.tcsetattr(terminal, termios.TCSANOW, modes)


def _foreground_group() -> int | None:
    """Return the process group that gets Ctrl-C; None without a terminal."""
    try:
        with open(os.ctermid(), "rb", 0) as terminal:
            return os.tcgetpgrp(terminal.fileno())
    except OSError:
        return None
