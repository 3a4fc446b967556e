"""One more client for each node, which only reads.

The ordinary clients of a node that is cut off soon wait for a write, and then nobody would notice its old answers.
Jepsen reserves readers for the same reason. They send nothing in a run without faults, so its figures do not change.

If the workload forbids stale reads, each of them reads ten times a second, mostly the key that changed last. With
other workloads, it sends one request during each fault, unless another client has done so.
"""

from collections.abc import Sequence
from itertools import takewhile
from random import Random
from typing import Final

from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.exposure import has_sides
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.scheduler import Scheduler
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause
from cluster.testing.chaos.workloads.last_reads import FIRST_READER
from cluster.testing.chaos.workloads.messages import MessageWorkload

READ_S: Final = 0.1
"""The pause between two reads from one node."""
RATE_MAX: Final = 50
"""Reads per second from all nodes."""


class Readers:
    """The readers of a workload whose clients each belong to a node."""

    def __init__(
        self,
        evidence: Evidence,
        workload: MessageWorkload,
        scheduler: Scheduler,
        attempts: Sequence[Attempt],
    ) -> None:
        self._evidence, self._workload, self._scheduler = evidence, workload, scheduler
        self._attempts = attempts
        first, seed = len(workload.clients), evidence.seed
        self.clients = [
            Client(first + place, f"c{FIRST_READER + place}", node, Random(f"{seed}/{node}"))
            for place, node in enumerate(workload.options.nodes)
        ]
        self.are_steady = workload.forbids_stale_reads and not workload.why_no_readers
        """Whether they read all the time, and not only when a fault begins."""
        scenario = evidence.scenario
        self._has_plan = bool(scenario.faults or scenario.nemesis.faults)

    def work(self, reader: Client) -> Exchange:
        """Read until the workload stops."""
        while not self._scheduler.is_stopped:
            if self._is_due(reader):
                yield from self._workload.look(reader)
            yield Pause(max(READ_S, len(self.clients) / RATE_MAX))

    def notes(self) -> list[str]:
        """Say so if nodes were separated, and their stale reads may have gone unseen."""
        why, faults = self._workload.why_no_readers, self._evidence.faults.values()
        if why and len(self.clients) > 1 and any(map(has_sides, faults)):
            return [f"no client only read, so a stale read may have been missed: {why}"]
        return []

    def _is_due(self, reader: Client) -> bool:
        """Where a stale read is allowed, it is enough that each fault meets one request at the node."""
        evidence = self._evidence
        if self.are_steady:
            return self._has_plan or bool(evidence.faults)
        standing = [x.began_unix_ms for x in [*evidence.faults.values()] if x.ended_unix_ms is None]
        if not (standing and self._scheduler.is_set_up(reader.node)):
            return False
        began_s = evidence.at(max(standing))
        since = takewhile(lambda one: one.began_s > began_s, reversed(self._attempts))
        return all(one.node != reader.node for one in since)
