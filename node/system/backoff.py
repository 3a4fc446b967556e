"""How long TCP still waits after a fault. It doubles its pause with each lost retransmission, up to two minutes."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

_OPEN_STATES: Final = "01", "02", "08"
"""ESTABLISHED, SYN_SENT and CLOSE_WAIT: a server may still wait for what it has sent."""
_RETRANSMISSION: Final = "01"


def backoff_s(pids: Iterable[int]) -> float:
    """Return the time until every connection that has lost packets tries again, in the namespaces of some processes."""
    paths = [Path(f"/proc/{pid}/net/{name}") for pid in pids for name in ("tcp", "tcp6")]
    ticks = max((left for path in paths for left in _ticks_left(path)), default=0)
    return ticks / os.sysconf("SC_CLK_TCK")


def _ticks_left(path: Path) -> Iterator[int]:
    """Yield the clock ticks until each connection that has lost packets retransmits. `path` is a /proc/PID/net/tcp."""
    with contextlib.suppress(OSError):  # the process has ended
        # After a heading, each line is one socket. Its numbers are hexadecimal, and its timer is "KIND:TICKS".
        for line in path.read_text().splitlines()[1:]:
            _, _, _, state, _, timer, retransmissions, *_ = line.split()
            kind, _, left = timer.partition(":")
            # The timer also runs for healthy connections. Only one that has already retransmitted has lost packets.
            if state in _OPEN_STATES and kind == _RETRANSMISSION and int(retransmissions, 16):
                yield int(left, 16)
