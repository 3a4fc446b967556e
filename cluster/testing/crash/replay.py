"""Gives every run of the program the same input, although raftdeck can read its own only once.

A pipe is read only as fast as a run takes it, because its end may never come.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final

from node.system.waiting import READABLE, WRITABLE, poller

_BLOCK_BYTES: Final = 1 << 16


class Replay:
    """A descriptor, and what has been read from it."""

    def __init__(self, source: int | None) -> None:
        self._source, self._start = source, None
        self._read, self._has_ended = bytearray(), False
        if source is not None:
            with contextlib.suppress(OSError):  # a pipe or a socket
                self._start = os.lseek(source, 0, os.SEEK_CUR)

    @contextlib.contextmanager
    def opened(self) -> Iterator[int | None]:
        """Yield a descriptor with the input from its beginning, or None if there is no input."""
        if self._source is None:
            yield None
        elif self._start is not None:
            os.lseek(self._source, self._start, os.SEEK_SET)
            yield self._source
        else:
            (theirs, ours), (stopped, stop) = os.pipe(), os.pipe()
            os.set_blocking(ours, False)
            thread = threading.Thread(
                target=self._feed, args=(self._source, ours, stopped), name="stdin", daemon=True
            )
            thread.start()
            try:
                yield theirs
            finally:
                os.close(stop)
                thread.join()
                os.close(stopped)
                os.close(theirs)

    def _feed(self, source: int, pipe: int, stopped: int) -> None:
        sent = 0
        try:
            while sent < len(self._read) or not self._has_ended:
                has_more = sent < len(self._read)
                waiting = poller()
                waiting.register(stopped, READABLE)
                waiting.register(*(pipe, WRITABLE) if has_more else (source, READABLE))
                if stopped in dict(waiting.poll()):
                    return
                if has_more:
                    sent += os.write(pipe, self._read[sent : sent + _BLOCK_BYTES])
                else:
                    self._take(source)
        finally:
            os.close(pipe)

    def _take(self, source: int) -> None:
        try:
            block = os.read(source, _BLOCK_BYTES)
        except BlockingIOError:  # another reader was faster
            return
        except OSError:  # it is not open for reading, as under nohup
            block = b""
        self._read += block
        self._has_ended = not block
