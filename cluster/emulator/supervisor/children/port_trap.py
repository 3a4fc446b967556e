"""Shows that a client calls the port of a dead gateway, if the kernel's reports do not (`node.system.refused`).

Theory of operation. A test that has seen a refused connection without a destination asks for a trap. The trap is a
listener that drops every SYN, because it demands a time to live that no packet has. The socket counts these drops. After
the first one the trap closes, so the caller is refused when it repeats its SYN, a second later. No `connect` succeeds.

An *arrival* is the time at which a client last called a node. Tests read it from a file in the run directory.
"""

import contextlib
import socket
import struct
import time
from pathlib import Path
from typing import Final

from cluster.common.files.arrivals import open_arrivals, trap_file
from cluster.common.files.endpoints import HOST

_IP_MINTTL: Final = 21
_SO_MEMINFO: Final = 55
_DROPS: Final = struct.Struct("32xI")
"""The ninth 32-bit counter of `SO_MEMINFO`: the packets that the socket has dropped."""
_TTL_MAX: Final = 255


class PortTrap:
    """Catches at most one call in each outage of a gateway. Only a test on Linux asks for that."""

    def __init__(self, run_dir: Path, node: int) -> None:
        self._run_dir = run_dir
        self._node = node
        self._socket: socket.socket | None = None
        self._is_used = False
        """Whether the trap has been opened in this outage."""

    def step(self, port: int) -> None:
        """Open the trap if a test has asked for it, or check the open trap. Call it only while the gateway is dead."""
        with contextlib.suppress(OSError):  # the test then sees no call
            if self._socket is not None:
                self._report(self._socket)
            elif not self._is_used and trap_file(self._run_dir, port).exists():
                self._is_used = True
                self._socket = _deaf_listener(port)

    def end_outage(self, port: int) -> None:
        """Free the port, and remove the test's request for a trap. Call it before the gateway starts."""
        self._close()
        self._is_used = False
        with contextlib.suppress(OSError):  # usually nobody has asked
            trap_file(self._run_dir, port).unlink()

    def _report(self, listener: socket.socket) -> None:
        """If the listener has dropped a SYN, close it, and record the time as a client's arrival."""
        (drops,) = _DROPS.unpack(listener.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _DROPS.size))
        if drops:
            self._close()
            with open_arrivals(self._run_dir) as arrivals:
                arrivals[self._node] = time.monotonic_ns()

    def _close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _deaf_listener(port: int) -> socket.socket:
    """Return a listener that drops every SYN, because it demands the highest possible time to live."""
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(socket.socket())
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, _TTL_MAX)
        listener.bind((HOST, port))
        listener.listen()
        undo.pop_all()  # no error, so the socket stays open
    return listener
