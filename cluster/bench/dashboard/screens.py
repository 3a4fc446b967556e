"""Dashboards on pseudo-terminals, for benchmarks: what they write, and how fast they react to a key.

A `Screen` is the process and the other end of its terminal. It draws nothing. The dashboard is only a command
here; this package does not import it.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cluster.bench.children import ChildError, wait_until
from cluster.emulator.supervisor.children.environment import module_environment
from node.system.waiting import readable
from wal.common.installation import PREFIX

COLUMNS: Final = 120
LINES: Final = 36
LEAVE_TIMEOUT_S: Final = 10.0
READ_BYTES: Final = 1 << 16
KEPT_BYTES: Final = 4_096
"""Enough for the last output of a process that failed."""
CARRIED_BYTES: Final = 256
"""The beginning of a row may arrive in two reads."""
_PROGRAM: Final = f"""
import fcntl, sys, termios
from {PREFIX}node.system.orphans import die_with_parent
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
if not die_with_parent(int(sys.argv.pop(1))):
    sys.exit(0)
from {PREFIX}dashboard.cli.main import main
sys.exit(main())
"""
_STYLE: Final = rb"(?:\x1b\[[0-9;]*m)*"
_MARKED: Final = re.compile(
    rb"\x1b\[(\d+);[1-3]H(?:" + _STYLE + rb"(?:\xe2\x94\x82| ))*" + _STYLE + "▸".encode()
)
"""A line of the node table that begins with the marker of the selection. No other pane at the left edge
has that sign in its first cells."""


class Marker:
    """Finds the selection's marker in the output to the terminal."""

    def __init__(self) -> None:
        self.line: int | None = None
        """The line with the marker; None before it was painted."""
        self._rest = b""

    def take(self, painted: bytes) -> bool:
        """Read some output. Tell whether the marker has moved to another line."""
        text = self._rest + painted
        before, end = self.line, 0
        for found in _MARKED.finditer(text):
            self.line, end = int(found[1]), found.end()
        self._rest = text[max(end, len(text) - CARRIED_BYTES) :]
        return self.line != before


class Screen:
    """One dashboard of a cluster on its own terminal. For one thread."""

    def __init__(self, cluster: str) -> None:
        """Start it. `wait_shown` waits until it is painted."""
        self.marker = Marker()
        self.bytes_read = 0
        self.moved_at = 0
        """When the marker last moved (monotonic ns)."""
        self._last = b""
        self.master, slave = os.openpty()
        try:
            termios.tcsetwinsize(self.master, (LINES, COLUMNS))
            environment = module_environment()
            for name in ("NO_COLOR", "SSH_TTY"):
                environment.pop(name, None)
            environment |= {"TERM": "xterm-256color", "COLORTERM": "truecolor"}
            command = [sys.executable, "-P", "-c", _PROGRAM, str(os.getpid()), "dash", cluster]
            self._process = subprocess.Popen(
                command,
                stdin=slave,
                stdout=slave,
                stderr=slave,
                env=environment,
                start_new_session=True,
            )
        except BaseException:
            os.close(self.master)
            raise
        finally:
            os.close(slave)

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    @property
    def ended(self) -> bool:
        """Whether the process has ended."""
        return self._process.poll() is not None

    def read(self) -> None:
        """Read some output. `pump` calls this when there is any."""
        try:
            painted = os.read(self.master, READ_BYTES)
        except OSError:
            return  # the other end is closed
        self.bytes_read += len(painted)
        self._last = (self._last + painted)[-KEPT_BYTES:]
        if self.marker.take(painted):
            self.moved_at = time.monotonic_ns()

    def wait_shown(self) -> None:
        """Wait until the node table is painted."""

        def marked_line() -> int | None:
            pump([self], 0.1)
            self._check()
            return self.marker.line

        wait_until(marked_line, "the dashboard shows no node")

    def echo_ms(self, key: bytes, timeout_s: float) -> float | None:
        """Press a key that moves the selection. Return when the movement was seen; None if it was not."""
        pump([self], 0.0)
        begun = self.moved_at = time.monotonic_ns()
        os.write(self.master, key)
        deadline = time.monotonic() + timeout_s
        while self.moved_at == begun:
            self._check()
            if time.monotonic() > deadline:
                return None
            pump([self], deadline - time.monotonic(), until=lambda: self.moved_at != begun)
        return (self.moved_at - begun) / 1e6

    def _check(self) -> None:
        if self.ended:
            words = self._last.decode("utf-8", "replace").strip().splitlines()
            raise ChildError(f"the dashboard ended: {words[-1] if words else 'no output'}")

    def leave(self) -> None:
        """Ask it to end."""
        if not self.ended:
            self._process.send_signal(signal.SIGTERM)

    def close(self) -> None:
        """End it, by force if it does not end itself."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        self._process.wait()
        if self.master >= 0:
            os.close(self.master)
            self.master = -1


def pump(
    screens: Iterable[Screen], seconds: float, until: Callable[[], bool] = lambda: False
) -> None:
    """Read the output of all dashboards for some seconds, or until a condition holds."""
    by_end = {screen.master: screen for screen in screens}
    deadline = time.monotonic() + seconds
    while not until():
        left = max(0.0, deadline - time.monotonic())
        ready = readable([*by_end], left)
        for end in ready:
            by_end[end].read()
            if by_end[end].ended:
                del by_end[end]
        if not left or not (by_end or ready):
            return


def shut(screens: Sequence[Screen]) -> None:
    """End all dashboards at once. Kill those that do not end."""
    try:
        for screen in screens:
            screen.leave()
        deadline = time.monotonic() + LEAVE_TIMEOUT_S
        while any(not screen.ended for screen in screens) and time.monotonic() < deadline:
            pump([screen for screen in screens if not screen.ended], 0.05)
    finally:
        for screen in screens:
            screen.close()
