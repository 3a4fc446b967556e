"""Reports the TCP connections that a port of this machine has refused, without root and without a listener.

Linux announces each TCP socket that it destroys, as `ss --events` shows. If the peer has never acknowledged a byte,
not even the SYN, then the socket's `connect` has failed. The caller notices nothing of this observation.

If `connect` itself returns the error, as a blocking one does, the kernel erases the destination port. It is then `UNKNOWN_PORT`.
"""

import contextlib
import errno
import socket
import struct
from collections.abc import Iterator
from typing import Final

from node.system.connections import MAPPED_PREFIX, open_kernel
from wal.common.system.clock import monotonic

UNKNOWN_PORT: Final = 0
_TCP_DESTROYED: Final = 0b101
"""The groups SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY."""
_EVENT: Final = struct.Struct("!16xB5xH16x16s32x")
"""Of the netlink header and the `inet_diag_msg`: the family, and the destination's port and address."""
_ATTRIBUTE: Final = struct.Struct("=HH")
_INET_DIAG_INFO: Final = 2
_BYTES_ACKED: Final = struct.Struct("=120xQ")
"""In `tcp_info`."""
_BUFFER_BYTES: Final = 4 << 20
_FLUSH_S: Final = 1.0


class RefusedConnections:
    """Observes the refused connections to one address. For one thread at a time."""

    def __init__(self, host: str) -> None:
        """Observe the connections to an IPv4 address. Raises OSError, always outside Linux."""
        self._host = host
        with contextlib.ExitStack() as undo:
            self._kernel = undo.enter_context(open_kernel())
            self._kernel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            # Subscribe to the announcements of destroyed sockets. With 0, the kernel chooses our netlink address.
            self._kernel.bind((0, _TCP_DESTROYED))
            # The setup has succeeded, so keep the socket open.
            undo.pop_all()

    def close(self) -> None:
        """Stop observing."""
        self._kernel.close()

    def ports(self, seconds: float) -> Iterator[int]:
        """For `seconds`, yield the destination port of each refused connection.

        The kernel reports a connection only when the program that attempted it closes its socket.
        """
        deadline = monotonic() + seconds
        while (left_s := deadline - monotonic()) > 0:
            self._kernel.settimeout(left_s)
            try:
                event = self._kernel.recv(1 << 16)
            except TimeoutError:
                return
            except OSError as error:
                if error.errno == errno.ENOBUFS:
                    continue  # the kernel has dropped some events; read the later ones
                raise
            # The address field has 16 bytes. An IPv4 address is at its start, or in an IPv6 socket after a prefix.
            family, port, address = _EVENT.unpack_from(event)
            address = (
                address[:4] if family == socket.AF_INET else address.removeprefix(MAPPED_PREFIX)
            )
            if address == socket.inet_aton(self._host) and _was_never_acked(event):
                yield port

    def remaining_ports(self) -> Iterator[int]:
        """Yield the ports of all connections that were refused until now.

        The kernel reports them with a delay. So this makes a refused connection of its own, and reads until that one appears.
        """
        with socket.socket() as closed:
            # A port that is bound but does not listen refuses connections, and no other program can take it.
            closed.bind((self._host, 0))
            with socket.socket() as caller:
                caller.setblocking(False)
                caller.connect_ex(closed.getsockname())
            for port in self.ports(_FLUSH_S):
                if port == closed.getsockname()[1]:
                    return
                yield port


def _was_never_acked(event: bytes) -> bool:
    """Tell whether the `tcp_info` in an event shows that the peer acknowledged nothing, not even the SYN."""
    at = _EVENT.size
    while at < len(event):
        size, kind = _ATTRIBUTE.unpack_from(event, at)
        if kind == _INET_DIAG_INFO:
            (bytes_acked,) = _BYTES_ACKED.unpack_from(event, at + _ATTRIBUTE.size)
            return not bytes_acked
        at += (size + 3) & ~3  # attributes are aligned to 4 bytes
    return False
