"""What can keep a running node from saving the quorum, and its thresholds. `ClusterFrame.obstacle` finds it."""

from enum import Enum
from typing import Final

STALLED_NS: Final = 1_000_000_000
"""If a write to the log takes longer than this, the disk counts as stalled."""
FAR_BEHIND_ENTRIES: Final = 20_000
"""Only for a leader that reports no lags, as in older recordings: so many entries are not sent to a node yet."""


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
