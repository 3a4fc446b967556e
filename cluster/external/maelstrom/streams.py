"""Lines over pipes and Unix sockets, without ever blocking. For one thread.

Guests expect that no message is lost unless a fault strikes, so their messages do not travel over ZeroMQ. A
Unix socket connects at once or is refused at once, and needs neither a thread nor a timer for reconnecting.
"""

import os
import selectors
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cluster.external.maelstrom.wire import LINE_BYTES_MAX, LineReader

QUEUE_BYTES_MAX: Final = 2 * LINE_BYTES_MAX
"""Bytes that may wait for one receiver. Further lines are refused."""
_FORWARDED_BYTES_MAX: Final = LINE_BYTES_MAX + 1024
"""A host adds an id to the line of its guest."""
_READ_BYTES: Final = 64 << 10
"""Read from one stream per turn: about a thousand messages, or 10 ms of work."""


def services_path(run_dir: Path) -> Path:
    """Return the socket on which the supervisor listens to hosts."""
    return run_dir / "supervisor.guests"


class Streams:
    """Waits for streams and other descriptors, and calls their readers."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        self.unflushed: dict[Stream, None] = {}
        self.open: dict[Stream, None] = {}
        self.readers: dict[int, Callable[[int], None]] = {}
        self._listeners: list[socket.socket] = []

    def watch(self, fd: int, ready: Callable[[int], None]) -> None:
        """Call `ready` with the events of `selectors` whenever a descriptor is readable."""
        self.readers[fd] = ready
        self.selector.register(fd, selectors.EVENT_READ)

    def forget(self, fd: int) -> None:
        """Stop waiting for a descriptor."""
        del self.readers[fd]
        self.selector.unregister(fd)

    def listen(self, path: Path, accepted: Callable[[int], object]) -> None:
        """Pass the descriptor of each new connection to `accepted`. Raises OSError."""
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.setblocking(False)
        self._listeners.append(listener)
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        listener.listen(socket.SOMAXCONN)

        def accept(_: int) -> None:
            while True:
                try:
                    connection = listener.accept()[0]
                except BlockingIOError:
                    return
                accepted(connection.detach())

        self.watch(listener.fileno(), accept)

    def connect(self, path: Path, on_line: OnLine | None = None) -> Stream | None:
        """Return a new connection; None if no process listens there."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as made:
            made.setblocking(False)
            if made.connect_ex(str(path)):
                return None
            return Stream(self, made.detach(), on_line)

    def wait(self, timeout_s: float) -> list[tuple[int, int]]:
        """Return the descriptors that are ready, with their events."""
        return [(key.fd, mask) for key, mask in self.selector.select(timeout_s)]

    def dispatch(self, events: list[tuple[int, int]]) -> None:
        """Handle what `wait` has returned."""
        for fd, mask in events:
            if (ready := self.readers.get(fd)) is not None:
                ready(mask)

    def flush(self) -> None:
        """Write the lines of this turn, with one system call for each receiver."""
        while self.unflushed:
            next(iter(self.unflushed)).flush()

    def close(self) -> None:
        """Close all streams and listeners. The socket files stay."""
        for stream in list(self.open):
            stream.close()
        for listener in self._listeners:
            listener.close()
        self.selector.close()


OnLine = Callable[["Stream", bytes], None]


class Stream:
    """One end of a pipe or a connection. It owns its descriptor, and closes it at the end of the stream."""

    def __init__(
        self, streams: Streams, fd: int, on_line: OnLine | None, limit: int = _FORWARDED_BYTES_MAX
    ) -> None:
        """Without `on_line`, it only writes."""
        self.fd = fd
        self.reader = LineReader(limit)
        self.is_open = True
        self._streams = streams
        self._on_line = on_line
        self._queue = bytearray()
        self.awaits_room = False
        os.set_blocking(fd, False)
        streams.open[self] = None
        streams.watch(fd, self._ready)

    def send(self, line: bytes) -> bool:
        """Queue a line until the next flush. Return False if the stream is closed or its queue is full."""
        if not self.is_open or len(self._queue) + len(line) > QUEUE_BYTES_MAX:
            return False
        self._queue += line
        self._queue += b"\n"
        if not self.awaits_room:
            self._streams.unflushed[self] = None
        return True

    def backlog(self) -> int:
        """Return how many lines the kernel has not taken yet."""
        return self._queue.count(b"\n")

    def flush(self) -> bool:
        """Write as much as the kernel takes. The rest follows when there is room.

        Return False if the other end is gone. Then nothing was written.
        """
        self._streams.unflushed.pop(self, None)
        if not self.is_open:
            return False
        is_alive = True
        try:
            del self._queue[: os.write(self.fd, self._queue)]
        except OSError as error:
            is_alive = isinstance(error, BlockingIOError)  # the selector tells when there is room
            if not is_alive:  # the other end is gone, but its last lines may still wait
                self._queue.clear()
        if self.awaits_room != bool(self._queue):
            self.awaits_room = bool(self._queue)
            mask = selectors.EVENT_READ | (selectors.EVENT_WRITE if self._queue else 0)
            self._streams.selector.modify(self.fd, mask)
        return is_alive

    def read(self) -> bool:
        """Read once, and pass on the complete lines. Tell whether anything had arrived."""
        if not self.is_open:
            return False
        try:
            chunk = os.read(self.fd, _READ_BYTES)
        except BlockingIOError:
            return False
        except OSError:  # a reset, or a pipe that has lost its reader
            chunk = b""
        if self._on_line is not None:
            for line in self.reader.feed(chunk):
                self._on_line(self, line)
        if not chunk:
            self.close()
        return bool(chunk)

    def close(self) -> None:
        """Close the stream. Queued lines are lost."""
        if self.is_open:
            self.is_open = False
            self._queue.clear()
            del self._streams.open[self]
            self._streams.forget(self.fd)
            os.close(self.fd)

    def _ready(self, mask: int) -> None:
        if mask & selectors.EVENT_WRITE:
            self.flush()
        if mask & selectors.EVENT_READ:
            self.read()
