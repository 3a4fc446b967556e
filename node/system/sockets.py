"""What differs between the sockets of Linux and those of macOS and the BSDs."""

import contextlib
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import socket

_IS_LINUX: Final = os.uname().sysname == "Linux"

SOCKET_PATH_BYTES_MAX: Final = 107 if _IS_LINUX else 103
"""`sockaddr_un.sun_path` has 108 or 104 bytes, and the last one is 0."""
CAN_RESERVE_PORTS: Final = _IS_LINUX
"""Whether a bound socket that does not listen can keep a TCP port for a server that comes and goes. Linux lets
the server bind beside it (SO_REUSEADDR), and refuses connections meanwhile. macOS would need SO_REUSEPORT, and
lets connections time out: a dead node would look frozen."""
_TEMPORARY_BYTES_MAX: Final = 31
"""103 bytes, less `/raftdeck-UID/` (21), a cluster's name (32) and `/supervisor.control` (19)."""
_ESTABLISHED: Final = {"TCP_INFO": b"\x01"} if _IS_LINUX else {"TCP_CONNECTION_INFO": b"\x04"}
"""The socket option whose first byte is the state of a connection, and the state of an open one."""


def temporary_directory() -> str:
    """Return the temporary directory for sockets. macOS's own takes about 49 bytes, which is too long."""
    import tempfile

    usual = os.path.abspath(tempfile.gettempdir())
    if _IS_LINUX or len(os.fsencode(usual)) <= _TEMPORARY_BYTES_MAX:
        return usual
    return "/tmp"  # noqa: S108 - callers make a private directory in it


@contextlib.contextmanager
def temporary_endpoint(prefix: str) -> Iterator[str]:
    """Yield a new ZeroMQ address. On Linux it is abstract, so that even a killed process leaves no file."""
    import tempfile

    if _IS_LINUX:
        yield f"ipc://@{prefix}{os.urandom(8).hex()}"
    else:
        with tempfile.TemporaryDirectory(prefix=prefix, dir=temporary_directory()) as directory:
            yield f"ipc://{directory}/socket"


def open_before_accept_s(connection: socket.socket) -> float:
    """Return for how many seconds the caller had a connection open before we accepted it just now.

    If the caller has already closed it, the time ends there. Only Linux provides this; elsewhere return 0.
    """
    import socket
    import struct

    if not _IS_LINUX or (option := getattr(socket, "TCP_INFO", None)) is None:
        return 0.0
    # Of `tcp_info`: the ms since we last sent data, and since the caller's last packet.
    # We have sent nothing yet, so the first is the age of the connection.
    times = struct.Struct("44xI8xI")
    try:
        tcp_info = connection.getsockopt(socket.IPPROTO_TCP, option, times.size)
        age_ms, silent_ms = times.unpack(tcp_info)
    except OSError, struct.error:
        return 0.0
    open_ms = age_ms - silent_ms if peer_has_closed(connection) else age_ms
    return float(open_ms) / 1000


def peer_has_closed(connection: socket.socket) -> bool:
    """Tell whether the other side has closed a TCP connection, without consuming any of its bytes.

    Linux and macOS tell at once. POSIX tells only after the last bytes were read.
    """
    import socket

    try:
        # If the system has an option for the TCP state, read that. Any state but "established" counts as closed.
        for name, established in _ESTABLISHED.items():
            if (option := getattr(socket, name, None)) is not None:
                return connection.getsockopt(socket.IPPROTO_TCP, option, 1) != established
        # Otherwise peek at the next byte. An empty result is the end of the stream.
        with connection.dup() as copy:  # asyncio's wrapper of a socket has no `recv`
            return not copy.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError as error:
        # A reset means closed. Other errors, such as "no byte is waiting", do not.
        return isinstance(error, ConnectionError)
