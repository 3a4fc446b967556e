"""Counts the records that `acks=1` has cost. Kafka loses them too, so the verdict stays `pass`."""

import contextlib
import time
from collections import Counter
from typing import Final

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.router import Router
from cluster.client.types import ClientError
from cluster.common.files.early_acks import Counts, read_early_acks, records_written
from cluster.emulator.local import LocalCluster
from cluster.testing.check.finding import Finding, Verdict
from node.dlog.messages import Ends, Follow, Inspect, ListProducers, PartitionReport, ProducerList
from wal.common.quantities import SECOND
from wal.common.system.clock import monotonic_ns

ACKS: Final = "acks=1"
"""The name of the check."""
_WAIT_S: Final = 3.0
"""For a new leader to close the last epoch. After a failed test the faults still stand, so there may be none."""
_LOOK_S: Final = 0.1
_SHOWN_MAX: Final = 10


def count_lost(cluster: LocalCluster, since_unix_ms: int) -> Finding | None:
    """Return None if no gateway has acknowledged a record early. Raises `CommandError`, OSError."""

    def read() -> list[Counts]:
        return [x for x in read_early_acks(cluster.run_dir) if x.unix_ms >= since_unix_ms]

    if not read():
        return None
    names: dict[int, str] = {}
    missing: dict[Counts, int | None] = {x: None for x in read() if x.acknowledged > x.stored}
    with contextlib.suppress(ClientError), Admin(cluster.endpoints(), _WAIT_S) as admin:
        if missing:
            for log in admin.logs():
                names |= {x.id: f"{log.name}/{number}" for number, x in enumerate(log.partitions)}
        router, deadline = admin.session.router, admin.deadline()
        while monotonic_ns() < deadline and any(
            count is None and x.partition in names for x, count in missing.items()
        ):
            time.sleep(_LOOK_S)
            unsure = [x for x in read() if x.acknowledged > x.stored]
            asking = (_missing(router, x, deadline) for x in unsure)
            missing = dict(zip(unsure, admin.session.run(router.loop.gather, asking), strict=True))
    lost = Counter[str]()
    for counts, count in missing.items():
        if count:
            lost[names.get(counts.partition, "a new topic")] += count
    undecided = sum(x.acknowledged - x.stored for x, count in missing.items() if count is None)
    reason = f"acknowledged records that were lost with their leader: {lost.total():,}"
    if undecided:
        reason += f"; not known for {undecided:,} more, whose partition is down or deleted"
    lines = [f"{name}: {records:,}" for name, records in lost.most_common(_SHOWN_MAX)]
    facts = {"lost_records": lost.total(), "undecided_records": undecided}
    notes = [f"{ACKS}: {reason}"] if lost or undecided else []
    return Finding(ACKS, Verdict.PASS, reason, lines, facts, notes=notes)


async def _missing(router: Router, counts: Counts, deadline: int) -> int | None:
    """Return how many acknowledged records the log lacks for good; None while they may still arrive."""
    partition = counts.partition
    if counts.is_pending:
        return None
    # A sequencer that is cut off cannot confirm its term.
    ends = await router.ask(Follow(partition, confirm=True), deadline)
    report = await router.ask(Inspect(partition), deadline)
    if not (isinstance(ends, Ends) and isinstance(report, PartitionReport)):
        return None
    if report.now.lag:  # the batches in flight may be the missing ones
        last = report.now.released + report.now.lag - 1
        await router.loop.sleep(round(_LOOK_S * SECOND))
        ends = await router.ask(Follow(partition), deadline)
        if not isinstance(ends, Ends) or ends.released <= last:
            return None
    known = await router.ask(ListProducers(partition), deadline)
    if not isinstance(known, ProducerList):
        return None
    stored = records_written(known.producers, counts.producer, counts.stored)
    return max(0, counts.acknowledged - stored)
