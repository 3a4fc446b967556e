"""Refuses new connections while too many descriptors are in use: without a free one ZeroMQ aborts.

Theory of operation. When `accept` finds no free descriptor, libzmq (4.3) ends the process, and it has
no bound of its own. So it must never get that far. A thread hears of every connection that a listening
socket takes, by the socket's monitor, and counts the descriptors of the process. Once a socket's share
is used up, the thread renames the socket's file. New clients then find no socket and try again, as
ZeroMQ's clients do. When enough connections have ended, the file gets its name back. Existing connections
stay, and the other descriptors are left for segments, snapshots and peers.

How far libzmq can run ahead of the thread: 1,002 connections a socket. Then it waits until the thread
reads the monitor (its high water mark of 1,000 events, and ours of 1). With the limit that is asked for,
four sockets that are flooded at once stay below it: 4,096 + 4 × 1,002 = 8,104. Where a machine allows
only 1,024, the thread has to be quick: a flood as fast as two processes can make it got 470 connections
ahead, while the main thread was computing, and 768 are left for that.
"""

import contextlib
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import zmq

from node.system.descriptors import NODE_SPARE
from node.system.machine import descriptors_in_use, raise_descriptor_limit
from node.system.waiting import Wake
from node.transport.sockets import Socket

CLIENTS_SHARE: Final = 1 / 4
"""New clients are accepted while less than this part of the descriptors is in use: up to 2,048. Under a low
limit, they get this part of `NODE_SPARE` beyond what the process needs for itself."""
PEERS_SHARE: Final = 1 / 2
"""The same for peers and the supervisor. So a flood of clients does not lock them out."""
POLL_AGAIN_MS: Final = 50
"""How often the thread checks for free descriptors while a socket is closed for new connections."""
EVENTS_PER_POLL: Final = 1_000


def shut_path(path: Path) -> Path:
    """Return the name of a socket's file while the socket accepts no new connections."""
    return path.with_name(f"{path.name}.shut")


def has_socket(path: Path) -> bool:
    """Tell whether a socket's file exists, under its usual name or under the name that it has while it is shut.

    The thread may rename the file back between the first two checks, so the usual name is checked again.
    """
    return path.exists() or shut_path(path).exists() or path.exists()


@dataclass(slots=True)
class _Listener:
    """A listening socket: its file, its monitor, and its share of the descriptors."""

    socket: Socket
    monitor: Socket
    path: Path
    share: float
    shut: bool = False


class Admission:
    """Limits the connections of the listening sockets of a process, from its creation until `close`."""

    def __init__(
        self,
        context: zmq.Context[Any],
        sockets: Sequence[tuple[Socket, Path, float]],
        tell: Callable[[str], None],
        own: Callable[[], int] = lambda: 0,
    ) -> None:
        """Raise the process's limit of descriptors, and start the thread that watches `sockets`.

        Each socket comes with its file, and with the fraction of the limit at which it stops accepting connections.
        `tell` gets a line of text whenever a socket stops or resumes accepting. `own` returns how many descriptors the
        process needs without clients. Both are called on the new thread.
        """
        self._tell, self._own = tell, own
        self._limit = raise_descriptor_limit()
        self._listeners = [
            _Listener(socket, _monitor_of(context, socket, path), path, share)
            for socket, path, share in sockets
        ]
        # `close` uses this to wake the thread, which then ends.
        self._end = Wake()
        self._thread = threading.Thread(target=self._run, name="admission", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """End the thread, and give each renamed socket file its name back.

        Call this on the thread that owns the sockets, before it closes them.
        """
        for listener in self._listeners:
            listener.socket.disable_monitor()  # while the thread still reads, because libzmq may be waiting for it
        # This wakes the thread, which then returns.
        self._end()
        self._thread.join()
        for listener in self._listeners:
            listener.monitor.close()
            if listener.shut:
                self._toggle(listener)
        self._end.close()

    # --- the thread -------------------------------------------------------------------

    def _run(self) -> None:
        """Check the descriptors after each accepted connection, and regularly while a socket is closed."""
        poller = zmq.Poller()
        poller.register(self._end.fd, zmq.POLLIN)
        for listener in self._listeners:
            poller.register(listener.monitor, zmq.POLLIN)
        while True:
            shut = any(listener.shut for listener in self._listeners)
            ready = dict(poller.poll(POLL_AGAIN_MS if shut else None))
            if self._end.fd in ready:
                return
            self._check()
            for listener in self._listeners:
                if listener.monitor in ready:
                    _drain(listener.monitor)

    def _check(self) -> None:
        """Shut each socket to new connections while too many descriptors are in use, and reopen it afterwards."""
        used = descriptors_in_use(self._limit)
        for listener in self._listeners:
            shut_at, open_below = self._thresholds(listener.share)
            if listener.shut and used < open_below:
                change = "accepts connections again"
            elif not listener.shut and used >= shut_at:
                change = "accepts no new connections"
            else:
                continue
            self._toggle(listener)
            self._tell(f"{listener.path.name} {change}: {used} of {self._limit} descriptors in use")

    def _thresholds(self, share: float) -> tuple[int, int]:
        """Return the number of descriptors in use at which a socket shuts, and the number below which it reopens.

        The first is normally the socket's `share` of the process's limit. The second is a little lower, so that the
        socket does not shut and reopen all the time.
        """
        allowed = int(self._limit * share)
        spare = int(NODE_SPARE * share)
        # What the process needs without clients, capped so that `NODE_SPARE` descriptors remain.
        own = min(self._own(), self._limit - NODE_SPARE)
        # Under a low limit, the process's own descriptors use up the share. Then allow some spare ones beyond them.
        if own > 0 and own + spare > allowed:
            return own + spare, own + spare * 7 // 8
        return allowed, allowed * 7 // 8

    def _toggle(self, listener: _Listener) -> None:
        """Close a socket for new connections by renaming its file, or give the file its name back."""
        names = listener.path, shut_path(listener.path)
        before, after = reversed(names) if listener.shut else names
        listener.shut = not listener.shut
        with contextlib.suppress(FileNotFoundError):  # the run directory was emptied
            before.rename(after)


def _monitor_of(context: zmq.Context[Any], socket: Socket, path: Path) -> Socket:
    """Return a monitor socket, on which ZeroMQ reports each connection that `socket` accepts."""
    # Remove the renamed file that an earlier process leaves if it is killed while its socket is shut.
    shut_path(path).unlink(missing_ok=True)
    address = f"inproc://admission-{path.name}"
    socket.monitor(address, zmq.EVENT_ACCEPTED)
    monitor: Socket = context.socket(zmq.PAIR)
    monitor.setsockopt(zmq.LINGER, 0)
    # Queue as few events as possible: libzmq stops accepting while the queue is full, until the thread catches up.
    monitor.setsockopt(zmq.RCVHWM, 1)
    monitor.connect(address)
    return monitor


def _drain(monitor: Socket) -> None:
    """Discard up to `EVENTS_PER_POLL` events of a monitor. They serve only to wake the thread."""
    with contextlib.suppress(zmq.Again):
        for _ in range(EVENTS_PER_POLL):
            monitor.recv_multipart(zmq.NOBLOCK)
