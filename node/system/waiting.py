"""Waits for descriptors of any number, and wakes a thread that waits.

A loop that waits for the same descriptors again and again uses `read_poller` or `selectors` instead.
"""

import os
import select
import selectors
from collections.abc import Iterable
from typing import Final, Protocol

_FD_SETSIZE: Final = 1024
_DRAIN_BYTES: Final = 256
READABLE, WRITABLE = select.POLLIN, select.POLLOUT
"""The events of a `poller`."""


class _HasFileno(Protocol):
    def fileno(self) -> int: ...


def readable[File: int | _HasFileno](files: Iterable[File], timeout_s: float | None) -> list[File]:
    """Wait up to `timeout_s` (None: without end). Return the files that have bytes or have ended."""
    return _ready(list(files), select.POLLIN, timeout_s)


def writable[File: int | _HasFileno](files: Iterable[File], timeout_s: float | None) -> list[File]:
    """Wait up to `timeout_s` (None: without end). Return the files on which a write would not block."""
    return _ready(list(files), select.POLLOUT, timeout_s)


def _ready[File: int | _HasFileno](
    files: list[File], event: int, timeout_s: float | None
) -> list[File]:
    """Wait until some of the files are ready for `event`, and return those.

    This prefers select(2), because on macOS poll(2) and kqueue do not support terminals. Only descriptors
    from FD_SETSIZE on, which select(2) cannot take, need poll(2).
    """
    timeout_s = None if timeout_s is None else max(0, timeout_s)
    numbers = [_number(file) for file in files]
    if max(numbers, default=0) < _FD_SETSIZE:
        if event == select.POLLIN:
            return select.select(files, [], [], timeout_s)[0]
        return select.select([], files, [], timeout_s)[1]
    poll = select.poll()
    for number in numbers:
        poll.register(number, event)
    ready = dict(poll.poll(None if timeout_s is None else timeout_s * 1000))
    return [file for file, number in zip(files, numbers, strict=True) if number in ready]


def _number(file: int | _HasFileno) -> int:
    return file if isinstance(file, int) else file.fileno()


def poller() -> select.poll:
    """Return a poll(2) object for pipes, for a loop in which `selectors` costs too much."""
    return select.poll()


class ReadPoller:
    """The interface of `select.epoll` for reading, over the selector of any system."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self.unregister = self._selector.unregister
        self.close = self._selector.close

    def register(self, fd: int, _events: int) -> None:
        """Watch a descriptor. The events must be `READABLE`."""
        self._selector.register(fd, selectors.EVENT_READ)

    def poll(self, timeout_s: float | None) -> list[tuple[int, int]]:
        """Return the ready descriptors with their events. The timeout must not be negative."""
        return [(key.fd, READABLE) for key, _ in self._selector.select(timeout_s)]

    def fileno(self) -> int:
        """Return a descriptor that is readable while a watched one is."""
        return self._selector.fileno()


def read_poller() -> ReadPoller:
    """Return epoll itself where it exists, because `selectors` adds six calls to each wait."""
    return getattr(select, "epoll", ReadPoller)()


def nonblocking_pipe() -> tuple[int, int]:
    """Return the read end and the write end of a pipe. Neither blocks, and `exec` closes both."""
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, False)
    return ends


class Wake:
    """A pipe with which other threads and signal handlers wake a loop that waits for `fd`."""

    def __init__(self) -> None:
        self.fd, self.write_fd = nonblocking_pipe()

    def __call__(self) -> None:
        """Make `fd` readable until the next `drain`. Never blocks."""
        try:
            os.write(self.write_fd, b"\0")
        except BlockingIOError:
            return  # a full pipe is readable already

    def drain(self) -> None:
        """Empty the pipe, so that `fd` is not readable until the next wake-up. Never blocks."""
        try:
            # A read that returns fewer bytes than requested has emptied the pipe.
            while len(os.read(self.fd, _DRAIN_BYTES)) == _DRAIN_BYTES:
                continue
        except BlockingIOError:
            return

    def fileno(self) -> int:
        """Return `fd`."""
        return self.fd

    def close(self) -> None:
        """Close both ends."""
        os.close(self.write_fd)
        os.close(self.fd)
