"""Replaces stdin, stdout, and the functions that wait for a file."""

from __future__ import annotations

import builtins
import io
import os
import select  # noqa: TID251 - its functions are replaced here
import stat
import sys
from os import read, write
from typing import Any

from .errors import guarded
from .lockstep import lockstep
from .patching import checked_seconds, patch
from .scheduler import scheduler


def is_stdin(file: Any) -> bool:
    """Tell whether a file or descriptor is stdin or a duplicate of it."""
    if not isinstance(file, int) and not hasattr(file, "fileno"):
        raise TypeError("argument must be an int, or have a fileno() method")
    fd = file if isinstance(file, int) else file.fileno()
    return fd == 0 or os.path.sameopenfile(fd, 0)


def _wait_for_pipe(fd: int) -> None:
    """A read of a pipe or a pair of sockets must let the thread run that writes to it."""
    if scheduler.gevent and not stat.S_ISREG(os.fstat(fd).st_mode) and os.get_blocking(fd):
        real = Poll._create()
        real.register(fd, select.POLLIN)
        scheduler.poll(lambda: real.poll(0), None)


def _read(fd: int, size: int) -> bytes:
    if is_stdin(fd):
        return read_stdin(size)
    _wait_for_pipe(fd)
    return read(fd, size)


def _send(chunk: Any) -> int:
    return lockstep.send(bytes(memoryview(chunk)))


def read_stdin(size: int) -> bytes:
    """Do what `os.read` does."""
    inbox = lockstep.inbox
    if not inbox and os.get_blocking(0):
        scheduler.wait(inbox.__len__)
    elif not inbox:
        scheduler.read_clock()
        if not inbox:
            raise BlockingIOError
    chunk = bytes(inbox[:size])
    del inbox[:size]
    return chunk


class Stdin(io.FileIO):
    """The file below `sys.stdin`."""

    read, readall = io.RawIOBase.read, io.RawIOBase.readall  # type: ignore[assignment]  # they call readinto

    @guarded
    def readinto(self, buffer: Any) -> Any:
        """Wait for input on virtual time."""
        try:
            chunk = read_stdin(len(buffer))
        except BlockingIOError:
            return None
        buffer[: len(chunk)] = chunk
        return len(chunk)


class SharedReader(io.BufferedReader):
    """Lets several threads read stdin. To the lock in the base class, they are all the same thread."""

    def __init__(self, raw: Stdin) -> None:
        super().__init__(raw)
        self._is_busy = False

    def _in_turn(self, method: str, *args: Any) -> Any:
        if self._is_busy and scheduler.gevent:
            scheduler.wait(lambda: not self._is_busy)
        self._is_busy = True
        try:
            return getattr(super(), method)(*args)
        finally:
            self._is_busy = False

    def read(self, size: int | None = -1) -> Any:
        """See `io.BufferedReader`."""
        return self._in_turn("read", size)

    def read1(self, size: int = -1) -> Any:
        """See `io.BufferedReader`."""
        return self._in_turn("read1", size)

    def readline(self, size: int | None = -1) -> Any:
        """See `io.BufferedReader`."""
        return self._in_turn("readline", size)


class Poll:
    """Replaces `select.poll`, on which `selectors` and asyncio then build."""

    _create = select.poll
    wakes = 0
    """Counts the finished jobs of executors. Each ends all polls, so that asyncio sees its result."""

    def __init__(self) -> None:
        self._real = self._create()
        self._inputs: dict[int, int] = {}

    def register(self, file: Any, events: int = select.POLLIN | select.POLLOUT) -> None:
        """Watch a file."""
        self._real.register(file, events)
        if is_stdin(file):
            self._inputs[file if isinstance(file, int) else file.fileno()] = events & select.POLLIN

    modify = register

    def unregister(self, file: Any) -> None:
        """Stop watching a file."""
        self._real.unregister(file)
        self._inputs.pop(file if isinstance(file, int) else file.fileno(), None)

    @guarded
    def poll(self, ms: float | None = None) -> list[tuple[int, int]]:
        """Wait for events."""
        self._wakes = Poll.wakes
        scheduler.poll(self._is_ready, None if ms is None or ms < 0 else ms / 1000)
        return self._events

    def _is_ready(self) -> bool:
        self._events: list[tuple[int, int]] = self._real.poll(0)
        if lockstep.inbox:
            self._events += self._inputs.items()
        return bool(self._events) or self._wakes != Poll.wakes


def replace_files() -> None:
    """Connect each way to read stdin, wait for it and write stdout to the simulator."""
    real_open, real_select = open, select.select

    def open_file(file: Any, mode: str = "r", buffering: int = -1, *args: Any, **more: Any) -> Any:
        if not (is_stdin(file) if isinstance(file, int) else str(file) == "/dev/stdin"):
            return real_open(file, mode, buffering, *args, **more)
        raw = Stdin(0, closefd=False)
        binary = SharedReader(raw) if buffering else raw
        return binary if "b" in mode else io.TextIOWrapper(binary, "utf-8")

    def select_files(reads: Any, writes: Any, errors: Any, seconds: float | None = None) -> Any:
        def ready() -> object:
            found = real_select(reads, writes, errors, 0)
            if lockstep.inbox:
                found[0].extend(filter(is_stdin, reads))
            return any(found) and found

        if seconds is not None and checked_seconds(seconds) < 0:
            raise ValueError("timeout must be non-negative")
        return scheduler.poll(ready, seconds) or ([], [], [])

    raw, unbuffered = io.FileIO(1, "w", closefd=False), getattr(sys.stdout, "write_through", False)
    patch(raw, write=_send)
    binary = raw if unbuffered else io.BufferedWriter(raw)
    stdin, stdout = open_file(0), io.TextIOWrapper(binary, "utf-8", write_through=unbuffered)
    patch(sys, stdin=stdin, __stdin__=stdin, stdout=stdout, __stdout__=stdout)
    for module in (builtins, io):
        patch(module, open=open_file)
    patch(os, read=_read)
    patch(os, write=lambda fd, chunk: _send(chunk) if fd == 1 else write(fd, chunk))
    patch(select, select=select_files, poll=Poll)
    for name in ("epoll", "kqueue", "devpoll"):
        vars(select).pop(name, None)
