"""The socket on which a `Listener` accepts. On Linux it can let a `connect` hang, as a network does that loses packets.

Theory of operation. The kernel completes `connect` before a listener knows who calls, and all callers share one
address. So a *shut* filter drops every SYN: it demands a time to live that no packet has. The socket counts these
drops, and the kernel lists the sockets that wait for an answer. The proxy finds their owners, and chooses whom to let in.

Such a caller need not wait a second until it repeats its SYN. The filter connects *to* it, from the listener's own port,
and TCP joins the two attempts into one connection (simultaneous open, RFC 9293 §3.5). None of this needs root.
"""

import asyncio
import contextlib
import functools
import socket
import struct
from dataclasses import dataclass
from typing import Final

from cluster.common.files.endpoints import HOST
from cluster.external.proxy.listener import BACKLOG, Shaper
from node.system.connections import Dialer, dialers

_IP_MINTTL, _SO_MEMINFO = 21, 55
_MEMINFO: Final = struct.Struct("32xI")
"""Its ninth number counts the dropped packets."""
_TTL_MAX: Final = 255
_JOIN_S: Final = 1.0
"""On loopback, joining takes microseconds."""


@dataclass(slots=True)
class Waiting:
    """What is known about a `connect` that hangs."""

    caller: int | None = None
    counted: Shaper | None = None
    """The cut that has counted it as a strike."""


class SynFilter:
    """For the event loop of the main thread."""

    def __init__(self, port: int) -> None:
        """Take the port, and refuse connections. Raises OSError."""
        self.socket = _new_socket()
        self.socket.bind((HOST, port))
        self.port: int = self.socket.getsockname()[1]
        self.waiting: dict[Dialer, Waiting] = {}
        self.is_shut = self.listens = False
        self._drops = 0

    def listen(self) -> None:
        """Stop refusing. Raises OSError: on Linux, binding alone keeps nobody out."""
        self.socket.listen(BACKLOG)
        self.listens = True

    def refuse(self) -> None:
        """Stop listening, and keep the port. Those who wait are refused when they repeat their SYN."""
        self.socket.shutdown(socket.SHUT_RD)
        self.listens = False

    def set_shut(self, *, is_shut: bool) -> None:
        """Let new calls hang, or not. Only if `can_shut`."""
        if is_shut != self.is_shut:
            self.socket.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, _TTL_MAX if is_shut else 0)
            self.is_shut = is_shut

    def has_news(self) -> bool:
        """Tell whether it has dropped a SYN since the last call. This takes a microsecond."""
        answer = self.socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size)
        before, (self._drops,) = self._drops, _MEMINFO.unpack(answer)
        return bool(self._drops != before)

    def look(self) -> None:
        """Renew `waiting`. Raises OSError."""
        self.waiting = {x: self.waiting.get(x) or Waiting() for x in dialers(HOST, self.port)}

    async def join(self, dialer: Dialer) -> socket.socket | None:
        """Complete a `connect` that hangs, and return our end. None if it has ended, or has got in by itself."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            link = undo.enter_context(self._beside())
            async with asyncio.timeout(_JOIN_S):
                await asyncio.get_running_loop().sock_connect(link, (dialer.host, dialer.port))
            undo.pop_all()
            return link
        return None

    def _beside(self) -> socket.socket:
        """Return another socket with the same port. The port is shared only for this moment."""
        with contextlib.ExitStack() as undo:
            link = undo.enter_context(_new_socket())
            try:
                for one in (link, self.socket):
                    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
                link.bind((HOST, self.port))
            finally:
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
            undo.pop_all()
            return link


def leave_gate(connection: socket.socket) -> None:
    """Undo what a connection has inherited if the filter was shut during its handshake."""
    with contextlib.suppress(OSError):  # it was reset
        connection.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, 0)


@functools.cache
def can_shut() -> bool:
    """Try a filter once. Other systems lack a part of this, and so may a sandbox that imitates Linux."""
    if not hasattr(socket, "AF_NETLINK"):
        return False
    with contextlib.suppress(OSError, struct.error), contextlib.ExitStack() as stack:
        gate, caller = SynFilter(0), stack.enter_context(_new_socket())
        stack.enter_context(gate.socket)
        gate.set_shut(is_shut=True)
        gate.listen()
        caller.connect_ex((HOST, gate.port))
        gate.look()
        if gate.waiting and gate.has_news():
            link = stack.enter_context(gate._beside())
            link.settimeout(_JOIN_S)
            link.connect(caller.getsockname())
            return True
    return False


def _new_socket() -> socket.socket:
    made = socket.socket(proto=socket.IPPROTO_TCP)  # asyncio sets TCP_NODELAY only if it is named
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.setblocking(False)
    return made
