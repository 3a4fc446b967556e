"""Decides what a node gives up when its disk runs short. The compactor asks at each check.

Three things take space without being data that a client has stored:

* **Log that a lagging voter needs.** That voter can fetch a snapshot instead.
* **Log and snapshots with deleted or overwritten values.** A new snapshot replaces both. All groups share the
  segments, so quiet groups need one too.
* **The history.** It has the values of deleted keys, and is part of every snapshot. It is replicated state, so
  only an entry of the leader can shorten it.
"""

from collections.abc import Mapping
from contextlib import closing
from typing import Final, NamedTuple

from node.ports import LogStore, Snapshots
from node.raft.quorum import is_quorum
from node.raft.types import GroupId, Index
from node.runtime.group import GroupRuntime
from wal.common.quantities import SECOND

GAIN_BYTES_MIN: Final = 64 << 10
"""Freeing less than this does not help a full disk."""
HELD_SHARES: Final = 2
"""Log for lagging voters takes at most a quarter of the room, so that they have room to store it too."""
HISTORY_WAIT_NS: Final = 2 * SECOND
"""The history goes last, because watches end with it. A snapshot or a handover may help within this time."""
HISTORY_STEP_BYTES: Final = 8 << 20
"""History that one entry drops: at most 32,768 pages, which takes less than an election timeout."""


class _Size(NamedTuple):
    """The size of a snapshot at an index."""

    at_index: Index
    bytes: int


class Shortage:
    """Frees space on one node when its disk runs short. Main thread."""

    def __init__(
        self, groups: Mapping[GroupId, GroupRuntime], store: LogStore, snapshots: Snapshots
    ) -> None:
        self._groups = groups
        self._store = store
        self._snapshots = snapshots
        self._stored: dict[GroupId, _Size] = {}
        """The estimated size of each group's snapshot, if this process has written it."""
        self._needed: dict[GroupId, _Size] = {}
        """The size of a snapshot at the applied index."""
        self._refusing_since: int | None = None
        """Since when we have led a group that refuses puts for lack of space; None if we do not."""
        self._was_full = False
        """Whether the disk was full at the previous check."""

    def check(self, now: int) -> None:
        """Update the space that is set aside for the next snapshot, and free space if the disk is short of it.

        Log that is held for lagging voters goes first. The history of keys is shortened only after puts have been
        refused for `HISTORY_WAIT_NS`.
        """
        store = self._store
        # Group 0, the only one with a history.
        first = next(iter(self._groups.values()))
        store.working.snapshot_bytes = max(map(self._size, self._groups.values()))
        store.working.nodes = len(first.core.membership.voters)
        # Space has returned. Restore the reserve for snapshots, which may have been used meanwhile.
        if self._was_full and not store.space.disk_full:
            self._snapshots.refill_reserve()
        self._was_full = store.space.disk_full
        self._stop_holding()
        if not self._refuses_puts(first):
            self._refusing_since = None
        elif self._refusing_since is None:
            self._refusing_since = now
        elif now - self._refusing_since >= HISTORY_WAIT_NS:
            self._shorten_history(first, now)

    def wants_snapshot(self, group: GroupRuntime) -> bool:
        """Tell whether the disk is full, and a new snapshot of this group would free more space than it takes."""
        if not self._store.space.disk_full:
            return False
        # A new snapshot replaces the old one and the log since then. The gain must be an eighth, plus a minimum.
        replaced = self._stored_size(group) + group.applier.bytes - group.bytes_at_snapshot
        return self._pins(group) or replaced >= self._size(group) * 9 // 8 + GAIN_BYTES_MIN

    def snapshot_begun(self, group: GroupRuntime) -> None:
        """Note the estimated size of a new snapshot.

        If the next estimate were compared with the size of the file, a new snapshot might always seem to gain space.
        """
        self._stored[group.core.config.group] = _Size(group.applied, self._size(group))

    def _size(self, group: GroupRuntime) -> int:
        """Return the estimated size of a snapshot of the present state, which is cached until the state changes."""
        number = group.core.config.group
        cached = self._needed.get(number)
        if cached is None or cached.at_index != group.applied:
            cached = _Size(group.applied, group.machine.snapshot_bytes)
            self._needed[number] = cached
        return cached.bytes

    def _stored_size(self, group: GroupRuntime) -> int:
        """Return the size of a group's newest snapshot: our estimate if we have one, or else that of its file."""
        number = group.core.config.group
        index = group.snapshot_index
        noted = self._stored.get(number)
        if noted is not None and noted.at_index == index:
            return noted.bytes
        file = self._snapshots.open_file(number, index) if index else None
        if file is None:
            return 0
        with closing(file):
            return file.size()

    def _pins(self, group: GroupRuntime) -> bool:
        """Tell whether a group keeps old segments from reuse, and a snapshot that frees them is worth its space.

        It is worth it if it takes at most as many bytes as all segments before the current one.
        """
        store = self._store
        pinned = store.pinned_segments(group.core.config.group)
        return pinned > 0 and self._size(group) <= store.older_bytes

    def _stop_holding(self) -> None:
        """Stop keeping log for lagging voters, if all such log takes too much of the free space.

        A group stops if its held log is at least as large as its snapshot, or if it keeps old segments from reuse
        on a full disk. Its lagging voters then fetch the snapshot.
        """
        # For each group, the bytes of log that its snapshot covers, but that a lagging voter still needs.
        held = [
            (group, group.core.log.bytes_between(group.core.release_limit, group.snapshot_index))
            for group in self._groups.values()
            if group.core.release_limit < group.snapshot_index
        ]
        if sum(size for _, size in held) <= HELD_SHARES * self._store.space.share_bytes:
            return
        for group, size in held:
            if size >= self._size(group) or (self._store.space.disk_full and self._pins(group)):
                group.core.stop_holding()

    def _refuses_puts(self, group: GroupRuntime) -> bool:
        """Tell whether we lead a group that cannot take puts, because our disk or too many voters' disks are full."""
        core = group.core
        if core.leadership is None:
            return False
        roomy = [peer for peer, state in group.policy.tenure.peers.items() if not state.is_full]
        has_quorum = is_quorum(core.membership, [core.config.node, *roomy])
        # `share_bytes` is 0 when our own disk has no room for clients' writes.
        return not self._store.space.share_bytes or not has_quorum

    def _shorten_history(self, group: GroupRuntime, now: int) -> None:
        """As the leader, propose to drop the oldest part of the key history, if it is at least half of a snapshot.

        This waits until the whole log is applied, so that an earlier proposal has taken effect. Only group 0 has a
        history.
        """
        core = group.core
        size = group.machine.state.history.size
        if core.hands_over or group.applied < core.log.last_index:
            return
        if size > GAIN_BYTES_MIN and 2 * size >= self._size(group):
            # Drop at most one step. Keep a little, because a limit of 0 would mean "no change" (`encode_noop`).
            kept = max(GAIN_BYTES_MIN // 8, size - HISTORY_STEP_BYTES)
            group.shorten_history(kept, now)
            group.say(f"the disk is full: compacting the history from {size:,} to {kept:,} bytes")
