"""Why a group lost its leader. The core keeps this as a value; `cluster.emulator.status.elections` puts it into words."""

from enum import IntEnum
from typing import Final

import msgspec

from node.raft.types import NO_NODE, NodeId


class Reason(IntEnum):
    """Why a node has no leader any more. The numbers are in frames (`TimeoutNow`); never reuse one."""

    START = 1
    """The node has started, and has not heard a leader since."""
    SILENCE = 2
    """The leader sent no heartbeat for an election timeout."""
    CONNECTION = 3
    """The connection to the leader's process broke, usually because that process ended."""
    LATER_TERM = 4
    """Another node had begun an election in a later term."""
    NO_QUORUM = 5
    """The leader stepped down, because no quorum answered it."""
    DISK = 6
    """The leader gave up its leadership, because its disk stalled."""
    REQUEST = 7
    """The leader handed over on request."""
    STOP = 8
    """The leader handed over, because its process was about to stop."""
    PREFERENCE = 9
    """The leader handed over to the preferred node of the group."""
    REMOVAL = 10
    """The leader handed over, because it was removed from the group."""
    DISK_FULL = 11
    """The leader handed over, because its disk was full and a quorum had space."""
    NO_PROGRESS = 12
    """The leader stepped down, because a quorum answered its heartbeats but confirmed no entries."""
    UNFIT = 13
    """The leader handed over, because another node reached what the group's partitions need."""
    CHANGE = 14
    """The leader handed over, because a change of the voters needed nodes that did not work for it."""
    REPLAY = 15
    """The leader handed over, because it was still applying its log and another node was ready."""


class Cause(msgspec.Struct, frozen=True):
    """Why a node lost its leader, as that node saw it. It stays until the node loses the next one.

    `leader` is the lost leader, and `at` the time when the node noticed. `after_ns` says for how long
    the leader had been silent, the quorum had not answered, or the disk had stalled.
    """

    reason: Reason
    leader: NodeId
    at: int
    after_ns: int = 0


_REASONS: Final = {reason.value: reason for reason in Reason}


def reason_of(number: int) -> Reason:
    """Return the reason in a frame. A newer version may send one that we do not know."""
    return _REASONS.get(number, Reason.REQUEST)


def started(now: int) -> Cause:
    """Return the cause of a node that has just started."""
    return Cause(Reason.START, NO_NODE, now)
