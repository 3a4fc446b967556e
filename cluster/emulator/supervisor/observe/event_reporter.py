"""Turns changes in the nodes' statuses into events that people read: elections, recoveries, disk faults, health.

An *obstacle* is what keeps a running node from voting or storing entries, such as a full disk. A *hit* (or *bite*) is
a disk operation that a fault has affected. A node is *fresh* in a frame if it runs and its status is recent.
"""

import time
from typing import Final

from cluster.common.text.plurals import counted
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.readiness import obstacle_text
from cluster.emulator.status.symbols import INFERRED, in_term
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.leaderless_time import Takeover
from node.status.metrics import NodeSnapshot, WalSnapshot

RESTART_GRACE_MS: Final = 2_000
"""Every restarted node is behind at first, and its catch-up has an event of its own."""


class EventReporter:
    """Adds one event for each change. Main thread."""

    def __init__(self, spec: ClusterSpec, events: EventLog) -> None:
        self._spec = spec
        self._events = events
        self._hits_before_fault: dict[int, int] = {}
        """For each node with a disk fault: how many of its operations earlier faults had hit."""
        self._obstacles: dict[int, Obstacle] = {}
        """For each unhealthy node: what keeps it from storing entries."""
        self._obstacles_as_of_s = 0.0
        """The instant of the newest frame that `report_obstacles` has used."""

    def forget_process(self, node: int) -> None:
        """Forget the disk faults of a node's process. The next process counts its hits from 0."""
        self._hits_before_fault.pop(node, None)

    def forget_node(self, node: int) -> None:
        """Forget a node that has left the cluster."""
        self._obstacles.pop(node, None)

    def report_freeze(self, process: NodeProcess, effect: str) -> None:
        """Report that a process has frozen."""
        text = f"{self._spec.names(process.node)} frozen"
        self._events.add("frozen", text, cause=process.cause, node=process.node, effect=effect)

    def report_thaw(self, process: NodeProcess) -> None:
        """Report that a frozen process runs again."""
        text = f"{self._spec.names(process.node)} runs again"
        self._events.add("thawed", text, cause=process.cause, node=process.node)

    def report_recovery(self, status: NodeSnapshot) -> None:
        """Report the recovery of a new incarnation, if it has read a log."""
        wal = status.wal
        if not wal.recovered_frames:
            return
        records = counted(wal.recovered_frames, "WAL record")
        effect = f"{records} read in {wal.recovery_ns / 1e6:.0f} ms"
        if wal.torn_tail_bytes:
            effect += f" · removed a half-written end of {counted(wal.torn_tail_bytes, 'byte')}"
        text = f"{self._spec.names(status.node)} recovered its log"
        self._events.add("recovered", text, cause="system", node=status.node, effect=effect)

    def report_disk_faults(self, node: int, before: WalSnapshot, after: WalSnapshot) -> None:
        """Compare two WAL statuses of a node. Report a disk fault's first hit, and the total once all faults end."""
        # A short fault may begin and end between two statuses. Then only its hits reveal it.
        if after.faults or after.fault_bites > before.fault_bites:
            self._hits_before_fault.setdefault(node, before.fault_bites)
        earlier_hits = self._hits_before_fault.get(node)
        if earlier_hits is None:  # the node has no disk fault
            return
        name = self._spec.names(node)
        hits = after.fault_bites - earlier_hits
        had_hits = before.fault_bites > earlier_hits
        if hits > 0 and not had_hits:
            text = f"{name}'s disk fault takes effect"
            self._events.add("fault bites", text, cause="system", node=node)
        if not after.faults:
            del self._hits_before_fault[node]
            effect = f"it affected {counted(hits, 'operation')}" if hits else "it never took effect"
            text = f"{name}'s disk is healthy again"
            self._events.add("healed", text, cause="system", node=node, effect=effect)

    def report_election(self, takeover: Takeover, *, is_inferred: bool) -> None:
        """Report a new leader, dated at its election. `is_inferred`: its role is a guess from its messages."""
        where = f" of group {takeover.group}" if self._spec.groups > 1 else ""
        for part in self._spec.parts:
            if part.name and takeover.node in part.nodes:
                where += f" of {part.name}"
        name = self._spec.names(takeover.node)
        source = INFERRED if is_inferred else "observed"
        self._events.add(
            "leader",
            f"{name} elected leader{where}{in_term(takeover.term)} ({source})",
            cause="system",
            node=takeover.node,
            effect=takeover.effect,
            group=takeover.group,
            ago_s=time.monotonic() - takeover.took_s,
        )

    def report_obstacles(self, frame: ClusterFrame, as_of_s: float) -> None:
        """Report each node that has become unable to store entries, or able again.

        A frame may show an earlier instant than the frame before it. Such a frame is skipped, because
        it would report a change backwards.
        """
        if as_of_s < self._obstacles_as_of_s:
            return
        self._obstacles_as_of_s = as_of_s
        for node_frame in frame.nodes:
            before = self._obstacles.pop(node_frame.node, None)
            obstacle = _current_obstacle(frame, node_frame, before)
            if obstacle is not None:
                self._obstacles[node_frame.node] = obstacle
            if obstacle is not before and node_frame.fresh:
                self._report_obstacle(frame, node_frame, before, obstacle)

    def _report_obstacle(
        self,
        frame: ClusterFrame,
        node_frame: NodeFrame,
        before: Obstacle | None,
        after: Obstacle | None,
    ) -> None:
        """Add the event for a node whose obstacle has changed. None means that the node is healthy."""
        node = node_frame.node
        if Obstacle.NO_VOTE in (before, after):
            kind = "voter"
            if node in frame.learners():
                change = "is a learner"
            else:
                change = "votes now" if after is None else "is not a voter yet"
        elif after is not None:
            kind = "hindered"
            change = f"is not healthy: {obstacle_text(frame, node)}"
        else:
            kind = "healed"
            change = "is healthy again"
            if node_frame.returning and before in (Obstacle.NEEDS_SNAPSHOT, Obstacle.FAR_BEHIND):
                change += ", and still catching up"
        self._events.add(kind, f"{self._spec.names(node)} {change}", cause="system", node=node)


def _current_obstacle(
    frame: ClusterFrame, node_frame: NodeFrame, before: Obstacle | None
) -> Obstacle | None:
    """Return a node's obstacle in a frame, or None. Keep the previous one, `before`, if a change would mislead."""
    obstacle = frame.obstacle(node_frame.node)
    has_just_started = frame.unix_ms < node_frame.process.since_unix_ms + RESTART_GRACE_MS
    if obstacle is Obstacle.FAR_BEHIND and has_just_started:
        return before  # every restarted node is behind at first
    was_stuck = node_frame.fresh and before in (Obstacle.NO_PROGRESS, Obstacle.UNHEARD)
    if was_stuck and obstacle is None and node_frame.node not in frame.healthy():
        return before  # the node has not recovered; it has only lost the leader that reported it as stuck
    return obstacle
