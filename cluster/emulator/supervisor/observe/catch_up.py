"""Completes what nodes report about their catch-up, and adds one event when a catch-up ends.

A node times its own phases (`node.status.catch_up_meter`), so a slow supervisor does not change them. Only what it
cannot see is added here, as the *lead-in*: the time until its code begins to run, or from the end of a fault to the
leader's first message.
"""

import contextlib
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.names import NUMBERED
from cluster.emulator.status.catch_up import CAUGHT_UP, CatchUp, fetched_text, time_text
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.events import EventLog
from node.status.catch_up import (
    PHASES,
    STARTING,
    WAITING,
    ReturnPhase,
    ReturnSnapshot,
    progress_path,
)
from node.status.metrics import NodeSnapshot
from node.system import cluster_time

NOTICED_NS_MAX: Final = 3_000_000_000
"""A catch-up that begins later than this after the end of a fault has another cause."""
_NO_LEAD_IN: Final = ReturnPhase(WAITING)


@dataclass(slots=True)
class _Tracked:
    """What is known about the catch-up of one process."""

    spawned_ns: int
    is_founder: bool
    """Whether the process started with the cluster. If it also has no log, it has nothing to catch up on."""
    first_incarnation: int = 0
    """A node can also restart within its process, and then has a new incarnation."""
    report: ReturnSnapshot | None = None
    """The node's own newest report."""
    catch_up: CatchUp | None = None
    """That report, with the lead-in."""
    healed_ns: int = 0
    """When the last fault of the node's links ended."""
    lead_in: ReturnPhase = _NO_LEAD_IN
    """The time before the beginning of `report`, which the node could not measure."""


class CatchUpWatch:
    """The newest catch-up of each living process. Main thread."""

    def __init__(self, events: EventLog, founders: set[int], run_dir: Path | None) -> None:
        """`founders` are the nodes that start with the supervisor."""
        self._events = events
        self._founders = founders
        self._run_dir = run_dir
        self._tracked: dict[int, _Tracked] = {}

    def healed(self, nodes: set[int], at_ns: int) -> None:
        """Note that a fault of these nodes' links has ended."""
        for node in nodes & self._tracked.keys():
            self._tracked[node].healed_ns = at_ns

    def forget(self, process: NodeProcess) -> None:
        """Reset the tracking of a node whose process has started or ended. An unfinished catch-up gets no event."""
        node = process.node
        self._tracked.pop(node, None)
        if process.alive:
            self._tracked[node] = _Tracked(process.spawned_ns, is_founder=node in self._founders)
            self._founders.discard(node)  # only its first process starts with the cluster
        elif self._run_dir is not None:
            with contextlib.suppress(OSError):  # only a death during a slow start leaves the file
                progress_path(self._run_dir, node).unlink()

    def take(self, snapshot: NodeSnapshot, clock_ahead_ns: int, thawed_ns: int = 0) -> None:
        """Update a node's catch-up from a status of its current process. Add the event if the catch-up has ended.

        `clock_ahead_ns` is how far the node's clock is ahead of ours. `thawed_ns` is when its last freeze ended.
        """
        tracked = self._tracked.get(snapshot.node)
        report = snapshot.return_report
        if tracked is None or report is None or report == tracked.report:
            return
        tracked.first_incarnation = tracked.first_incarnation or snapshot.incarnation
        follows_spawn = report.number == 1 and snapshot.incarnation == tracked.first_incarnation
        began_ns = report.began_ns - clock_ahead_ns
        if follows_spawn:
            tracked.lead_in = ReturnPhase(STARTING, began_ns - tracked.spawned_ns)
        elif tracked.report is None or tracked.report.began_ns != report.began_ns:
            # This is a new catch-up of a running process, so the end of a link fault or a freeze may have caused it.
            previous_ns = tracked.report.began_ns - clock_ahead_ns if tracked.report else None
            fault_ended_ns = max(tracked.healed_ns, thawed_ns)
            tracked.lead_in = _wait_after_fault(fault_ended_ns, began_ns, previous_ns)
        tracked.report = report
        if follows_spawn and tracked.is_founder and not snapshot.wal.recovered_frames:
            tracked.catch_up = None  # a node of a new cluster has missed nothing
            return
        tracked.catch_up = _catch_up_of(
            snapshot.node, replace(report, began_ns=began_ns), tracked.lead_in
        )
        if tracked.catch_up.is_over:
            self._report_end(snapshot.node, tracked.catch_up)

    def _report_end(self, node: int, catch_up: CatchUp) -> None:
        """Add the event for a finished catch-up, dated at its end."""
        ended_unix_s = catch_up.began_unix_ms / 1000 + catch_up.seconds
        self._events.add(
            CAUGHT_UP,
            f"{NUMBERED(node)} {time_text(catch_up)}",
            cause="system",
            node=node,
            effect=fetched_text(catch_up),
            ago_s=max(0, cluster_time.unix_s() - ended_unix_s),
        )

    def of(self, process: NodeProcess) -> CatchUp | None:
        """Return the current or last catch-up of a node's process."""
        tracked = self._tracked.get(process.node)
        if tracked is None:
            return None
        if tracked.report is None and self._run_dir is not None:
            # A node that is still starting sends no status, and writes its progress to a file instead.
            # If that file is missing or half written, the last reading stays.
            with contextlib.suppress(OSError, msgspec.DecodeError):
                text = progress_path(self._run_dir, process.node).read_bytes()
                pid, report = msgspec.json.decode(text, type=tuple[int, ReturnSnapshot])
                if pid == process.pid:
                    lead_in = ReturnPhase(STARTING, report.began_ns - tracked.spawned_ns)
                    tracked.catch_up = _catch_up_of(process.node, report, lead_in)
        return tracked.catch_up


def _wait_after_fault(
    fault_ended_ns: int, began_ns: int, previous_began_ns: int | None
) -> ReturnPhase:
    """Return the time from the end of a fault to the beginning of a catch-up, if that fault has caused it.

    A fault causes only the first catch-up after its end, and only one that begins soon.
    """
    is_first = previous_began_ns is None or previous_began_ns < fault_ended_ns
    waited_ns = began_ns - fault_ended_ns
    if is_first and waited_ns < NOTICED_NS_MAX:
        return ReturnPhase(WAITING, waited_ns)
    return _NO_LEAD_IN


def _catch_up_of(node: int, report: ReturnSnapshot, lead_in: ReturnPhase) -> CatchUp:
    """Combine a node's report with the time before it. That time is added to the phase of the same name."""
    phases = report.phases
    began_ns = report.began_ns
    if lead_in.ns > 0:
        by_name = {phase.name: phase for phase in phases}
        reported_ns = by_name[lead_in.name].ns if lead_in.name in by_name else 0
        by_name[lead_in.name] = replace(lead_in, ns=lead_in.ns + reported_ns)
        phases = tuple(by_name[name] for name in PHASES if name in by_name)
        began_ns -= lead_in.ns
    # Convert from the monotonic clock to Unix time.
    began_unix_ms = (cluster_time.unix_ns() - time.monotonic_ns() + began_ns) // 1_000_000
    return CatchUp(node, began_unix_ms, phases, report.phase, report.share, report.snapshots)
