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
"""By command or group: the first step, and what a person must know after Ctrl-C."""
_lock: Final = threading.RLock()
os.register_at_fork(
    before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release
)
_lines: Final[list[_Line]] = []


def steps_of(command: str) -> tuple[str, str]:
    """Return the row of `STEPS` for a command, or else for its group."""
    rows = {name: row for names, row in STEPS.items() for name in names.split(", ")}
    return rows.get(command) or rows.get(command.partition(" ")[0], ("", ""))


def step(text: str, share: float | None = None) -> None:
    """Name the present step. With the `share` of the work that is done, the line estimates the time left."""
    for line in _lines:
        line.take(text, share)


def is_shown() -> bool:
    """Tell whether a terminal shows the steps."""
    return bool(_lines)


@contextlib.contextmanager
def showing(text: str, after_interrupt: str = "") -> Iterator[None]:
    """Show the line while the block runs, with `text` as its first step. Without a text, show none."""
    if not (text and sys.stderr and sys.stderr.isatty()) or _lines or os.getenv("TERM") == "dumb":
        yield
        return
    line, ended, streams = _Line(sys.stderr, text), threading.Event(), (sys.stdout, sys.stderr)

    def redraw() -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # they are the command's
        while not ended.wait(_EVERY_S):
            line.draw()

    thread = threading.Thread(target=redraw, daemon=True)
    thread.start()
    try:
        _lines.append(line)
        sys.stdout, sys.stderr = (x and _Erasing(x, line) for x in streams)
        with noting_interrupt(after_interrupt):
            yield
    finally:
        sys.stdout, sys.stderr = streams
        _lines.clear()
        ended.set()
        thread.join()
        line.erase()


class _Line:
    def __init__(self, terminal: TextIO, text: str) -> None:
        self._terminal, self._text, self._began = terminal, text, monotonic()
        self._is_drawn, self._ends_at = False, 0.0
        self._share: float | None = None
        self._first = (0.0, 0.0)
        """The time and the share from which the rate is measured."""
        self.is_paused = False
        """After a prompt, a part of a line, or output to a pipe whose reader may use the terminal."""

    def take(self, text: str, share: float | None) -> None:
        now, (since, first) = monotonic(), self._first
        if share is None or self._share is None or share < self._share:
            self._first, self._ends_at = (now, share or 0.0), 0.0
        elif share > self._share:
            self._ends_at = now + (now - since) * (1 - share) / (share - first)
        self._text, self._share, self.is_paused = text, share, False

    def draw(self) -> None:
        spent_s, left_s = monotonic() - self._began, self._ends_at - monotonic()
        left = f" · about {_duration(left_s)} left" if left_s >= 1 else ""
        times, columns = f" · {_duration(spent_s)}{left}", 80
        with _lock, contextlib.suppress(OSError, ValueError):  # the terminal has hung up
            with contextlib.suppress(OSError):  # it has no size, or is not the controlling terminal
                columns = os.get_terminal_size(self._terminal.fileno()).columns or columns
                if os.tcgetpgrp(self._terminal.fileno()) != os.getpgrp():
                    return  # a job in the background must not draw over the shell's prompt
            if spent_s >= SILENT_S and not self.is_paused:
                self._is_drawn = True
                text = self._text[: max(0, columns - 1 - len(times))]
                self._terminal.write(f"{_ERASE}{text}{times}\r")
                self._terminal.flush()

    def erase(self) -> None:
        with _lock, contextlib.suppress(OSError, ValueError):  # the terminal has hung up
            if self._is_drawn:
                self._is_drawn = False
                self._terminal.write(_ERASE)
                self._terminal.flush()


class _Erasing:
    """A stream of text or bytes that erases the line before it writes."""

    def __init__(self, stream: Any, line: _Line) -> None:
        self._stream, self._line = stream, line

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._stream, name)
        return _Erasing(found, self._line) if name == "buffer" else found

    def write(self, piece: str | bytes) -> Any:
        with _lock:
            if len(piece) and ((is_seen := self._stream.isatty()) or not self._stream.seekable()):
                self._line.erase()
                self._line.is_paused = not (is_seen and piece[-1:] in ("\n", b"\n"))
            return self._stream.write(piece)


def _duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 90 else f"{seconds / 60:.0f} min"
