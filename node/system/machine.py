"""Facts about the machine, and about this process's share of it."""

import contextlib
import errno
import os
import resource
import sys
from collections.abc import Iterator
from typing import Final

DESCRIPTORS_MAX: Final = 8_192
"""How many descriptors a process asks for. macOS starts with 256, and may refuse more than 10,240."""


def usable_cpus() -> int:
    """Return the number of processors on which this process may run."""
    return len(usable_cpu_numbers())


def usable_cpu_numbers() -> set[int]:
    """Return the numbers of the processors on which this process may run."""
    if sys.platform == "linux" and hasattr(os, "sched_getaffinity"):
        return os.sched_getaffinity(0)
    return set(range(os.cpu_count() or 1))


def boot_id() -> str | None:
    """Return a line that is different after each boot; None if the system has none.

    The time of the boot would not do: it changes when the clock is set, and repeats on a machine without a clock.
    """
    try:
        if sys.platform == "darwin":
            import ctypes

            from wal.common.system import libc

            text = ctypes.create_string_buffer(64)
            size = ctypes.byref(ctypes.c_size_t(len(text)))
            libc.call("sysctlbyname", b"kern.bootsessionuuid", text, size, None, ctypes.c_size_t(0))
            found = text.value.decode()
        else:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                found = file.read().strip()
    except OSError:
        return None
    return f"{found}\n" if found else None


def raise_descriptor_limit() -> int:
    """Raise the soft limit of descriptors as far as useful and allowed. Return how many may be used."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return wanted


def descriptors_in_use(limit: int) -> int:
    """Count this process's descriptors. Return `limit` if none is left for counting them."""
    try:
        return len(os.listdir("/dev/fd"))
    except OSError as error:
        if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
            return limit
    return sum(map(os.path.exists, range(limit)))  # no /dev/fd: ask for each number (fstat)


def run_only_when_idle() -> None:
    """Give this process the lowest priority, so that it does not delay the nodes.

    On Linux a high `nice` value is not enough for that, so each thread gets `SCHED_IDLE`.
    """
    if sys.platform == "linux" and hasattr(os, "SCHED_IDLE"):
        import psutil

        for thread in psutil.Process().threads():
            with contextlib.suppress(OSError):  # it has ended
                os.sched_setscheduler(thread.id, os.SCHED_IDLE, os.sched_param(0))
        # With "autogroups", Linux first divides the time between sessions, whatever their priorities.
        if os.getsid(0) == os.getpid():
            with contextlib.suppress(OSError), open("/proc/self/autogroup", "wb") as file:
                # So give our own session the lowest priority too, which is the `nice` value 19.
                file.write(b"19")
    else:
        os.nice(19)


def written_by_this_thread() -> int:
    """Return the bytes that this thread has written, or 0 if the system does not count them by thread."""
    writes = _writes("/proc/thread-self/io")
    if writes is None:
        return 0
    written_bytes, _ = writes
    return written_bytes


_written_by_children = 0


def count_written_by_child(size: int) -> None:
    """Add to `written_to_files` what a child process has written for this one."""
    global _written_by_children  # noqa: PLW0603 - like the kernel's counter, it is one for the process
    _written_by_children += size


def written_to_files() -> int | None:
    """Return the bytes that this process has written to files; None if the system does not count them.

    Sockets use `send`, which is not counted. Threads wake each other with writes of 8 bytes, which are.
    Taking 8 bytes off every call removes those, so an idle node shows no writes.
    """
    writes = _writes("/proc/self/io")
    if writes is None:
        return None
    written_bytes, calls = writes
    return written_bytes - 8 * calls + _written_by_children


def _writes(path: str) -> tuple[int, int] | None:
    """Return the written bytes and the write calls in an `io` file of /proc (`wchar`, `syscw`); None without the file."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except OSError:
        return None
    try:
        words = os.read(descriptor, 256).split()
    finally:
        os.close(descriptor)
    # Names and numbers alternate: "rchar: N wchar: N syscr: N syscw: N …".
    return int(words[3]), int(words[7])


def thread_name(pid: int, thread: int) -> str | None:
    """Return the name of a thread, which psutil does not tell; None if it is unknown."""
    try:
        with open(f"/proc/{pid}/task/{thread}/comm", encoding="utf-8", errors="replace") as file:
            return file.read().removesuffix("\n")
    except OSError:
        return None


@contextlib.contextmanager
def as_batch_work() -> Iterator[None]:
    """Give the threads that start in this block Linux's `SCHED_BATCH`, unless the user has chosen a policy.

    If the system does not allow that, nothing changes.

    Such a thread does not preempt the running one when it wakes up. New threads inherit the policy, so the calling
    thread has it during the block.
    """
    is_changed = False
    if sys.platform == "linux" and hasattr(os, "sched_getscheduler"):
        with contextlib.suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                is_changed = True
    try:
        yield
    finally:
        if sys.platform == "linux" and is_changed:
            os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
