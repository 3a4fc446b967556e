"""Waits for ZeroMQ sockets and files with one system call.

Theory of operation
-------------------
`zmq_poll` asks every socket before and after it waits, with one system call each. For a dozen
sockets that made 27 calls per wake-up, most of an idle node's time. This class waits for the file
descriptors of the sockets (`zmq.FD`) instead.

There is one trap. The descriptor becomes readable when a message arrives, but *any* call on the
socket, even a send, makes it unreadable again, although the message still waits. So the caller
reports each socket that it has used (`touched`), and `wait` asks these sockets directly.
"""

from collections.abc import Callable, Collection
from functools import partial

import zmq

from node.system.waiting import READABLE, read_poller
from node.transport.sockets import Socket, has_message


class Waiter[Name]:
    """Waits for named sockets and files in one thread. No other thread may use the sockets."""

    def __init__(self) -> None:
        """Open the system's selector: epoll or kqueue."""
        self._selector = read_poller()
        self._names: dict[int, Name] = {}
        """The name of each watched socket or file, by its descriptor."""
        self._sockets: dict[Name, Socket] = {}
        self._touched: set[Name] = set()
        """The sockets that were used since the last `wait`, and whose descriptors may therefore hide a message."""

    def add_socket(self, name: Name, socket: Socket) -> None:
        """Watch a ZeroMQ socket under `name`. It may already have a message, so the next `wait` asks it directly."""
        self._sockets[name] = socket
        fd = socket.getsockopt(zmq.FD)
        assert isinstance(fd, int)
        self.add_file(name, fd)
        self._touched.add(name)

    def add_file(self, name: Name, fd: int) -> None:
        """Wait for a file descriptor to become readable."""
        self._selector.register(fd, READABLE)
        self._names[fd] = name

    def watches(self, name: Name) -> bool:
        """Tell whether this waits for a socket."""
        return name in self._sockets

    def forget(self, name: Name) -> None:
        """Stop waiting for a socket, which the caller closes next."""
        self._sockets.pop(name)
        self._touched.discard(name)
        fd = next(fd for fd, watched in self._names.items() if watched == name)
        del self._names[fd]
        self._selector.unregister(fd)

    def touched(self, names: Collection[Name]) -> None:
        """Report sockets that were used and may still have messages."""
        self._touched.update(names)

    def marker(self, name: Name) -> Callable[[], object]:
        """Return a function with which the owner of one socket reports it as `touched`."""
        return partial(self._touched.add, name)

    def wait(self, timeout_s: float | None) -> set[Name]:
        """Wait up to `timeout_s` (None: without end). Return the names that may have something to read.

        The set may be empty after a spurious wake-up.
        """
        ready = set()
        # The descriptor of a socket that was used may hide a message, so ask these sockets directly.
        while self._touched:
            name = self._touched.pop()
            if has_message(self._sockets[name]):
                ready.add(name)
        # Only poll if a message waits already, or if the deadline has passed. A negative timeout could mean no limit.
        if ready or (timeout_s is not None and timeout_s < 0):
            timeout_s = 0
        for fd, _ in self._selector.poll(timeout_s):
            ready.add(self._names[fd])
        return ready

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when `wait` has something, unless `has_unread`."""
        return self._selector.fileno()

    def has_unread(self) -> bool:
        """Tell whether a socket that was used has a message, which its descriptor does not show.

        Sockets that turn out to be empty no longer count as used.
        """
        self._touched -= {name for name in self._touched if not has_message(self._sockets[name])}
        return bool(self._touched)

    def close(self) -> None:
        """Close the selector. The caller closes the sockets and files."""
        self._selector.close()
