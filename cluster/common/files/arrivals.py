"""`RUN_DIR/arrivals`: when each node last had a request of a client, in ns of the machine's monotonic clock.

A client may send a request to another node than its own. Only the gateways see where it goes, and for a real server
the switch and the listeners, which take any bytes for a request. They write to shared memory, which a test can read even if
the node is frozen or dead by then. A time in the future means that a request is open.
"""

import mmap
from pathlib import Path
from typing import Final

from node.config import NODES_MAX

PAUSED_FILE: Final = "paused"
"""It exists while a node is frozen. The proxies then tell clients from nodes, as under a fault of links."""
OBSERVED_FILE: Final = "observed"
"""It exists while a test observes the requests of a user's program, and has the same effect."""
SMALL_TALK: Final = 0
"""In place of a node: any gateway got what idle clients send too: Kafka's Metadata, or the handshake of gRPC.

The libraries that send it also reconnect by themselves.
"""
DIRECT: Final = NODES_MAX + 1
"""In place of a node: a request that passes no node's gateway, from raftdeck's own client, the registry or Flight."""
QUEUED: Final = DIRECT + 1
"""In place of a node: when a Kafka record was created that has waited in its producer for a broker."""
FRESH_RECORDS: Final = QUEUED + 1
"""In place of a node, a count: how many Kafka records have come with the present time as their timestamp."""
THAW_S: Final = 1.0
"""The listeners of a frozen node see what has waited for them within this time after the pause."""
_BYTES: Final = 8 * (FRESH_RECORDS + 1)


def trap_file(run_dir: Path, port: int) -> Path:
    """Return the file with which a test asks who calls a dead gateway (`supervisor.children.port_trap`)."""
    return run_dir / f"trap-{port}"


def open_arrivals(run_dir: Path) -> memoryview:
    """Return the times by node; 0 before the first. Raises OSError."""
    with (run_dir / "arrivals").open("a+b") as file:
        file.truncate(_BYTES)
        return memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("q")
