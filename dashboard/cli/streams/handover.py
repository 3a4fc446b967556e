"""Hands records to the reader of stdout, and counts those that it has taken. A group may commit only these.

A write to a pipe succeeds although nobody ever reads it, and a reader such as `head` takes all that the pipe
holds. So a pipe gets one record at a time, and the next one when it is empty again.
"""

import contextlib
import errno
import fcntl
import os
import stat
import sys
import termios
import time
from collections.abc import Iterator, Sequence
from typing import Final

from node.system.waiting import WRITABLE, poller
from wal.common.system.sync import sync

_LOOK_S: Final = 0.001


def write_out(data: bytes) -> None:
    """Write all to stdout. With PYTHONUNBUFFERED, one write may take only a part."""
    rest = memoryview(data)
    while rest:
        rest = rest[sys.stdout.buffer.write(rest) :]
    sys.stdout.buffer.flush()


def hand_over(records: Sequence[bytes]) -> int:
    """Print records, and return how many were taken. They are fewer only if the reader has left."""
    if not records:
        return 0
    try:
        fd = sys.stdout.fileno()
        mode = os.fstat(fd).st_mode
    except OSError:  # a stream in memory
        fd, mode = -1, 0
    taken = 0
    with contextlib.suppress(BrokenPipeError):
        if stat.S_ISFIFO(mode):
            with _narrowed(fd):
                for record in records:
                    write_out(record)
                    _await_empty(fd)
                    taken += 1
        else:
            write_out(b"".join(records))
            if stat.S_ISREG(mode):
                sync(fd)
            taken = len(records)
    return taken


def reader_left() -> BrokenPipeError:
    """Return the error with which a command ends quietly."""
    return BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))


@contextlib.contextmanager
def _narrowed(fd: int) -> Iterator[None]:
    """Shrink a pipe to one buffer where that is possible. Then poll(2) tells when it is empty."""
    with contextlib.ExitStack() as undo:
        if sys.platform == "linux" and hasattr(fcntl, "F_GETPIPE_SZ"):
            _await_empty(fd)
            undo.callback(_resize, fd, fcntl.fcntl(fd, fcntl.F_GETPIPE_SZ))
            _resize(fd, 1)
        yield


def _resize(fd: int, size: int) -> None:
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # the size matters only for speed
            fcntl.fcntl(fd, fcntl.F_SETPIPE_SZ, size)


def _await_empty(fd: int) -> None:
    """Return when the reader has taken everything. Raises BrokenPipeError if it leaves earlier."""
    pipe = poller()
    pipe.register(fd, WRITABLE)
    while True:
        [(_, events)] = pipe.poll()
        if not any(fcntl.ioctl(fd, termios.FIONREAD, bytes(4))):
            return
        if events & ~WRITABLE:
            raise reader_left()
        time.sleep(_LOOK_S)
