"""The Unix time of frames, events and faults: the wall clock at the cluster's start, plus the time since.

These stamps give intervals and order, so they must not step when somebody sets the machine's clock. The supervisor
writes its origin into the run directory, and every process that makes or compares stamps follows it.
"""

from pathlib import Path
from typing import Final

from wal.common.system import clock

ORIGIN_FILE: Final = "clock"
_origin_ns = [clock.time_ns() - clock.boot_ns()]


def unix_ns() -> int:
    """Return the time of the cluster that this process has followed last."""
    return _origin_ns[0] + clock.boot_ns()


def unix_ms() -> int:
    """Return `unix_ns` in milliseconds."""
    return unix_ns() // 1_000_000


def unix_s() -> float:
    """Return `unix_ns` in seconds."""
    return unix_ns() / 1e9


def publish(run_dir: Path) -> None:
    """Write this process's time origin into the run directory, so that other processes can `follow` it. Raises OSError."""
    (run_dir / ORIGIN_FILE).write_text(f"{_origin_ns[0]}\n")


def follow(run_dir: Path) -> None:
    """Adopt the time origin in a cluster's run directory. Without one, as on another host, use the wall clock."""
    try:
        _origin_ns[0] = int((run_dir / ORIGIN_FILE).read_text())
    except OSError, ValueError:
        _origin_ns[0] = clock.time_ns() - clock.boot_ns()
