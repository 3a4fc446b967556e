"""How many messages each guest has exchanged, in a mapped file, so that the counts survive a kill.

DATA/message-counts    four u64 for each node: with clients, with nodes and services, dropped, its peers
"""

import mmap
from pathlib import Path
from typing import Final

CLIENTS, SERVERS, DROPPED = range(3)
"""A message is counted once, when it is sent. DROPPED: those of them that found a full queue or no receiver."""
PEERS: Final = 3
"""Bit n is set once the guest has sent a message to node n, whether or not it arrived."""
_FILE: Final = "message-counts"
_COUNTS: Final = 4


def reset_counts(data_dir: Path, nodes: int) -> None:
    """Set all counts of a cluster to 0. No host may run. Raises OSError."""
    (data_dir / _FILE).write_bytes(bytes(8 * _COUNTS * nodes))


def map_counts(data_dir: Path) -> memoryview:
    """Return the counts of all nodes. Raises OSError."""
    with (data_dir / _FILE).open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")


def counts_of(counts: memoryview, node: int) -> memoryview:
    """Return the counts that the host of one node writes."""
    return counts[(node - 1) * _COUNTS : node * _COUNTS]


def total(counts: memoryview, which: int) -> int:
    """Return the sum of one count over all nodes."""
    return sum(counts[which::_COUNTS])


def used_links(counts: memoryview) -> tuple[tuple[int, int], ...]:
    """Return the sender and the receiver of each link between two nodes on which a message was sent."""
    masks = enumerate(counts[PEERS::_COUNTS], 1)
    return tuple((node, peer) for node, mask in masks for peer in range(64) if mask >> peer & 1)
