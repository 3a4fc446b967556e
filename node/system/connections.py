"""Which process has which socket, without root.

Linux answers through netlink (`man 7 sock_diag`), and leaves out the thousands of closed connections of a busy
machine. Elsewhere psutil asks each process.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Collection, Iterator
from typing import Final, Literal, NamedTuple

_SOCK_DIAG: Final = 4  # NETLINK_SOCK_DIAG
_BY_FAMILY: Final = 20  # SOCK_DIAG_BY_FAMILY
_ONE: Final = 1  # NLM_F_REQUEST
_DUMP: Final = 0x301  # NLM_F_REQUEST | NLM_F_DUMP
_ERROR: Final = 2  # NLMSG_ERROR
_DONE: Final = 3  # NLMSG_DONE
_HEADER: Final = struct.Struct("=IHHII")
"""`nlmsghdr`: size, type, flags, sequence number and port id."""
_ENDS: Final = struct.Struct("!4xHH16s16s")
"""Of `inet_diag_msg`: local port, remote port, local address and remote address."""
_STATE_AND_UNREAD: Final = struct.Struct("=xB54xI")
_INODE: Final = struct.Struct("=68xI")

# A request selects sockets by a mask with one bit for each TCP state.
_ESTABLISHED: Final = 1 << 1
_SYN_SENT: Final = 1 << 2
_CLOSE_WAIT: Final = 1 << 8
_LISTEN: Final = 1 << 10
_NOT_TIME_WAIT: Final = 0xFFF & ~(1 << 6)
MAPPED_PREFIX: Final = bytes(10) + b"\xff\xff"
"""What precedes an IPv4 address in an IPv6 socket."""
_SHOW_PEER: Final = 4  # UDIAG_SHOW_PEER
_PEER: Final = 2  # UNIX_DIAG_PEER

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
    """Return the TCP sockets whose `connect` to this IPv4 address and port is still unanswered.

    This works only on Linux. Raises OSError if the kernel cannot be asked.
    """
    found = []
    for family, row in _rows(socket.IPPROTO_TCP, _SYN_SENT):
        connection = _connection(family, row)
        # An IPv6 socket can connect to an IPv4 address. Without the prefix, its addresses have 4 bytes too.
        source = connection.local_address.removeprefix(MAPPED_PREFIX)
        target = connection.remote_address.removeprefix(MAPPED_PREFIX)
        is_ipv4 = len(source) == 4
        if target == socket.inet_aton(host) and connection.remote_port == port and is_ipv4:
            found.append(Dialer(_inode(row), socket.inet_ntoa(source), connection.local_port))
    return found


def listening_ports() -> set[int]:
    """Return the TCP ports with a listener: all on Linux, elsewhere those of our descendants. Raises OSError."""
    with contextlib.suppress(OSError):
        # Ask Linux's kernel. Other systems raise OSError here, and use psutil below.
        return {listener.local_port for listener in _tcp(_LISTEN)}
    import psutil

    ports: set[int] = set()
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):  # it has ended
            ports |= {port for _, port in listeners(child.pid)}
    return ports


def listeners(pid: int) -> list[tuple[str, int]]:
    """Return the address and the port of each TCP listener of a process. Raises `psutil.Error`."""
    with contextlib.suppress(OSError):
        # Other systems raise OSError here, and use psutil below.
        return _listeners_from_linux(pid)
    import psutil

    return [
        (connection.laddr.ip, connection.laddr.port)
        for connection in psutil.Process(pid).net_connections("tcp")
        if connection.status == psutil.CONN_LISTEN
    ]


def _listeners_from_linux(pid: int) -> list[tuple[str, int]]:
    """Ask the kernel for the `listeners` of a process. Raises OSError on other systems."""
    os.stat("/proc/self/fd")  # raises without /proc, where `inodes_of` would just find nothing
    inodes = set(inodes_of(pid))
    found = []
    for family, row in _rows(socket.IPPROTO_TCP, _LISTEN):
        if _inode(row) in inodes:
            listener = _connection(family, row)
            found.append((socket.inet_ntop(family, listener.local_address), listener.local_port))
    return found


def socket_owners(pids: Collection[int], transport: Transport) -> SocketOwners:
    """Return which of the processes `pids` owns which socket of a transport. Raises OSError.

    On Linux, the result also lists the sockets of all other processes, with pid 0 (`has_others`). Elsewhere psutil
    finds only the sockets of `pids`, and no Unix sockets.
    """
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
        state, unread = _STATE_AND_UNREAD.unpack_from(row)
        # `state` is the number of a state, whereas the constant is its bit in a mask.
        if 1 << state == _CLOSE_WAIT:
            unread -= 1  # the kernel counts the peer's FIN as a byte
        if unread > 0:
            found.append(_connection(family, row))
    return found


def _tcp(states: int) -> Iterator[Connection]:
    """Return the TCP sockets whose state is in the mask `states`."""
    return (_connection(family, row) for family, row in _rows(socket.IPPROTO_TCP, states))


def _connection(family: int, row: bytes) -> Connection:
    """Decode the addresses and ports of an `inet_diag_msg`."""
    size = 4 if family == socket.AF_INET else 16
    local_port, remote_port, local_address, remote_address = _ENDS.unpack_from(row)
    return Connection(local_address[:size], local_port, remote_address[:size], remote_port)


def _from_psutil(pids: Collection[int], transport: Transport) -> dict[OpenSocket, int]:
    """Return the pid of each socket of some processes. psutil does not know the peers of Unix sockets."""
    import psutil

    if transport == "Unix":
        return {}
    found = {}
    for pid in pids:
        with contextlib.suppress(psutil.Error):  # it has ended
            connections = psutil.Process(pid).net_connections(
                "tcp" if transport == "TCP" else "udp"
            )
            for connection in connections:
                # psutil gives an empty tuple for an end that has no address.
                local = getattr(connection.laddr, "port", 0)
                remote = getattr(connection.raddr, "port", 0)
                if local:
                    found[OpenSocket(transport, local, remote)] = pid
    return found


def _from_linux(pids: Collection[int], transport: Transport) -> dict[OpenSocket, int]:
    """Return the pid of every socket of the machine; 0 if it belongs to none of `pids`. Raises OSError."""
    os.stat("/proc/self/fd")  # raises without /proc, where `inodes_of` would just find nothing
    # Descriptors first: a socket that is closed between the two steps must not seem to be a stranger's.
    owners = {inode: pid for pid in pids for inode in inodes_of(pid)}
    found: dict[OpenSocket, int] = {}
    sockets = _unix() if transport == "Unix" else _internet(transport)
    for inode, local, remote in sockets:
        key = OpenSocket(transport, local, remote)
        # Several sockets can have the same ports. Do not overwrite one whose owner is known.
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
                yield int(target.removeprefix("socket:[").removesuffix("]"))


def _internet(transport: Transport) -> Iterator[tuple[int, int, int]]:
    """Yield the inode, the local port and the remote port of each TCP or UDP socket."""
    protocol = socket.IPPROTO_TCP if transport == "TCP" else socket.IPPROTO_UDP
    for _, row in _rows(protocol, _NOT_TIME_WAIT):
        local, remote, _, _ = _ENDS.unpack_from(row)
        yield _inode(row), local, remote


def _rows(protocol: int, states: int) -> Iterator[tuple[int, bytes]]:
    """Yield the address family and the `inet_diag_msg` of each socket of a protocol whose state is in the mask.

    This asks for both IPv4 and IPv6, because Java uses IPv6 sockets for IPv4 too.
    """
    for family in (socket.AF_INET, socket.AF_INET6):
        # The request is an `inet_diag_req_v2`. Its 48 zero bytes leave the addresses and ports open.
        for row in _dump(struct.pack("=BBxxI48x", family, protocol, states)):
            yield family, row


def _inode(row: bytes) -> int:
    """Return the inode of the socket that an `inet_diag_msg` describes."""
    (inode,) = _INODE.unpack_from(row)
    return int(inode)


def _unix() -> Iterator[tuple[int, int, int]]:
    """Yield the inode, the local end and the remote end of each connected Unix socket. The ends are inodes too."""
    request = struct.pack("=B3xI4xI8x", socket.AF_UNIX, _ESTABLISHED, _SHOW_PEER)  # `unix_diag_req`
    for row in _dump(request):
        # A `unix_diag_msg` and its first attribute. The padding stands in for a missing attribute.
        inode, attribute, peer = struct.unpack_from("=4xI10xHI", row.ljust(24, b"\0"))
        if attribute == _PEER:
            yield inode, inode, peer


def _dump(request: bytes) -> Iterator[bytes]:
    """Yield a row for each socket that matches a request, over a new netlink socket."""
    with open_kernel() as kernel:
        yield from ask_kernel(kernel, request)


def open_kernel() -> socket.socket:
    """Return a socket for `ask_kernel`. Only Linux has one. Raises OSError."""
    if (family := getattr(socket, "AF_NETLINK", None)) is None:
        raise OSError("no netlink")
    return socket.socket(family, socket.SOCK_DGRAM, _SOCK_DIAG)


def ask_kernel(kernel: socket.socket, request: bytes, *, is_exact: bool = False) -> Iterator[bytes]:
    """Send a `sock_diag` request to the kernel, and yield the row that describes each matching socket.

    With `is_exact`, the request names a single socket, and the answer has only its row. Raises OSError.
    """
    flags = _ONE if is_exact else _DUMP
    kernel.send(_HEADER.pack(_HEADER.size + len(request), _BY_FAMILY, flags, 0, 0) + request)
    while True:
        answer = kernel.recv(1 << 16)
        at = 0
        while at < len(answer):
            size, kind, *_ = _HEADER.unpack_from(answer, at)
            row = answer[at + _HEADER.size : at + size]
            if kind in (_DONE, _ERROR):
                (negative_errno,) = struct.unpack_from("=i", row)
                if negative_errno:
                    raise OSError(-negative_errno, os.strerror(-negative_errno))
                return
            yield row
            at += (size + 3) & ~3  # messages are aligned to 4 bytes
        if is_exact:
            return
