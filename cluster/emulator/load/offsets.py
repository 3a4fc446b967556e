"""Counts the acknowledged records that a partitioned log has lost, without reading them.

Theory of operation. One producer writes, so the acknowledged offsets of a partition only rise. If an offset is given
out again, or lies beyond the end, the log has lost every acknowledged record from that offset on.
A "run" is a range of consecutive acknowledged offsets.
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
        """Forget the acknowledged offsets from `offset` on, because the log has lost them. Return their number."""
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
    """Presents a log as a key-value store, so that `cluster.emulator.load.audit` can count its lost writes.

    The version of a key is the number of its acknowledged records that were not lost. Not thread-safe.
    """

    def __init__(self) -> None:
        self.partitions: defaultdict[int, AcknowledgedOffsets] = defaultdict(AcknowledgedOffsets)
        """By partition number. The owner clears it when the log is replaced."""
        self._versions = Counter[bytes]()
        self._lost = 0
        """Lost records that `read` has not yet subtracted from the versions."""

    def add(self, key: bytes, partition: int, offset: int) -> Outcome:
        """Count an acknowledged record, and any records that its offset shows to be lost. Return a successful outcome."""
        offsets = self.partitions[partition]
        self._lost += offsets.lost_from(offset)
        offsets.add(offset)
        self._versions[key] += 1
        return _STORED

    def read(self, keys: Sequence[bytes], ends: Mapping[int, int]) -> list[KeyValue | None]:
        """Return each key with its version, reduced by the lost records; None for a key that was never written.

        `ends` has the end offset of each partition; acknowledged records from there on are lost. The key of a lost
        record is unknown, so losses are subtracted from arbitrary keys. Only the sum of the versions is exact.
        """
        self._lost += sum(self.partitions[number].lost_from(end) for number, end in ends.items())
        versions = self._versions
        for key, version in versions.items():
            subtracted = min(version, self._lost)
            versions[key] -= subtracted
            self._lost -= subtracted
        # Only the version is real. The value and the two revisions are placeholders.
        return [
            KeyValue(key, b"", _REVISION, _REVISION, versions[key]) if key in versions else None
            for key in keys
        ]
