"""Makes user and network namespaces of Linux, without root."""

import contextlib
import fcntl
import os
import socket
import struct
from pathlib import Path
from typing import Final, Literal

from wal.common.system import libc

_NEW_USER: Final = 0x1000_0000
_NEW_NET: Final = 0x4000_0000
_SET_FLAGS: Final = 0x8914
_SET_ADDRESS: Final = 0x8916
_UP: Final = 0x41


def leave_the_machine() -> None:
    """Move this process into a new network namespace, in which it may make further ones. Raises OSError.

    The process must have only one thread. An ordinary user also needs a new user namespace, and keeps the same
    ids there, because PostgreSQL and others refuse to run as root. Root gets no user namespace, which would
    take away its access to the files of other users.
    """
    user = os.geteuid()
    group = os.getegid()
    try:
        libc.call("unshare", _NEW_NET)
    except PermissionError:
        # We are not root. A new user namespace gives us the right to make a network namespace.
        libc.call("unshare", _NEW_USER | _NEW_NET)
        # Linux accepts a group map only after this. Each map then has one id, the same inside and outside.
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def move_to_private_loopback() -> None:
    """Move this process into a new network namespace that has only loopback. See `leave_the_machine`."""
    leave_the_machine()
    with socket.socket(type=socket.SOCK_DGRAM) as control:
        # The loopback interface of a new namespace is down, so bring it up.
        fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sH22x", b"lo", _UP))
        # If 127.0.0.1 is the only address, glibc concludes that there is no IPv4. With AI_ADDRCONFIG, as in
        # Node.js, `getaddrinfo` then fails even for "localhost".
        second = struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton("127.0.0.2"))
        fcntl.ioctl(control, _SET_ADDRESS, second)


def new_network() -> int:
    """Move the main thread into a new network namespace, and return a descriptor of it. Raises OSError."""
    libc.call("unshare", _NEW_NET)
    return open_namespace("net")


def open_namespace(kind: str, pid: int | Literal["self"] = "self") -> int:
    """Return a descriptor of a namespace of a process's main thread, such as "net". Raises OSError."""
    return os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY)


def path_of_descriptor(descriptor: int) -> str:
    """Return a path by which the user's other processes can open what this process has open."""
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def try_network_setting(name: str, value: str) -> None:
    """Change a sysctl of the present network namespace, such as "ipv4/ip_default_ttl"."""
    with contextlib.suppress(OSError):  # a container may forbid it
        Path("/proc/sys/net", name).write_text(value)
