"""Which user owns the other end of a TCP connection on loopback, without root.

Linux finds the caller's socket by its addresses (`man 7 sock_diag`). Other systems let a user examine only that
user's own processes, so there the callers of all other users are unknown.
"""

import contextlib
import errno
import os
import socket
import struct
import weakref
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Literal

from node.system.connections import ask_kernel, inodes_of, open_kernel

Address = tuple[str, int]
User = int | Literal["closed", "unknown"]
"""A user id, or why there is none. The kernel forgets the user of a socket soon after it was closed."""

_WANTED: Final = struct.Struct("=BBxxI4s16s16sI8s")
"""`inet_diag_req_v2`: family, protocol, states, ports, addresses, interface and cookie."""
_FOUND: Final = struct.Struct("=xB62xII")
"""Of `inet_diag_msg`: state, user and inode."""
_ANY_STATE: Final = 0xFFFF_FFFF
_ANY_COOKIE: Final = b"\xff" * 8
_LOOPBACK_INTERFACE: Final = 1
_SYN_SENT: Final = 2
_LISTEN: Final = 10


class SocketUsers:
    """Sees the network and the user ids of the namespaces in which it was made. For one thread."""

    def __init__(self) -> None:
        self._kernel: socket.socket | None = None
        """The netlink socket for asking Linux; None where processes must be searched instead."""
        self._unmapped = _id_of_unmapped_users()
        """The user id under which all users outside our user namespace appear; None if there are none."""
        self._last_pid = 0
        """The process of the last caller, which `_search_processes` examines first."""
        with contextlib.suppress(OSError):  # not Linux, or a sandbox that imitates it
            kernel = open_kernel()
            weakref.finalize(self, kernel.close)
            # Test the kernel with a request that selects no TCP state, and so matches no socket.
            no_sockets = struct.pack("=BB54x", socket.AF_INET, socket.IPPROTO_TCP)
            list(
                ask_kernel(kernel, no_sockets)
            )  # raises if the kernel does not answer such requests
            self._kernel = kernel

    def user_of(self, caller: Address, own: Address) -> User:
        """Return the user id that owns the socket connected from `caller` to `own`. Both are IPv4 addresses.

        Return "closed" if that socket is gone, and "unknown" if its user cannot be determined.
        """
        try:
            if self._kernel is None:
                return self._search_processes(caller, own)
            return self._look_up(self._kernel, caller, own)
        except OSError as error:
            return "closed" if error.errno == errno.ENOENT else "unknown"

    def _look_up(self, kernel: socket.socket, caller: Address, own: Address) -> User:
        """Ask Linux for the user of the caller's socket. Raises OSError if there is no such socket.

        This also finds an IPv6 socket with a mapped IPv4 address, such as Java's.
        """
        caller_host, caller_port = caller
        own_host, own_port = own
        request = _WANTED.pack(
            socket.AF_INET,
            socket.IPPROTO_TCP,
            _ANY_STATE,
            struct.pack("!HH", caller_port, own_port),
            socket.inet_aton(caller_host),
            socket.inet_aton(own_host),
            _LOOPBACK_INTERFACE,
            _ANY_COOKIE,
        )
        state, user, inode = _FOUND.unpack_from(next(ask_kernel(kernel, request, is_exact=True)))
        if state in (_SYN_SENT, _LISTEN):  # another socket has taken the caller's port
            return "closed"
        # A closed socket has no inode, and soon shows user 0, which must not be taken for root.
        if not inode and user in (0, self._unmapped):  # what remains of any user's socket
            return "closed"
        # All users outside our user namespace appear under this id. Trust it only for a process that we may
        # examine.
        if user == self._unmapped and not _is_in_own_process(inode):
            return "unknown"
        return int(user)

    def _search_processes(self, caller: Address, own: Address) -> User:
        """Find the caller's socket among those of all processes that we may examine, and return that process's user."""
        import psutil

        # The likeliest first: the last caller, and then the newest processes.
        for pid in sorted(psutil.pids(), key=lambda pid: (pid != self._last_pid, -pid)):
            with contextlib.suppress(psutil.Error):  # it has ended, or is another user's
                process = psutil.Process(pid)
                for connection in process.net_connections("tcp"):
                    if _is_same(connection.laddr, caller) and _is_same(connection.raddr, own):
                        self._last_pid = pid
                        return int(process.uids().effective)
        return "unknown"


def _is_same(listed: tuple[str, int] | tuple[()], address: Address) -> bool:
    """Tell whether one end of a socket, as psutil lists it, is an IPv4 address with its port.

    An IPv6 socket that is connected to 127.0.0.1 has the address ::ffff:127.0.0.1 on Linux, and ::127.0.0.1 on macOS.
    """
    if not listed:  # a listener has no remote end
        return False
    listed_host, listed_port = listed
    host, port = address
    spellings = (host, f"::ffff:{host}", f"::{host}")
    return listed_port == port and ip_address(listed_host) in map(ip_address, spellings)


def _id_of_unmapped_users() -> int | None:
    """Return the user id that our user namespace shows for all users that it does not map; None if it maps all."""
    with contextlib.suppress(OSError):  # this system has no namespaces
        # Each line has a first id inside, a first id outside, and a count.
        counts = Path("/proc/self/uid_map").read_text().split()[2::3]
        # There are 2^32 - 1 user ids. With a smaller total, some are not mapped.
        if sum(map(int, counts)) < 0xFFFF_FFFF:
            return int(Path("/proc/sys/kernel/overflowuid").read_text())
    return None


def _is_in_own_process(inode: int) -> bool:
    """Tell whether the socket with this inode is open in a process that we may examine.

    We may not examine the processes of users that our user namespace does not map.
    """
    pids = sorted((int(name) for name in os.listdir("/proc") if name.isdecimal()), reverse=True)
    return any(inode in inodes_of(pid) for pid in pids)
