"""Gathers the evidence of a demo, which a person may pause, suspend or disturb at any time."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, override

from cluster.client.api import Client
from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.chaos.evidence.record import SAMPLE_S
from cluster.testing.check.finding import Verdict
from cluster.testing.kinds.built_in.audit import StoreAudit, check_audit, verify
from cluster.testing.kinds.built_in.demo.waves import Waves
from cluster.testing.kinds.built_in.inspector import BuiltInInspector
from cluster.testing.load.demo import Acknowledged
from node.status.metrics import WalSnapshot

CATCH_UP_TIMEOUT_S: Final = 60.0
CHARTED_SAMPLES: Final = 3_000
"""Ten minutes. Later samples are kept only if a node has changed, because a pause may last for days."""


@dataclass(frozen=True, slots=True)
class NodeTotals:
    """The log of one node over all its lives in this run."""

    node: int
    lives: int
    fsyncs: int
    entries: int
    bytes_written: int

    @property
    def entries_per_fsync(self) -> float | None:
        """Entries per fsync (group commit); None before the first fsync."""
        return self.entries / self.fsyncs if self.fsyncs else None


@dataclass(kw_only=True)
class DemoInspector(BuiltInInspector):
    """Compares every replica with the answers that the demo's load got."""

    recovery_s = CATCH_UP_TIMEOUT_S
    needs_every_sample = False
    sample_s = SAMPLE_S

    client: Client
    acknowledged: Acknowledged
    waves: Waves
    audit: StoreAudit = field(default=StoreAudit(()), init=False)
    _lives: dict[int, dict[tuple[int, int], WalSnapshot]] = field(default_factory=dict, init=False)
    """By node, the last counters of each of its processes. They begin at 0 after a restart."""

    @override
    def first_frame(self) -> ClusterFrame:
        """Do not wait for all nodes: a person may have stopped some since the cluster was ready."""
        return self.cluster.frame()

    @override
    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """Keep the counters of each node's log, and bound the samples."""
        self.waves.see(frame)
        samples = self.evidence.samples
        if len(samples) > CHARTED_SAMPLES:
            before, last = samples[-2:]
            if (before.leaders, before.states) == (last.leaders, last.states):
                samples.pop()
        for part in frame.nodes:
            if (own := part.snapshot) is not None:
                self._lives.setdefault(part.node, {})[own.pid, own.incarnation] = own.wal

    @override
    def explain(self, error: CommandError) -> list[str]:
        """End the demo with the error, because the replicas cannot be read back."""
        raise error

    @override
    def check(self, recovery: Verdict) -> None:
        """See `Inspector`."""
        self.tell("reading everything back, through the leader and from every replica")
        self.audit = verify(
            self.client,
            tuple(part.node for part in self.cluster.frame().nodes),
            self.acknowledged,
            lambda source: self.tell(f"reading everything back, now from {source}"),
        )
        self.evidence.found[:0] = check_audit(self.audit, self.acknowledged)

    def totals(self) -> Iterator[NodeTotals]:
        """Yield what the log of each node has written."""
        for node, lives in sorted(self._lives.items()):
            logs = lives.values()
            yield NodeTotals(
                node,
                len(logs),
                sum(log.fsyncs for log in logs),
                sum(log.entries for log in logs),
                sum(log.bytes_written for log in logs),
            )
