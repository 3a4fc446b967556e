"""The progress line of long work: its step, its time, and the time left. Only a terminal gets it, on stderr.

A thread draws the line, so it also counts while the command blocks. Meanwhile stdout and stderr are wrapped,
and erase the line before they write. `STEPS` gives a command its line, and `step` changes the words.
"""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Iterator
from time import monotonic
from typing import Any, Final, TextIO

from dashboard.cli.common.output import noting_interrupt

SILENT_S: Final = 1.0
"""Work that is done by then shows no progress."""
_EVERY_S: Final = 0.2
_ERASE: Final = "\r\x1b[K"
_WAITING: Final = "waiting for the cluster"
STEPS: Final = {
    "status, node, net, disk, clock, file, client, faults, leader, tune, endpoints, metrics, mark, kv get, kv range, dlog ls,"
    " dlog describe, dlog ids, dlog groups, dlog transactions, archive ls, view ls, ledger head, ledger prove": (_WAITING, ""),
    "kv, dlog, archive add, view": (_WAITING, "a change that was sent may still take effect"),
    "down": ("stopping the nodes", "the cluster continues to stop; see: raftdeck ls"),
    "rm, runs prune": ("removing files", "repeat the command to remove the rest"),
    "ls, runs, export, bundle, snapshot, recover, wal": ("reading", ""),
    "check, ledger verify, doctor": ("checking", ""),
    "test, crash-test, load, sim real": ("running", ""),
    "sim run, sim minimise, sim replay": ("simulating", ""),
    "bench, dlog lab": ("measuring", ""),
    # These print as they go, give the terminal to another program, or call `showing` themselves.
    "kv watch, kv lock, dlog produce, dlog consume, dlog coordinator, node exec, wal dump, wal tail, wal cwal dump": ("", ""),
}  # fmt: skip
"""By command or group: the text of the first step, and the note to print after Ctrl-C."""
_lock: Final = threading.RLock()
os.register_at_fork(
    before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release
)
_lines: Final[list[_Line]] = []
"""The progress line while `showing` runs; otherwise empty."""


def steps_of(command: str) -> tuple[str, str]:
    """Return the first step and the note after Ctrl-C for a command, or else for its group."""
    rows = {name: row for names, row in STEPS.items() for name in names.split(", ")}
    group = command.partition(" ")[0]
    return rows.get(command) or rows.get(group, ("", ""))


def step(text: str, share: float | None = None) -> None:
    """Set the text of the progress line. `share` is the fraction done, 0 to 1, and gives the time left."""
    for line in _lines:
        line.update(text, share)


def is_shown() -> bool:
    """Tell whether a progress line is active."""
    return bool(_lines)


@contextlib.contextmanager
def showing(text: str, after_interrupt: str = "") -> Iterator[None]:
    """Show the progress line while the block runs, with `text` as its first step.

    `after_interrupt` is printed after Ctrl-C. Does nothing without a text or a terminal, or if a line is active.
    """
    has_terminal = sys.stderr and sys.stderr.isatty() and os.getenv("TERM") != "dumb"
    if not text or not has_terminal or is_shown():
        yield
        return
    line = _Line(sys.stderr, text)
    ended = threading.Event()
    stdout = sys.stdout
    stderr = sys.stderr

    def redraw() -> None:
        # Signals must reach the main thread, to interrupt its blocking calls.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while not ended.wait(_EVERY_S):
            line.draw()

    thread = threading.Thread(target=redraw, daemon=True)
    thread.start()
    try:
        _lines.append(line)
        if stdout:  # None if the command was started with a closed stdout
            sys.stdout = _Erasing(stdout, line)
        sys.stderr = _Erasing(stderr, line)
        with noting_interrupt(after_interrupt):
            yield
    finally:
        sys.stdout = stdout
        sys.stderr = stderr
        _lines.clear()
        ended.set()
        thread.join()
        line.erase()


class _Line:
    """The progress line on one terminal."""

    def __init__(self, terminal: TextIO, text: str) -> None:
        self._terminal = terminal
        self._text = text
        self._began_s = monotonic()
        self._is_drawn = False
        self._share: float | None = None
        """The fraction of the work that is done; None if the step reports none."""
        self._baseline_s = 0.0
        self._baseline_share = 0.0
        """The rate of the work is measured from this time and share."""
        self._estimated_end_s = 0.0
        """0 while there is no estimate."""
        self.is_paused = False
        """Stops the drawing after an unfinished line (a prompt), or output to a pipe whose reader may print."""

    def update(self, text: str, share: float | None) -> None:
        """Set the step's text, and estimate the end from the rate at which `share`, the fraction done, has grown."""
        now_s = monotonic()
        if share is None or self._share is None or share < self._share:  # a new piece of work
            self._baseline_s = now_s
            self._baseline_share = share or 0.0
            self._estimated_end_s = 0.0
        elif share > self._share:
            elapsed_s = now_s - self._baseline_s
            left_s = elapsed_s * (1 - share) / (share - self._baseline_share)
            self._estimated_end_s = now_s + left_s
        self._text = text
        self._share = share
        self.is_paused = False

    def draw(self) -> None:
        """Write the step and its times, cut to the terminal's width."""
        spent_s = monotonic() - self._began_s
        left_s = self._estimated_end_s - monotonic()
        times = f" · {_duration(spent_s)}"
        if left_s >= 1:
            times += f" · about {_duration(left_s)} left"
        columns = 80
        with _lock, contextlib.suppress(OSError, ValueError):  # the terminal has hung up
            with contextlib.suppress(OSError):  # it has no size, or is not the controlling terminal
                columns = os.get_terminal_size(self._terminal.fileno()).columns or columns
                if os.tcgetpgrp(self._terminal.fileno()) != os.getpgrp():
                    return  # a job in the background must not draw over the shell's prompt
            if spent_s >= SILENT_S and not self.is_paused:
                self._is_drawn = True
                # Leave the last column free, so that the terminal does not wrap the line.
                text_width = max(0, columns - 1 - len(times))
                self._terminal.write(f"{_ERASE}{self._text[:text_width]}{times}\r")
                self._terminal.flush()

    def erase(self) -> None:
        """Remove the line from the terminal, if it is there."""
        with _lock, contextlib.suppress(OSError, ValueError):  # the terminal has hung up
            if self._is_drawn:
                self._is_drawn = False
                self._terminal.write(_ERASE)
                self._terminal.flush()


class _Erasing:
    """Wraps stdout or stderr, and erases the progress line before each write."""

    def __init__(self, stream: Any, line: _Line) -> None:
        self._stream = stream
        self._line = line

    def __getattr__(self, name: str) -> Any:
        """Delegate to the stream. Its binary `buffer` is wrapped too."""
        attribute = getattr(self._stream, name)
        return _Erasing(attribute, self._line) if name == "buffer" else attribute

    def write(self, piece: str | bytes) -> Any:
        """Write to the stream. If the output can reach the terminal, erase the progress line first."""
        with _lock:
            if len(piece):
                is_terminal = self._stream.isatty()
                if is_terminal or not self._stream.seekable():  # the reader of a pipe may print too
                    self._line.erase()
                    # Draw again only after a complete line on the terminal; otherwise it could overwrite output.
                    ends_line = piece[-1:] in ("\n", b"\n")
                    self._line.is_paused = not (is_terminal and ends_line)
            return self._stream.write(piece)


def _duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 90 else f"{seconds / 60:.0f} min"
