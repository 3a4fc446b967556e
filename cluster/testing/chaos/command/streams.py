"""Passes a command's output on, byte for byte, and gives a copy to its transcript.

Where raftdeck writes to a terminal, the command gets a pseudo-terminal, so that it keeps its colours and flushes each
line. If stdout and stderr lead to the same place, they share one channel, which keeps their order.
"""

import contextlib
import os
import termios
import threading
import time
from typing import Final, override

from cluster.common.closing import Closing
from cluster.testing.chaos.command.transcript import Transcript
from node.system.waiting import readable, writable

STDOUT: Final = 1
STDERR: Final = 2
_READ_BYTES: Final = 1 << 16
_LAST_READS_MAX: Final = 64
"""More than a pipe or a terminal holds. A process that could not be killed may write for ever."""
_TICK_S: Final = 0.1


class Streams(Closing):
    """`stdout` and `stderr` are the descriptors for the command."""

    def __init__(self, transcript: Transcript, stdout: int = STDOUT, stderr: int = STDERR) -> None:
        """`stdout` and `stderr` are where the command's output goes."""
        self.transcript = transcript
        self._open = contextlib.ExitStack()
        self._is_closing = False
        self._sources: dict[int, threading.Lock] = {}
        """Each is locked while a chunk of it is on its way."""
        self.stderr = self._channel(stderr)
        self.stdout = self.stderr if os.path.sameopenfile(stdout, stderr) else self._channel(stdout)

    def flush(self) -> None:
        """Wait until all output has been passed on. Call it when the command's processes have ended."""
        for source, lock in self._sources.items():
            for _ in range(_LAST_READS_MAX):
                with lock:
                    if not readable([source], 0):
                        break
                time.sleep(_TICK_S / 20)

    @override
    def close(self) -> None:
        """Pass on the rest. Call it when the command's processes have ended."""
        self._is_closing = True
        self._open.close()

    def _channel(self, target: int) -> int:
        near, far = os.openpty() if os.isatty(target) else os.pipe()
        if os.isatty(far):
            modes = termios.tcgetattr(far)
            modes[1] &= ~termios.OPOST  # the real terminal translates line ends
            termios.tcsetattr(far, termios.TCSANOW, modes)
        self._sources[near] = threading.Lock()
        thread = threading.Thread(target=self._copy, args=(near, target), daemon=True)
        thread.start()
        self._open.callback(os.close, near)
        self._open.callback(os.close, far)
        self._open.callback(thread.join)
        return far

    def _copy(self, source: int, target: int) -> None:
        reads_left, chunk = _LAST_READS_MAX, b"\n"
        while reads_left:
            with contextlib.suppress(termios.error):  # it is no terminal
                termios.tcsetwinsize(source, termios.tcgetwinsize(target))
            is_last = self._is_closing
            if readable([source], 0 if is_last else _TICK_S):
                with self._sources[source]:
                    chunk = os.read(source, _READ_BYTES)
                    self.transcript.add(target, chunk)
                    _write(target, chunk)
                reads_left -= is_last
            elif is_last:
                break
        if target == STDERR and not chunk.endswith(b"\n"):
            _write(target, b"\n")  # the verdict follows


def _write(target: int, chunk: bytes) -> None:
    with contextlib.suppress(OSError):  # the reader has left, as `head` does; the run goes on
        while chunk:
            try:
                chunk = chunk[os.write(target, chunk) :]
            except BlockingIOError:  # Node.js makes shared descriptors non-blocking
                writable([target], None)
