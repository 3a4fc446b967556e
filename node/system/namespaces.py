"""Makes user and network namespaces of Linux, without root."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final, Literal

from wal.common.system import libc

_NEW_USER: Final = 0x1000_0000
_NEW_NET: Final = 0x4000_0000


def leave_the_machine() -> None:
    """Move this process, which must have only one thread, to where it may make namespaces. Raises OSError.

    A user keeps the same ids there, because PostgreSQL and others refuse to run as root. Root needs no user
    namespace, which would take away its access to the files of other users.
    """
    user, group = os.geteuid(), os.getegid()
    try:
        libc.call("unshare", _NEW_NET)
    except PermissionError:
        libc.call("unshare", _NEW_USER | _NEW_NET)
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def new_network() -> int:
    """Move the main thread into a new network namespace, and return a descriptor of it. Raises OSError."""
    libc.call("unshare", _NEW_NET)
    return open_namespace("net")


def open_namespace(kind: Literal["net", "user"]) -> int:
    """Return a descriptor of one of the main thread's namespaces. Raises OSError."""
    return os.open(f"/proc/self/ns/{kind}", os.O_RDONLY)


def try_network_setting(name: str, value: str) -> None:
    """Change a sysctl of the present network namespace, such as "ipv4/ip_default_ttl"."""
    with contextlib.suppress(OSError):  # a container may forbid it
        Path("/proc/sys/net", name).write_text(value)
