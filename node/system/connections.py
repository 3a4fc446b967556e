"""Which process has which socket, without root.

Linux answers through netlink (`man 7 sock_diag`), and leaves out the thousands of closed connections of a busy
machine. Elsewhere psutil asks each process.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Collection, Iterator
from typing import Final, Literal, NamedTuple

_SOCK_DIAG, _BY_FAMILY, _ONE, _DUMP, _DONE, _ERROR = 4, 20, 1, 0x301, 3, 2
_HEADER: Final = struct.Struct("=IHHII")
_NOT_TIME_WAIT: Final = 0xFFF & ~(1 << 6)
_ESTABLISHED, _SYN_SENT, _LISTEN = 1 << 1, 1 << 2, 1 << 10
_CLOSE_WAIT: Final = 1 << 8
MAPPED_PREFIX: Final = bytes(10) + b"\xff\xff"
"""What precedes an IPv4 address in an IPv6 socket."""
_SHOW_PEER, _PEER = 4, 2

Transport = Literal["TCP", "UDP", "Unix"]


class OpenSocket(NamedTuple):
    """`local` and `remote` are ports, or the inodes of Unix sockets. `remote` is 0 without a connection."""

    transport: Transport
    local: int
    remote: int


class SocketOwners(NamedTuple):
    """The pid of each socket. If `has_others`, the sockets of all other processes are listed with pid 0."""

    pids: dict[OpenSocket, int]
    has_others: bool


class Dialer(NamedTuple):
    """A TCP socket whose `connect` has got no answer yet."""

    inode: int
    host: str
    port: int


def dialers(host: str, port: int) -> list[Dialer]:
    """Return the sockets that wait for an answer from an IPv4 address. Only Linux tells. Raises OSError."""
    found = []
    for family, row in _rows(socket.IPPROTO_TCP, _SYN_SENT):
        local, remote, *ends = struct.unpack_from("!HH16s16s", row, 4)
        source, target = (
            x[:4] if family == socket.AF_INET else x.removeprefix(MAPPED_PREFIX) for x in ends
        )
        if (target, remote) == (socket.inet_aton(host), port) and len(source) == len(target):
            found.append(Dialer(_inode(row), socket.inet_ntoa(source), local))
    return found


def listening_ports() -> set[int]:
    """Return the TCP ports with a listener: all on Linux, elsewhere those of our descendants. Raises OSError."""
    with contextlib.suppress(OSError):
        return {one.local_port for one in _tcp(_LISTEN)}
    import psutil

    ports: set[int] = set()
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):  # it has ended
            ports |= {port for _, port in listeners(child.pid)}
    return ports


def listeners(pid: int) -> list[tuple[str, int]]:
    """Return the address and the port of each TCP listener of a process. Raises `psutil.Error`."""
    with contextlib.suppress(OSError):
        os.stat("/proc/self/fd")
        own, rows = {*inodes_of(pid)}, _rows(socket.IPPROTO_TCP, _LISTEN)
        found = [(family, _connection(family, row)) for family, row in rows if _inode(row) in own]
        return [(socket.inet_ntop(family, x.local_address), x.local_port) for family, x in found]
    import psutil

    sockets = psutil.Process(pid).net_connections("tcp")
    return [(x.laddr.ip, x.laddr.port) for x in sockets if x.status == psutil.CONN_LISTEN]


def socket_owners(pids: Collection[int], transport: Transport) -> SocketOwners:
    """Return the sockets of some processes. Only Linux tells of Unix sockets. Raises OSError."""
    try:
        return SocketOwners(_from_linux(pids, transport), has_others=True)
    except OSError:
        return SocketOwners(_from_psutil(pids, transport), has_others=False)


class Connection(NamedTuple):
    """A TCP socket. An address has 4 bytes, or 16 on a socket of IPv6."""

    local_address: bytes
    local_port: int
    remote_address: bytes
    remote_port: int


def tcp_connections(state: Literal["listening", "established"]) -> list[Connection]:
    """Return the sockets of this thread's network namespace. Only Linux tells. Raises OSError."""
    return list(_tcp(_LISTEN if state == "listening" else _ESTABLISHED))


def unread_connections() -> list[Connection]:
    """Return the sockets with bytes that nobody has read, even before `accept`. Only Linux tells. Raises OSError."""
    found = []
    for family, row in _rows(socket.IPPROTO_TCP, _ESTABLISHED | _CLOSE_WAIT):
        state, unread = struct.unpack_from("=xB54xI", row)
        if 1 << state == _CLOSE_WAIT:
            unread -= 1  # the kernel counts the peer's FIN as a byte
        if unread > 0:
            found.append(_connection(family, row))
    return found


def _tcp(states: int) -> Iterator[Connection]:
    return (_connection(*one) for one in _rows(socket.IPPROTO_TCP, states))


def _connection(family: int, row: bytes) -> Connection:
    size = 4 if family == socket.AF_INET else 16
    local, remote = struct.unpack_from("!HH", row, 4)
    return Connection(row[8 : 8 + size], local, row[24 : 24 + size], remote)


def _from_psutil(pids: Collection[int], transport: Transport) -> dict[OpenSocket, int]:
    import psutil

    found = {}
    for pid in pids if transport != "Unix" else ():
        with contextlib.suppress(psutil.Error):  # it has ended
            for one in psutil.Process(pid).net_connections("tcp" if transport == "TCP" else "udp"):
                local, remote = (getattr(end, "port", 0) for end in (one.laddr, one.raddr))
                if local:
                    found[OpenSocket(transport, local, remote)] = pid
    return found


def _from_linux(pids: Collection[int], transport: Transport) -> dict[OpenSocket, int]:
    os.stat("/proc/self/fd")
    # Descriptors first: a socket that is closed between the two steps must not seem to be a stranger's.
    owners = {inode: pid for pid in pids for inode in inodes_of(pid)}
    found: dict[OpenSocket, int] = {}
    for inode, local, remote in _unix() if transport == "Unix" else _internet(transport):
        key = OpenSocket(transport, local, remote)
        if inode and not found.get(key):
            found[key] = owners.get(inode, 0)
    return found


def inodes_of(pid: int) -> Iterator[int]:
    """Yield the inodes of the sockets of a process, if we may examine it. Only Linux tells."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # ended
        for name in os.listdir(f"/proc/{pid}/fd"):
            try:
                target = os.readlink(f"/proc/{pid}/fd/{name}")
            except FileNotFoundError:
                continue
            if target.startswith("socket:["):
                yield int(target[8:-1])


def _internet(transport: Transport) -> Iterator[tuple[int, int, int]]:
    protocol = socket.IPPROTO_TCP if transport == "TCP" else socket.IPPROTO_UDP
    for _, row in _rows(protocol, _NOT_TIME_WAIT):
        local, remote = struct.unpack_from("!HH", row, 4)
        yield _inode(row), local, remote


def _rows(protocol: int, states: int) -> Iterator[tuple[int, bytes]]:
    """Yield each `inet_diag_msg` with its family. Java uses IPv6 sockets for IPv4 too."""
    for family in (socket.AF_INET, socket.AF_INET6):
        for row in _dump(struct.pack("=BBxxI48x", family, protocol, states)):
            yield family, row


def _inode(row: bytes) -> int:
    return int(struct.unpack_from("=I", row, 68)[0])


def _unix() -> Iterator[tuple[int, int, int]]:
    """Read each `unix_diag_msg`, and its first attribute."""
    for row in _dump(struct.pack("=B3xI4xI8x", socket.AF_UNIX, _ESTABLISHED, _SHOW_PEER)):
        inode, attribute, peer = struct.unpack_from("=4xI10xHI", row.ljust(24, b"\0"))
        if attribute == _PEER:
            yield inode, inode, peer


def _dump(request: bytes) -> Iterator[bytes]:
    with open_kernel() as kernel:
        yield from ask_kernel(kernel, request)


def open_kernel() -> socket.socket:
    """Return a socket for `ask_kernel`. Only Linux has one. Raises OSError."""
    if (family := getattr(socket, "AF_NETLINK", None)) is None:
        raise OSError("no netlink")
    return socket.socket(family, socket.SOCK_DGRAM, _SOCK_DIAG)


def ask_kernel(kernel: socket.socket, request: bytes, *, is_exact: bool = False) -> Iterator[bytes]:
    """Yield a row for each socket that matches a request; if `is_exact`, for the one that it names. Raises OSError."""
    flags = _ONE if is_exact else _DUMP
    kernel.send(_HEADER.pack(_HEADER.size + len(request), _BY_FAMILY, flags, 0, 0) + request)
    while True:
        answer, at = kernel.recv(1 << 16), 0
        while at < len(answer):
            size, kind, *_ = _HEADER.unpack_from(answer, at)
            row = answer[at + _HEADER.size : at + size]
            if kind in (_DONE, _ERROR):
                if code := -struct.unpack_from("=i", row)[0]:
                    raise OSError(code, os.strerror(code))
                return
            yield row
            at += (size + 3) & ~3
        if is_exact:
            return
