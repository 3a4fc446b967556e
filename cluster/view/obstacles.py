"""Finds what keeps a running node from saving the quorum. Pure."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Final

from node.raft.progress import ProgressState

if TYPE_CHECKING:
    from cluster.view.frames import ClusterFrame

STALLED_NS: Final = 1_000_000_000
"""If a write to the log takes longer than this, the disk counts as stalled."""
FAR_BEHIND_ENTRIES: Final = 20_000
"""So many entries are not sent to a node yet. The window of 16 MiB that is under way holds 16,000 of 1 KiB."""


class Obstacle(Enum):
    """What keeps a running node from saving the quorum: it cannot vote or store new entries now."""

    NO_VOTE = "does not vote"
    NEEDS_SNAPSHOT = "waits for a snapshot"
    FAR_BEHIND = "far behind"
    DISK_FULL = "disk full"
    DISK_STALLED = "disk stalled"
    NO_PROGRESS = "replication makes no progress"
    UNHEARD = "not heard by the leader"
    NO_RECORDS = "cut off from a log's sequencer"
    NOT_READY = "not ready"


def obstacle_of(frame: ClusterFrame, node: int, group: int) -> Obstacle | None:
    """See `ClusterFrame.obstacle`. The frame has only the part of this node."""
    part = frame.node(node)
    if not part.fresh or part.snapshot is None:
        return None
    if part.server and part.server.is_failing:
        return Obstacle.NOT_READY
    if node not in frame.voters(group):
        return Obstacle.NO_VOTE
    if part.snapshot.wal.disk_full:
        return Obstacle.DISK_FULL
    if part.snapshot.wal.stalled_ns > STALLED_NS:
        return Obstacle.DISK_STALLED
    state = part.group(group)
    if state is not None and state.applied < state.start:
        return Obstacle.NEEDS_SNAPSHOT  # it is being loaded
    late = _late_peers(frame, group).get(node)  # after the disk, which may be the cause of it
    if late is not None:
        return late
    if not part.stuck:
        return Obstacle.NO_RECORDS if _misses_records(frame, node) else None
    leader = frame.leader(part.stuck[0])
    is_unheard = leader is not None and frame.node(leader).misses(node)
    return Obstacle.UNHEARD if is_unheard else Obstacle.NO_PROGRESS


def _misses_records(frame: ClusterFrame, node: int) -> bool:
    if not any("Parcel" in fault.cut_messages for fault in frame.faults):
        return False
    logs = (x.snapshot.dlog for x in frame.nodes if x.fresh and x.snapshot and x.snapshot.dlog)
    return any(node in frame.cut_stores(row) for log in logs for row in log.partitions)


def _late_peers(frame: ClusterFrame, group: int) -> dict[int, Obstacle]:
    """Return the nodes that lack many entries of the leader's log."""
    leader = frame.leader(group)
    leading = None if leader is None else frame.node(leader).group(group)
    late: dict[int, Obstacle] = {}
    for peer in () if leading is None else leading.peers:
        if peer.state == ProgressState.COMPACTED.value:
            late[peer.node] = Obstacle.NEEDS_SNAPSHOT
        elif leading is not None and leading.last - peer.next >= FAR_BEHIND_ENTRIES:
            late[peer.node] = Obstacle.FAR_BEHIND
    return late
