"""Bounds the cost of a catch-up: a leader must not keep sending what a follower does not need."""

from collections import Counter
from typing import Final

from node.raft.messages import Append, SnapshotOffer
from node.raft.state import State
from node.storage.pieces import FIRST_BYTES
from node.wire.messages import SnapshotPart

REPEATS_MAX: Final = 8
"""A leader may repeat a message with each heartbeat until the answer arrives. That takes less than an election
timeout, which has six heartbeats."""
COPIES_MAX: Final = 2
"""A full disk may take a small snapshot into its reserve, and the leader may replace that snapshot once."""


class TrafficError(AssertionError):
    """A leader repeats entries that have arrived, or offers a snapshot where its log would do."""


class TrafficWatch:
    """Counts the needless messages on links that work in both directions."""

    def __init__(self, *, reorders: bool) -> None:
        """On a link that `reorders`, each Append of a window may also cause a refusal, and so a repetition."""
        self._reorders = reorders
        self._needless: Counter[tuple[int, int, int, str]] = Counter()

    def sending(self, message: Append | SnapshotOffer, leader: State, follower: State) -> None:
        """Look at a message as it leaves. Raises `TrafficError`."""
        if follower.term != message.term:
            return
        limit = REPEATS_MAX
        if isinstance(message, Append):
            if not message.batches or follower.verified <= message.prev_index:
                return
            what = f"entry {message.prev_index + 1}, which had arrived"
            limit += leader.config.window_messages_max if self._reorders else 0
        elif 0 < leader.log.start.index <= follower.verified < message.index:
            what = f"an offer of a snapshot, although the log follows on {follower.verified}"
        else:
            return
        key = message.group, message.term, message.to, what
        self._needless[key] += 1
        if self._needless[key] > limit:
            raise TrafficError(
                f"group {message.group}: more than {limit} times,"
                f" node {message.sender} sent node {message.to} {what}"
            )


class FullDiskWatch:
    """Counts the bytes of snapshots that are sent to a node whose disk stays full."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._sent: Counter[int] = Counter()
        self._sizes: Counter[int] = Counter()

    def sending(self, part: SnapshotPart) -> None:
        """Look at a piece as it leaves. Raises `TrafficError`."""
        if part.to != self._node:
            return
        self._sent[part.group] += len(part.content)
        self._sizes[part.group] = max(self._sizes[part.group], part.size)
        limit = COPIES_MAX * self._sizes[part.group] + REPEATS_MAX * FIRST_BYTES
        if self._sent[part.group] > limit:
            raise TrafficError(
                f"group {part.group}: node {part.to}, whose disk is full,"
                f" was sent more than {limit:,} bytes of snapshots"
            )
