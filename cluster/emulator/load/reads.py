"""Times the reads of the cluster's own load, and counts the stale answers.

An answer is stale if it lacks a put of its key that was acknowledged before the read began. Revisions decide that,
not values, so another client's put or delete never makes an answer look stale.
"""

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from cluster.client.types import (
    FOLLOWER,
    LEASE,
    LINEARIZABLE,
    ClientConfig,
    ClientError,
    ReadMode,
    stale,
)
from cluster.emulator.load.audit import AuditedKeys
from cluster.emulator.load.puts import PutSink
from cluster.emulator.load.tally import LatencyHistogram

MODES: Final[Mapping[str, ReadMode]] = {
    "linearizable": LINEARIZABLE, "lease": LEASE, "follower": FOLLOWER, "stale": stale(5),
}  # fmt: skip
"""By the values of the knob `read_mode`."""
PATIENT: Final = ClientConfig(request_timeout_ns=ClientConfig().request_timeout_ns_max)
"""For reads from followers. After a few late answers, a usual client would send them to the leader for a whole term."""


class ReadsAndWrites:
    """A client for `Load` whose reads do not wait in the `SendWindow` of its puts."""

    def __init__(self, sink: PutSink, get_nowait: Callable[..., Any]) -> None:
        self.puts_max = sink.puts_max
        self.put_each = sink.put_each
        self.get_nowait = get_nowait


@dataclass(slots=True)
class Answers:
    """The reads that were answered in one period."""

    latencies: LatencyHistogram = field(default_factory=LatencyHistogram)
    stale: int = 0

    def merge(self, other: Answers) -> None:
        """Add the reads of another period."""
        self.latencies.merge(other.latencies)
        self.stale += other.stale


class _Read(NamedTuple):
    revision_min: int
    began_ns: int


class CheckedReads:
    """The `Observer` of a load that reads. It times and checks the reads, and forwards the puts to `AuditedKeys`."""

    def __init__(self, keys: AuditedKeys, due_ns: Callable[[], int] = time.monotonic_ns) -> None:
        """`due_ns` tells when the operation that is being submitted became due."""
        self._keys = keys
        self._due_ns = due_ns
        self._lock = threading.Lock()
        self._answers = Answers()

    def submitted(self, key: bytes, value: bytes | None) -> object:
        """Forward a put to the audit. For a read (`value` is None), return the revision it must see and its start.

        If an earlier operation has failed, a read raises that error, which ends the run of the load.
        """
        if value is not None:
            return self._keys.submitted(key, value)
        if self._keys.error is not None:
            raise self._keys.error
        return _Read(self._keys.revision_of(key), self._due_ns())

    def answered(self, operation: Any, answer: Any) -> None:
        """Forward the answer to a put to the audit. Time the answer to a read, and count it if it is stale."""
        if not isinstance(operation, _Read):
            self._keys.answered(operation, answer)
        elif isinstance(answer, ClientError):
            self._keys.error = answer  # the next submission raises it
        else:
            with self._lock:
                self._answers.latencies.add(time.monotonic_ns() - operation.began_ns)
                if answer.revision < operation.revision_min:
                    self._answers.stale += 1

    def take(self) -> Answers:
        """Return the answers since the last call. Any thread may call this."""
        with self._lock:
            taken, self._answers = self._answers, Answers()
        return taken
