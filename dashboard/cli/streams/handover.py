"""Writes records to stdout, and counts those that the reader has received. A consumer group may commit only these.

A write to a pipe succeeds even if nobody ever reads it, and a reader such as `head` takes all that the pipe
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

_POLL_S: Final = 0.001


def write_out(content: bytes) -> None:
    """Write all of `content` to stdout. With PYTHONUNBUFFERED, one write may take only a part."""
    remaining = memoryview(content)
    while remaining:
        written = sys.stdout.buffer.write(remaining)
        remaining = remaining[written:]
    sys.stdout.buffer.flush()


def hand_over(records: Sequence[bytes]) -> int:
    """Print records, and return how many the reader of stdout has received.

    The count is below `len(records)` only if the reader has closed the pipe. A file is synced before its records count.
    """
    if not records:
        return 0
    try:
        fd = sys.stdout.fileno()
        mode = os.fstat(fd).st_mode
    except OSError:  # stdout is a stream in memory: neither a pipe nor a file
        fd = -1
        mode = 0
    taken = 0
    with contextlib.suppress(BrokenPipeError):
        if stat.S_ISFIFO(mode):
            with _shrunk_pipe(fd):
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
    """Return the error for a pipe that its reader has closed. It ends a command without a message."""
    return BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))


@contextlib.contextmanager
def _shrunk_pipe(fd: int) -> Iterator[None]:
    """Shrink a pipe to one page during the block, if the platform allows it.

    Such a pipe is writable only when it is empty, so poll(2) can wait for that.
    """
    with contextlib.ExitStack() as undo:
        if sys.platform == "linux" and hasattr(fcntl, "F_GETPIPE_SZ"):
            _await_empty(fd)  # the kernel refuses a capacity below what the pipe holds
            original_size = fcntl.fcntl(fd, fcntl.F_GETPIPE_SZ)
            undo.callback(_resize, fd, original_size)
            _resize(fd, 1)  # the kernel rounds up to one page
        yield


def _resize(fd: int, size: int) -> None:
    """Try to set the capacity of a pipe to `size` bytes."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # the size matters only for speed
            fcntl.fcntl(fd, fcntl.F_SETPIPE_SZ, size)


def _await_empty(fd: int) -> None:
    """Wait until the reader has emptied the pipe. Raises BrokenPipeError if the reader closes the pipe first."""
    pipe = poller()
    pipe.register(fd, WRITABLE)
    while True:
        [(_, events)] = pipe.poll()
        # FIONREAD returns the number of bytes in the pipe, as a C int of 4 bytes.
        unread_bytes = int.from_bytes(fcntl.ioctl(fd, termios.FIONREAD, bytes(4)), sys.byteorder)
        if unread_bytes == 0:
            return
        if events & ~WRITABLE:  # any other event is an error or a hang-up
            raise reader_left()
        # A pipe that could not be shrunk is writable before it is empty, so `poll` does not wait.
        time.sleep(_POLL_S)
