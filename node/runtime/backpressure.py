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

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from node.limits import KIB
from node.ports import Unsent
from node.raft.core import Core
from node.raft.messages import Append
from node.raft.progress import Progress
from node.raft.quorum import quorum_size
from node.raft.types import FOREVER, LONG_AGO, NO_INDEX, GroupId, Index, NodeId
from node.runtime.group import GroupRuntime
from node.runtime.round_trips import RoundTrips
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


class _Departed(NamedTuple):
    """An entry that has left this node for a lagging follower, and when we first saw that."""

    last_index: Index
    since: int


class _Pauses:
    """Decides when new writes pause, so that lagging followers get the network and can catch up."""

    def __init__(self) -> None:
        self.is_pausing = False
        self._owed_ns = 0
        """How long new writes must still pause: their *debt*. Negative after a pause that took too long."""
        self._began_at = 0
        """When the present pause began."""
        self._checked_at = 0
        self._had_lagging = False
        self._was_busy = False
        """The arguments of the previous `check`. They count for the whole time until the next one."""

    def check(self, now: int, *, has_lagging: bool, is_busy: bool) -> None:
        """Update the pause time that new writes owe to lagging followers, and begin or end a pause.

        `is_busy` says that new entries are waiting for the network. While a follower lags, busy time adds half its
        length to the debt, and all other time pays the debt off. The debt is cancelled when no follower lags, or
        when a pause has lasted `_HOLD_NS_MAX`.
        """
        passed_ns = max(0, now - self._checked_at)
        if self._had_lagging:
            change_ns = passed_ns // _BUSY_PER_PAUSE if self._was_busy else -passed_ns
            self._owed_ns = min(max(self._owed_ns + change_ns, -_CREDIT_NS_MAX), _PAUSE_NS_MAX)
        self._checked_at = now
        self._had_lagging = has_lagging
        self._was_busy = is_busy
        # Between pauses, `_began_at` follows the clock. So it stays at the moment at which a pause begins.
        if not self.is_pausing:
            self._began_at = now
        if not has_lagging or now - self._began_at > _HOLD_NS_MAX:
            self._owed_ns = 0
        # A pause begins only when it is worth its length, and then lasts until nothing is owed.
        self.is_pausing = self._owed_ns > (0 if self.is_pausing else _PAUSE_NS_MIN)


class Backpressure:
    """Tells the groups that hold keys when to hold their writes (`Writes.hold`)."""

    def __init__(
        self, groups: Sequence[GroupRuntime], unsent: Callable[[], Unsent], round_trips: RoundTrips
    ) -> None:
        """`groups` is indexed by their numbers."""
        self.is_watched = False
        """While this is set, call `check` in each turn."""
        self.has_lagging = False
        """While this is set, also call `check` after a turn has sent its messages."""
        self._groups = groups
        self._unsent = unsent
        self._round_trips = round_trips
        self._holding: Sequence[GroupRuntime] = ()
        """The groups for which the last `check` has set a hold."""
        self._departed: dict[tuple[GroupId, NodeId], _Departed] = {}
        """By group and lagging follower: the Append whose acknowledgement we are timing (`_is_slow`)."""
        self._pauses = _Pauses()
        self._lagged_at = LONG_AGO
        """When a follower last lagged because of our network."""

    def watch(self) -> None:
        """Note that frames may be waiting for the network."""
        self.is_watched = True

    def check(self, now: int) -> None:
        """Examine the messages that wait for the network, and tell each group whether to hold its writes.

        A pause can help a lagging follower only if our network limits it, so followers that are slow by themselves
        are ignored.
        """
        unsent = self._unsent()
        led = self._led_with_unsent(unsent)
        lagging = set()
        slow = set()
        for group in led:
            for peer in _lagging(group.core, unsent):
                lagging.add(peer)
                if self._is_slow(group.core, peer, unsent, now):
                    slow.add(peer)
        # For each group, the bytes that a new batch would wait behind on its way to a quorum.
        queues = {group: _quorum_queue(group.core, unsent, lagging) for group in led}
        self.has_lagging = bool(lagging - slow)
        self._pauses.check(now, has_lagging=self.has_lagging, is_busy=any(queues.values()))
        if self.has_lagging:
            self._lagged_at = now
        # A rationed group proposes one batch per turn. While a lagging follower stores what it has received,
        # nothing waits here and it does not seem to lag. So rationing continues for a while after the lag.
        is_rationed = 0 <= now - self._lagged_at < _STORED_NS_MAX
        self.is_watched = is_rationed or bool(unsent.sizes)
        self._hold(queues, is_rationed=is_rationed)

    def _led_with_unsent(self, unsent: Unsent) -> list[GroupRuntime]:
        """Return the groups that we lead, and whose messages wait for the network."""
        numbers = sorted({number for _peer, (_kind, number) in unsent.sizes})
        groups = [self._groups[number] for number in numbers if number < len(self._groups)]
        return [group for group in groups if group.core.leadership]

    def _hold(self, queues: Mapping[GroupRuntime, int], *, is_rationed: bool) -> None:
        """Set for each group the backlog size below which it proposes nothing.

        `queues` has the bytes that wait to be sent to each group's quorum. With `is_rationed`, all groups propose
        at most one batch per turn, and only when nothing waits for their quorum.
        """
        # Cancel the holds of the previous check.
        for group in self._holding:
            group.writes.hold(0)
        self._holding = self._groups if is_rationed else list(queues)
        for group in self._holding:
            queued_bytes = queues.get(group, 0)
            if self._pauses.is_pausing or (is_rationed and queued_bytes):
                # No backlog reaches this size, so all writes wait.
                below_bytes = FOREVER
            else:
                # Small writes gather until they are an eighth of the queue, behind which they would wait anyway.
                below_bytes = min(queued_bytes // _BATCHES_QUEUED, _GATHERED_BYTES_MAX)
            group.writes.hold(below_bytes, is_rationed=is_rationed)

    def _is_slow(self, core: Core, peer: NodeId, unsent: Unsent, now: int) -> bool:
        """Tell whether a follower is limited by its own link, NIC or disk, and not by our network.

        That is so if its link is slower than the others, or if it takes too long to acknowledge an Append that has
        left this node. To measure that time, this method tracks one such Append per follower.
        """
        assert core.leadership is not None
        group = core.config.group
        progress = core.leadership.progress[peer]
        departed = self._departed.get((group, peer))
        # Track a new Append if the tracked one was acknowledged, or must be sent again.
        if departed is None or not progress.match < departed.last_index < progress.next:
            last_index = _last_departed(progress, unsent.sizes[peer, (Append, group)])
            departed = _Departed(last_index, now)
            self._departed[group, peer] = departed
        allowed_ns = _STORED_NS_MAX + self._round_trips.emulated_ns(peer)
        return peer in unsent.slow_peers or now - departed.since > allowed_ns


def _last_departed(progress: Progress, unsent_bytes: int) -> Index:
    """Return the last index of the newest unacknowledged Append that has left this node; 0 if there is none.

    Appends leave in order, so the newest ones, with a total of `unsent_bytes`, are still waiting here.
    """
    for last_index, size in reversed(progress.inflight):
        if unsent_bytes <= 0:
            return last_index
        unsent_bytes -= size
    return NO_INDEX


def _lagging(core: Core, unsent: Unsent) -> list[NodeId]:
    """Return the followers that are catching up: a snapshot or old entries for them wait in our send queue.

    Permanent learners are left out, because writes never pause for them.
    """
    assert core.leadership is not None
    group = core.config.group
    # A follower that keeps up lacks only the uncommitted entries, plus a margin for headers.
    usual_bytes = core.uncommitted_bytes + _LAG_BYTES_MIN
    lagging = []
    for peer, progress in core.leadership.progress.items():
        if peer in core.membership.permanent_learners:
            continue
        queued_bytes = unsent.sizes[peer, (Append, group)]
        missing_bytes = queued_bytes + core.log.bytes_after(progress.next - 1)
        lacks_entries = queued_bytes > 0 and missing_bytes > usual_bytes
        if lacks_entries or unsent.sizes[peer, (SnapshotPart, group)]:
            lagging.append(peer)
    return lagging


def _quorum_queue(core: Core, unsent: Unsent, lagging: Collection[int]) -> int:
    """Return how many queued bytes a new batch would wait behind before it reaches a quorum.

    That is the send queue of the last follower that the quorum needs, counting from the shortest queue. Only voters
    that answer and do not lag count. If there are too few of them, return 0.
    """
    assert core.leadership is not None
    voters = core.membership.voters
    queues = sorted(
        unsent.sizes[peer, (Append, core.config.group)]
        for peer, progress in core.leadership.progress.items()
        if peer in voters and peer not in lagging and progress.answers
    )
    # The leader itself is one member of the quorum.
    followers_needed = quorum_size(len(voters)) - 1
    return queues[followers_needed - 1] if 0 < followers_needed <= len(queues) else 0
