"""The system calls that can change or sync a file, and the seccomp filter that stops a program before them.

The numbers for arm64 come from the kernel's generic table, and have not run on such a machine.
"""

import errno
import os
import re
import struct
import sys
from pathlib import Path
from typing import Final, Literal, NamedTuple

Mode = Literal["all", "fast", "mapped"]
"""all: watch every operation. fast: likewise, but a sync does not wait for the real disk.
mapped: like fast, and stores into mapped files can be lost too, which costs a comparison at each operation."""

# Linux's values, the same on both machines.
O_CREAT: Final = 0o100
O_TRUNC: Final = 0o1000
O_APPEND: Final = 0o2000
O_DSYNC: Final = 0o10000
O_PATH: Final = 0o10000000
O_TMPFILE: Final = 0o20000000

KERNEL_MIN: Final = (5, 3)
"""It brought `PTRACE_GET_SYSCALL_INFO`."""

FOREIGN: Final = 0xFFFF
"""What the filter tells the tracer about a call of another ABI. For other calls it tells their number."""

_NUMBERS: Final[dict[str, tuple[int | None, int | None]]] = {  # x86-64, arm64
    "fsync": (74, 82), "fdatasync": (75, 83), "msync": (26, 227), "sync": (162, 81), "syncfs": (306, 267),
    "write": (1, 64), "writev": (20, 66), "pwrite": (18, 68), "pwritev": (296, 70), "pwritev2": (328, 287),
    "sendfile": (40, 71), "copy_file_range": (326, 285), "splice": (275, 76), "ioctl": (16, 29),
    "ftruncate": (77, 46), "truncate": (76, 45), "fallocate": (285, 47), "mmap": (9, 222),
    "open": (2, None), "creat": (85, None), "openat": (257, 56), "openat2": (437, 437),
    "mkdir": (83, None), "mkdirat": (258, 34), "mknod": (133, None), "mknodat": (259, 33),
    "symlink": (88, None), "symlinkat": (266, 36), "link": (86, None), "linkat": (265, 37),
    "unlink": (87, None), "rmdir": (84, None), "unlinkat": (263, 35),
    "rename": (82, None), "renameat": (264, 38), "renameat2": (316, 276),
    "mprotect": (10, 226), "pkey_mprotect": (329, 288), "ptrace": (101, 117), "seccomp": (317, 277),
    "bind": (49, 200), "connect": (42, 203), "statfs": (137, 43), "fstatfs": (138, 44),
    "io_setup": (206, 0), "io_uring_setup": (425, 425), "io_uring_enter": (426, 426),
}  # fmt: skip

ASYNCHRONOUS: Final = frozenset({"io_setup", "io_uring_setup", "io_uring_enter"})
"""AIO and io_uring could sync unseen, so the tracer refuses them. Most programs fall back to the ordinary calls."""
_REFUSED: Final = {"ioctl": errno.EOPNOTSUPP}
"""A clone has no undo. The filter answers as ext4 does."""

_LOAD, _EQUAL, _AT_LEAST, _ANY_BIT, _RETURN = 0x20, 0x15, 0x35, 0x45, 0x06
_ALLOW, _TRACE, _ERRNO = 0x7FFF_0000, 0x7FF0_0000, 0x0005_0000
_X32: Final = 0x4000_0000
_CREATES: Final = O_CREAT | O_TRUNC | O_TMPFILE
_ONLY_IF: Final = {  # the argument, the test, and the values of which one must pass it
    "open": (1, _ANY_BIT, [_CREATES]),
    "openat": (2, _ANY_BIT, [_CREATES]),
    "msync": (2, _ANY_BIT, [4]),  # MS_SYNC; the other flags do nothing for the disk
    "mmap": (3, _ANY_BIT, [1]),  # MAP_SHARED
    "mprotect": (2, _ANY_BIT, [2]),  # PROT_WRITE
    "pkey_mprotect": (2, _ANY_BIT, [2]),
    "ioctl": (1, _EQUAL, [0x4004_9409, 0x4020_940D]),  # FICLONE, FICLONERANGE
    "seccomp": (1, _ANY_BIT, [8]),  # a filter with a listener takes precedence over ours
}


class Machine(NamedTuple):
    """A processor's `column` in the table of numbers, and its `audit` code in seccomp."""

    column: int
    audit: int


MACHINES: Final = {"x86_64": Machine(0, 0xC000_003E), "aarch64": Machine(1, 0xC000_00B7)}


def static_refusal() -> str | None:
    """Return why this system cannot watch a disk, as far as that is known without a trial."""
    system = os.uname()
    if system.sysname != "Linux" or not Path("/proc/self/fdinfo").is_dir():
        return "it needs Linux's ptrace, seccomp and /proc; run it on Linux, for example in a container"
    if system.machine not in MACHINES or sys.maxsize < 1 << 32:
        return f"it needs a 64-bit Python on x86-64 or arm64, and this machine is {system.machine}"
    if tuple(map(int, re.findall(r"\d+", system.release)[:2])) < KERNEL_MIN:
        return f"it needs Linux {KERNEL_MIN[0]}.{KERNEL_MIN[1]}, and this is {system.release}"
    return None


def numbers(machine: str = os.uname().machine) -> dict[str, int]:
    """Return the number of each call that a machine has."""
    column = MACHINES[machine].column
    return {name: n for name, row in _NUMBERS.items() if (n := row[column]) is not None}


def seccomp_filter(machine: str = os.uname().machine) -> bytes:
    """Return the filter, as instructions of classic BPF."""
    allow, foreign = (_RETURN, 0, 0, _ALLOW), (_RETURN, 0, 0, _TRACE | FOREIGN)
    code = [(_LOAD, 0, 0, 4), (_EQUAL, 1, 0, MACHINES[machine].audit), foreign]
    code += [(_LOAD, 0, 0, 0), (_AT_LEAST, 0, 2, _X32), (_AT_LEAST, 1, 0, 2 * _X32), foreign]
    for name, number in numbers(machine).items():
        body = [(_RETURN, 0, 0, _ERRNO | _REFUSED[name] if name in _REFUSED else _TRACE | number)]
        if name in _ONLY_IF:
            argument, test, values = _ONLY_IF[name]
            tests = [(test, len(values) - at, 0, value) for at, value in enumerate(values)]
            body = [(_LOAD, 0, 0, 16 + 8 * argument), *tests, allow, *body]
        code += [(_EQUAL, 0, len(body), number), *body]
    return b"".join(struct.pack("HBBI", *line) for line in [*code, allow])
