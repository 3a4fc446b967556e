"""Decides when a leader holds new writes back, because its own outgoing network is full. Pure; in ns.

Theory of operation
-------------------
**Small writes gather.** While the quorum's Appends wait to leave, a new batch would only wait behind them. So the writes
stay in the backlog and share their headers, until they are an eighth of that queue.

**A lagging follower gets time.** Connections have equal shares of a full NIC, so such a follower receives old entries
exactly as fast as new ones are written, and never catches up. Therefore new entries may keep the links busy for only two
thirds of the time. A lighter load never pauses. A pause lasts only while old entries or a snapshot wait *here*, so the
NIC stays full, and a follower that is slow by itself costs the others nothing. Meanwhile the leader proposes one batch
at a time, so that the pauses stay short and the clients take turns.

Held writes are in no log yet, as if they had arrived later, so safety does not depend on any of this.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final

from node.limits import KIB
from node.ports import Unsent
from node.raft.core import Core
from node.raft.messages import Append
from node.raft.quorum import quorum_size
from node.raft.types import FOREVER, NEVER, NO_INDEX, GroupId, Index, NodeId
from node.runtime.group import GroupRuntime
from node.wire.messages import SnapshotPart
from wal.common.quantities import MS, SECOND

_GATHERED_BYTES_MAX: Final = 16 * KIB
"""The headers of an Append are about 1 % of this."""
_BATCHES_QUEUED: Final = 8
_LAG_BYTES_MIN: Final = 32 * KIB
"""More than the headers of a full window."""
_STORED_NS_MAX: Final = SECOND
"""A follower that needs longer to acknowledge what has left this node would gain nothing from a pause."""
_BUSY_PER_PAUSE: Final = 2
_PAUSE_NS_MIN: Final = 50 * MS
_PAUSE_NS_MAX: Final = SECOND
_HOLD_NS_MAX: Final = 4 * SECOND
"""A pause, with the time in which the queue drains before it. Less than the default timeout of a call."""
_CREDIT_NS_MAX: Final = 250 * MS
"""A pause may end only with the next heartbeat. The following one is that much shorter."""


class Backpressure:
    """Sets `GroupRuntime.gathers_bytes` of the groups that hold keys."""

    def __init__(
        self, groups: Mapping[GroupId, GroupRuntime], unsent: Callable[[], Unsent]
    ) -> None:
        self.is_watched = False
        """Set this when frames may be waiting. While it stays set, call `check` in each turn."""
        self.has_lagging = False
        """While this is set, also call `check` after a turn has sent its messages."""
        self.round_trip_ns: Callable[[NodeId], int] = lambda _: 0
        """Returns the emulated round trip to a peer."""
        self._groups, self._unsent = groups, unsent
        self._holding: list[GroupRuntime] = []
        self._departed: dict[tuple[GroupId, NodeId], tuple[Index, int]] = {}
        """For a lagging follower, an index that has left this node, and since when."""
        self._is_busy = self._is_pausing = False
        self._checked_at = self._owed_ns = self._held_since = 0
        self._lagged_at = NEVER

    def check(self, now: int) -> None:
        """Decide anew which writes wait."""
        unsent = self._unsent()
        numbers = sorted({GroupId(flow[1]) for _, flow in unsent.sizes} & self._groups.keys())
        led = [x for number in numbers if (x := self._groups[number]).core.leadership]
        behind = [(x.core, peer) for x in led for peer in _lagging(x.core, unsent)]
        lagging = {peer for _, peer in behind}
        slow = {peer for core, peer in behind if self._is_slow(core, peer, unsent, now)}
        queues = [_quorum_queue(group.core, unsent, lagging) for group in led]
        self._count_time(now)
        self.has_lagging, self._is_busy = bool(lagging - slow), any(queues)
        if not self._is_pausing:
            self._held_since = now
        if not self.has_lagging or now - self._held_since > _HOLD_NS_MAX:
            self._owed_ns = 0
        self._is_pausing = self._owed_ns > (0 if self._is_pausing else _PAUSE_NS_MIN)
        if self.has_lagging:
            self._lagged_at = now
        is_rationed = 0 <= now - self._lagged_at < _STORED_NS_MAX  # it may only await an answer
        self.is_watched = is_rationed or bool(unsent.sizes)
        for group in self._holding:
            group.gathers_bytes, group.is_rationed = 0, False
        self._holding = list(self._groups.values()) if is_rationed else led
        sizes = dict(zip(led, queues, strict=True))
        for group in self._holding:
            size, group.is_rationed = sizes.get(group, 0), is_rationed
            if self._is_pausing or (is_rationed and size):
                group.gathers_bytes = FOREVER
            else:
                group.gathers_bytes = min(size // _BATCHES_QUEUED, _GATHERED_BYTES_MAX)

    def _is_slow(self, core: Core, peer: NodeId, unsent: Unsent, now: int) -> bool:
        """Tell whether a follower's own link, NIC or disk limits it."""
        assert core.leadership is not None
        group, progress = core.config.group, core.leadership.progress[peer]
        index, since = self._departed.get((group, peer), (NO_INDEX, now))
        if not progress.match < index < progress.next:
            waiting, index, since = unsent.sizes[peer, (Append, group)], NO_INDEX, now
            for last, size in reversed(progress.inflight):
                if waiting <= 0:
                    index = last
                    break
                waiting -= size
            self._departed[group, peer] = index, since
        return peer in unsent.slow_peers or now - since > _STORED_NS_MAX + self.round_trip_ns(peer)

    def _count_time(self, now: int) -> None:
        passed_ns, self._checked_at = max(0, now - self._checked_at), now
        if self.has_lagging:
            owed_ns = self._owed_ns + (
                passed_ns // _BUSY_PER_PAUSE if self._is_busy else -passed_ns
            )
            self._owed_ns = min(max(owed_ns, -_CREDIT_NS_MAX), _PAUSE_NS_MAX)


def _lagging(core: Core, unsent: Unsent) -> list[NodeId]:
    """Return the followers for which a snapshot or committed entries wait. Writes never pause for a permanent learner."""
    assert core.leadership is not None
    group, usual = core.config.group, core.uncommitted_bytes + _LAG_BYTES_MIN
    found = []
    for peer, progress in core.leadership.progress.items():
        if peer in core.membership.permanent_learners:
            continue
        size = unsent.sizes[peer, (Append, group)]
        lacks_entries = size and size + core.log.bytes_after(progress.next - 1) > usual
        if lacks_entries or unsent.sizes[peer, (SnapshotPart, group)]:
            found.append(peer)
    return found


def _quorum_queue(core: Core, unsent: Unsent, lagging: Collection[int]) -> int:
    """Return the bytes behind which a new batch would wait on its way to a quorum."""
    assert core.leadership is not None
    voters = core.membership.voters
    sizes = sorted(
        unsent.sizes[peer, (Append, core.config.group)]
        for peer, its in core.leadership.progress.items()
        if peer in voters and peer not in lagging and its.answers
    )
    needed = quorum_size(len(voters)) - 1
    return sizes[needed - 1] if 0 < needed <= len(sizes) else 0
