"""Descriptors of processes (Linux 5.3), for programs of earlier releases. raftdeck uses `processes.Process`.

Python has `os.pidfd_open` only if it was compiled with new headers of the kernel, and conda-forge's
Python was not. So this module makes the two system calls itself.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from typing import Final

from wal.common.system import libc

# The same numbers on x86, ARM, RISC-V, POWER and s390.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process ends. Raises as `os.pidfd_open`."""
    return _call(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal. Raises `ProcessLookupError` if the process is gone."""
    _call(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _call(*numbers: int) -> int:
    syscall = libc.find("syscall")
    if sys.platform != "linux" or syscall is None:
        raise OSError(errno.ENOSYS, "only Linux has pidfds")
    result = syscall(*map(ctypes.c_long, numbers))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
