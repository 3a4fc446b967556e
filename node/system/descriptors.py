"""How many descriptors the processes need. Without a free one, libzmq aborts the process."""

import resource
import sys
from typing import Final

from node.system.machine import DESCRIPTORS_MAX, descriptors_in_use

NODE_SPARE: Final = 128
"""Descriptors that a node needs beyond its own: for clients, segments and snapshots."""
_BASE: Final = 28
_PER_NODE: Final = 15
_PER_ENGINE: Final = 8
"""Each group has its own engine on disk."""


def of_node(nodes: int, engine: str = "memory", groups: int = 0) -> int:
    """Return the most descriptors that a node or a supervisor needs for itself, in a cluster of `nodes` nodes."""
    engine_files = 0 if engine == "memory" else _PER_ENGINE * groups
    return _BASE + _PER_NODE * nodes + engine_files


def shortage(sockets: int) -> str:
    """Return an error message if too few descriptors are free for a ZeroMQ context with `sockets` connections.

    Return "" if enough are free, or if the limit is so high that they are not counted.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Allow 8 descriptors for the context, and 4 for each connection.
    # Outside Linux, libzmq wakes its threads with pairs of descriptors. The last 4 are a margin for other threads.
    needed = (8 + 4 * sockets) * (1 if sys.platform == "linux" else 2) + 4
    # A negative limit means that there is none.
    if not 0 <= limit <= DESCRIPTORS_MAX:  # counting is slow without /dev/fd
        return ""
    if (used := descriptors_in_use(limit)) + needed <= limit:
        return ""
    return (
        f"Too many open files: this process has {used} of {limit}, and a connection to the cluster needs"
        f" {needed}; close other clients, or raise the limit with `ulimit -n`"
    )
