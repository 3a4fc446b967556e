"""Counts the acknowledged records that a partitioned log has lost, without reading them.

Theory of operation. One producer writes, so the acknowledged offsets of a partition only rise. If an offset is given
out again, or lies beyond the end, the log has lost every acknowledged record from that offset on.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from typing import Final

from node.kv.commands import OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome

RUNS_MAX: Final = 65_536
"""Runs of acknowledged offsets that are remembered. Only a marker, a retry or another producer ends a run."""
_REVISION: Final = 1
_STORED: Final = Outcome(OutcomeCode.OK, _REVISION)


class AcknowledgedOffsets:
    """The offsets of one partition that hold acknowledged records."""

    def __init__(self) -> None:
        self._runs: deque[range] = deque(maxlen=RUNS_MAX)

    def lost_from(self, offset: int) -> int:
        """Learn that a new record got this offset. Return how many acknowledged ones are lost."""
        lost = 0
        while self._runs and self._runs[-1].stop > offset:
            run = self._runs.pop()
            kept = range(run.start, offset)
            lost += len(run) - len(kept)
            if kept:
                self._runs.append(kept)
        return lost

    def add(self, offset: int) -> None:
        """Add an offset above all others."""
        start = offset
        if self._runs and self._runs[-1].stop == offset:
            start = self._runs.pop().start  # it continues the last run
        self._runs.append(range(start, offset + 1))


class AcknowledgedRecords:
    """Shows a log to `cluster.emulator.load.audit` as keys: a version counts the key's records that were not lost. One thread."""

    def __init__(self) -> None:
        self.partitions: defaultdict[int, AcknowledgedOffsets] = defaultdict(AcknowledgedOffsets)
        """By partition number. The owner clears it when the log is replaced."""
        self._versions = Counter[bytes]()
        self._lost = 0

    def add(self, key: bytes, partition: int, offset: int) -> Outcome:
        """Count an acknowledged record, and return the answer to its put."""
        offsets = self.partitions[partition]
        self._lost += offsets.lost_from(offset)
        offsets.add(offset)
        self._versions[key] += 1
        return _STORED

    def read(self, keys: Sequence[bytes], ends: Mapping[int, int]) -> list[KeyValue | None]:
        """Count the records that lie beyond the `ends` of their partitions as lost, and return the keys.

        The key of a lost record is unknown, so the loss is taken from any keys. Only the sum of the versions is exact.
        """
        self._lost += sum(self.partitions[number].lost_from(end) for number, end in ends.items())
        versions = self._versions
        for key, version in versions.items():
            taken = min(version, self._lost)
            versions[key] -= taken
            self._lost -= taken
        return [
            KeyValue(key, b"", _REVISION, _REVISION, versions[key]) if key in versions else None
            for key in keys
        ]
