"""The experiment that shows which disks are busy while a load appends records to the distributed log.

Each open partition of that log has a sequencer, the node that orders its records. A frame is the cluster's status at
one moment, and its knobs are the settings of the cluster and the load. The `Lab` runs a lesson's cluster and commands.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.knobs.records import LOG, LOG_STEP
from cluster.emulator.status import dlog
from cluster.emulator.status.frames import ClusterFrame
from dashboard.course.lab import Lab
from dashboard.presenter.pages.lab.disks import sequencers
from dashboard.presenter.pages.lab.effects import SETTLE_MS, SPAN_MS
from dashboard.presenter.view import Measured

BATCHES_MIN: Final = 20
"""If each batch has its own copyset, the chance that this many batches miss one of five nodes is 1 in 10 million."""
ATTEMPTS: Final = 5
"""A new sequencer spoils a measurement: until then, it stored records as the other nodes do."""


def disks(lab: Lab, command: str) -> Iterator[str]:
    """Run a command of `raftdeck`. Then name the sequencers, and the nodes that store new records."""
    yield f"$ raftdeck {command}"
    lab.must(command)
    # Mark a change of the log, so that the dashboard does not attribute its effects to the last knob change.
    if command.startswith("dlog "):
        with lab.cluster.as_step(LOG_STEP):
            lab.cluster.mark(command)
    knobs = lab.cluster.frame().knobs
    if knobs is None or not (knobs.load and knobs.writes_records):
        raise UsageError(
            "disks needs a load of records; begin with: tune --load on --load-type records"
        )
    attempts = 0
    while True:
        start = lab.wait_for(lambda frame: bool(sequencers(frame)))
        # Let the cluster settle, and then measure from `first` to `last`.
        first = _after(lab, start, SETTLE_MS, knobs.writers)
        last = _after(lab, first, SPAN_MS, BATCHES_MIN * knobs.writers)
        if _terms(start) == _terms(last):  # no sequencer has changed during the measurement
            break
        attempts += 1
        if attempts == ATTEMPTS:
            yield "the sequencers keep changing, so these results may mislead"
            break
    new_bytes = _written(last) - _written(first)
    partitions_by_sequencer = sequencers(last)
    # A disk is busy if it has stored at least one record. Sealing a partition writes less than that.
    busy = sorted(node for node in new_bytes if new_bytes[node] >= knobs.value_bytes)
    idle = [node_frame.node for node_frame in last.nodes if node_frame.node not in busy]
    seconds = (last.unix_ms - first.unix_ms) / 1000
    rates = tuple(
        (node_frame.node, new_bytes[node_frame.node] / seconds) for node_frame in last.nodes
    )
    # Let the dashboard show the same rates. There are no other metrics from before or after.
    lab.measured.append(Measured(last.unix_ms, last.unix_ms, None, (), disks=rates))
    names = last.names.join
    # `filter` drops the id 0, which stands for a partition without a sequencer.
    yield f"open partitions: {partitions_by_sequencer.total()} · sequencers: {names(sorted(filter(None, partitions_by_sequencer)), ' ')}"
    disk_state = "is idle" if partitions_by_sequencer.keys().isdisjoint(busy) else "writes"
    sequencer_remark = (
        f" · the sequencer's disk {disk_state}" if len(partitions_by_sequencer) == 1 else ""
    )
    yield f"busy disks: {len(busy)} ({names(busy, ' ')}) · idle: {names(idle, ' ') or 'none'}{sequencer_remark}"


def _after(lab: Lab, start: ClusterFrame, time_ms: int, records: int) -> ClusterFrame:
    """Wait until `time_ms` have passed since `start`, and `records` more records are acknowledged.

    Return a frame that has a report from every node, so that no disk is missing from the measurement.
    """
    goal = (start.load.acked if start.load else 0) + records

    def is_due(frame: ClusterFrame) -> bool:
        has_all_nodes = len(dlog.reports(frame)) == len(frame.nodes)
        has_written = frame.load is not None and frame.load.acked >= goal
        return has_all_nodes and has_written and frame.unix_ms >= start.unix_ms + time_ms

    return lab.wait_for(is_due)


def _terms(frame: ClusterFrame) -> set[tuple[int, int, int]]:
    """Return the id, term and sequencer of each open partition of the load's log."""
    open_partitions = (
        row for row in dlog.partitions(frame) if row.log == LOG and row.phase != "ended"
    )
    return {(row.id, row.term, row.sequencer) for row in open_partitions}


def _written(frame: ClusterFrame) -> Counter[int]:
    """Return the bytes that each node has written for the distributed log."""
    return Counter({node: report.written_bytes for node, report in dlog.reports(frame).items()})


EXPERIMENTS: Final = (disks,)
