"""How many records a Kafka gateway has acknowledged before their write quorum (`cluster.services.kafka.backlog`).

A gateway dies with its node, so it keeps these counts in the run directory. A report takes the lost records from
them, and the supervisor waits for them before a clean stop.

    nI.acks    u64 (1: the node is about to stop) · `Counts` as seven u64 …
"""

import os
import struct
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from cluster.common.names import NUMBERED
from node.dlog.producers import ProducerState
from node.dlog.records import SEQUENCES
from node.system import cluster_time

_WORD: Final = struct.Struct("<Q")
_SLOT: Final = struct.Struct("<7Q")


class Counts(NamedTuple):
    """The records of one backlog. It writes them to `partition` with a producer id of its own."""

    partition: int
    producer: int
    pid: int
    """Of the gateway; 0 after it has given the backlog up."""
    taken: int = 0
    """So many may be acknowledged before they are stored."""
    stored: int = 0
    """At least so many have their write quorum."""
    acknowledged: int = 0
    unix_ms: int = 0
    """Of the last acknowledgement."""

    @property
    def is_pending(self) -> bool:
        """Whether the gateway still tries to store records that it may have acknowledged."""
        return self.taken > self.stored and self.pid > 0 and psutil.pid_exists(self.pid)


class Slot:
    """The `Counts` of one backlog in the file. Each field has only one thread that writes it."""

    def __init__(self, file: int, position: int) -> None:
        self._file, self._position, self._acknowledged = file, position, 0

    def write(self, **fields: int) -> None:
        """Change fields."""
        for name, value in fields.items():
            position = self._position + _WORD.size * Counts._fields.index(name)
            os.pwrite(self._file, _WORD.pack(value), position)

    def acknowledge(self, records: int) -> None:
        """Note that a response confirms the first so many records."""
        self._acknowledged = max(self._acknowledged, records)
        self.write(unix_ms=cluster_time.unix_ms(), acknowledged=self._acknowledged)


class EarlyAcks:
    """The file, as its gateway writes it. Methods raise OSError."""

    def __init__(self, run_dir: Path, node: int) -> None:
        """Keep the counts of the gateway's earlier processes."""
        self._file = os.open(_path(run_dir, node), os.O_RDWR | os.O_CREAT, 0o600)
        os.pwrite(self._file, _WORD.pack(0), 0)
        self._positions = count(os.fstat(self._file).st_size, _SLOT.size)

    def are_allowed(self) -> bool:
        """Return False after `end_early_acks`."""
        return not any(os.pread(self._file, _WORD.size, 0))

    def add(self, partition: int, producer: int) -> Slot:
        """Begin the counts of a backlog."""
        position = next(self._positions)
        os.pwrite(self._file, _SLOT.pack(*Counts(partition, producer, os.getpid())), position)
        return Slot(self._file, position)

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)


def end_early_acks(run_dir: Path, node: int) -> bool:
    """Make a gateway wait for the write quorum from now on. Tell whether nothing is pending. Raises OSError."""
    with _path(run_dir, node).open("r+b") as file:
        file.write(_WORD.pack(1))
    return not any(x.is_pending for x in _read(_path(run_dir, node)))


def read_early_acks(run_dir: Path) -> list[Counts]:
    """Return the counts of all gateways. Raises OSError."""
    return [counts for path in sorted(run_dir.glob("n*.acks")) for counts in _read(path)]


def records_written(states: Iterable[ProducerState], producer: int, at_least: int) -> int:
    """Return how many records of a backlog its partition has. Sequences wrap, so it needs a recent count."""
    lasts = (last for x in states if x.producer == producer for last in x.batches[-1:])
    more = next(((x.sequence + x.count - at_least) % SEQUENCES for x in lasts), 0)
    return at_least + more if more < SEQUENCES // 2 else at_least


def _path(run_dir: Path, node: int) -> Path:
    return run_dir / f"{NUMBERED(node)}.acks"


def _read(path: Path) -> list[Counts]:
    content = path.read_bytes()
    positions = range(_WORD.size, len(content) - _SLOT.size + 1, _SLOT.size)
    return [Counts(*_SLOT.unpack_from(content, at)) for at in positions]
