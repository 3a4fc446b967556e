"""`RUN_DIR/switch.counts`: the switch counts in shared memory, so nobody asks it, and its counts outlive it.

for the clients and each node:   sent, received, dropped, sent_bytes, received_bytes
for each of the newest faults:   its number, its strikes
"""

import mmap
from collections.abc import Set
from pathlib import Path
from typing import Final

from node.config import NODES_MAX
from node.faults.rules import COUNTED_MAX
from node.status.server import PacketCounts

SENT, RECEIVED, DROPPED, SENT_BYTES, RECEIVED_BYTES = range(5)
ROW: Final = 5
_FILE: Final = "switch.counts"
_FIRST_FAULT: Final = ROW * (NODES_MAX + 1)
_FAULTS: Final = range(_FIRST_FAULT, _FIRST_FAULT + 2 * COUNTED_MAX, 2)


def create_counts(run_dir: Path) -> None:
    """Begin at 0. Raises OSError."""
    (run_dir / _FILE).write_bytes(bytes(8 * _FAULTS.stop))


class Counts:
    """Only the switch writes."""

    def __init__(self, run_dir: Path) -> None:
        """Raises OSError."""
        with (run_dir / _FILE).open("r+b") as file:
            self.numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self._places: dict[int, int] = {}

    def of_node(self, node: int) -> PacketCounts:
        """Return the packets of a node."""
        return PacketCounts(*self.numbers[ROW * node : ROW * (node + 1)])

    def of_fault(self, fault: int) -> int:
        """Return the packets that a fault has hit; 0 also if it has ended long ago."""
        return sum(self.numbers[at + 1] for at in _FAULTS if self.numbers[at] == fault)

    def expect(self, faults: Set[int]) -> None:
        """Give each of the standing faults a place, instead of the oldest that have ended."""
        numbers = self.numbers
        self._places = {numbers[at]: at for at in _FAULTS if numbers[at] in faults}
        free = sorted((at for at in _FAULTS if numbers[at] not in faults), key=numbers.__getitem__)
        for fault, at in zip(faults - self._places.keys(), free, strict=False):
            numbers[at + 1] = 0
            numbers[at], self._places[fault] = fault, at

    def strike(self, fault: int) -> None:
        """Count a packet that a standing fault has hit."""
        self.numbers[self._places[fault] + 1] += 1
