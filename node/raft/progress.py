"""The leader's knowledge of one follower: match index, next index, and the Appends in flight.

The states are those of etcd-io/raft `tracker`. In PROBE the leader sends one Append and waits for
the answer, or for the next heartbeat reply. In REPLICATE it sends ahead, within a window of bytes
and messages. Messages can get lost. The leader notices that at a heartbeat reply if the window
makes no progress (`stalled`), and checks at most once per interval (`may_repeat`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import Enum

from node.raft.log_view import LogView
from node.raft.readiness import Readiness
from node.raft.types import NEVER, NO_INDEX, Index

PROBE_BYTES = 64 << 10
"""A repeated probe has at most this size, or else one batch and a longer pause. So a follower that can store
nothing costs about 1.3 MB/s at the usual 20 heartbeats a second."""
_PROBE_WAITS_MAX = 16
STUCK_CHECKS = 4
"""A disk that has stored nothing for so many election timeouts counts as stalled."""


class ProgressState(Enum):
    """How the leader sends to a follower. COMPACTED: the log no longer has what the follower needs."""

    PROBE = "probe"
    REPLICATE = "replicate"
    COMPACTED = "compacted"


# In Python 3.11, looking up a member of an enum costs as much as a call.
_PROBE, _REPLICATE = ProgressState.PROBE, ProgressState.REPLICATE
_COMPACTED = ProgressState.COMPACTED


class Progress:
    """What the leader knows of one follower. Invariant: match < next ≤ last + 1."""

    __slots__ = (
        "_expected",
        "_match_before",
        "_received_before",
        "_repeated_at",
        "_slow_until",
        "_stall_mark",
        "active",
        "answered",
        "commit",
        "declines_until",
        "failed_transfers",
        "full",
        "inflight",
        "inflight_bytes",
        "match",
        "next",
        "offered",
        "paused",
        "probe_waits",
        "probes",
        "readiness",
        "received",
        "restarted",
        "round",
        "state",
        "stuck_checks",
        "was_alive",
    )

    def __init__(self, next_index: Index) -> None:
        """Start in PROBE at `next_index`."""
        self.match = NO_INDEX
        self.next = next_index
        self.state = _PROBE
        self.paused = False
        self.probes = 0
        """How often the present probe was sent."""
        self.probe_waits = 0
        """So many heartbeats pass before it is sent again."""
        self.stuck_checks = 0
        """The quorum checks in a row at which it lacked entries, and had stored none."""
        self.failed_transfers = 0
        self.declines_until = NEVER
        self.readiness = Readiness()
        self.active = False
        """Whether any message arrived since the last quorum check."""
        self.answered = False
        """Whether an answer to an Append arrived since then."""
        self.received = NO_INDEX
        """The follower has received all entries up to this index, perhaps not yet durably."""
        self.was_alive = False
        """The result of the latest `is_alive`."""
        self.offered = NO_INDEX
        """The follower may be fetching a snapshot that ends here, and needs the log after it."""
        self.full = False
        """Whether its disk was full at its last answer to a heartbeat."""
        self.commit = NO_INDEX
        """The commit index in its last answer to a heartbeat."""
        self.restarted = False
        """Whether its last answer to a heartbeat knew less than `match`, as after a restart."""
        self.round = 0
        self.inflight: deque[tuple[Index, int]] = deque()
        self.inflight_bytes = 0
        self._stall_mark: Index | None = None
        self._repeated_at = NEVER
        self._expected = NO_INDEX
        self._received_before = self._match_before = self._slow_until = NO_INDEX

    @property
    def answers(self) -> bool:
        """Whether it was heard within one or two election timeouts."""
        return self.active or self.was_alive

    @property
    def works(self) -> bool:
        """Whether it answers, and stores what it lacks."""
        return self.answers and self.stuck_checks < STUCK_CHECKS

    @property
    def is_slow(self) -> bool:
        """Whether its disk has needed more than an election timeout for the newest entries that it has."""
        return self._slow_until != NO_INDEX and self.match <= self._slow_until

    def check_storing(self, wanted: Index) -> None:
        """Update `stuck_checks`. `wanted` is where the leader's log ended at the last check."""
        is_stuck = self._match_before == self.match < wanted
        self.stuck_checks = self.stuck_checks + 1 if is_stuck else 0
        if is_stuck and self.active and self._received_before > self.match:
            self._slow_until = self.received
        self._match_before = self.match

    def is_alive(self) -> bool:
        """Tell whether the follower was heard, and received entries, since the last call.

        The leader calls this once per quorum check. Votes and heartbeats use a separate connection,
        so they do not prove that Appends arrive. It is enough if some new entries arrived, or all
        that were sent. They need not be durable, because a slow disk is no reason to change the
        leader.
        """
        moved = self.answered or self.received > self._received_before
        alive = self.active and (moved or self.received >= self._expected)
        self.active = self.answered = False
        self._received_before = self.received
        self._expected = self._outstanding()
        self.was_alive = alive
        return alive

    def has_received(self, index: Index) -> None:
        """Take the index from a heartbeat reply.

        Replies may arrive out of order, so it normally only grows. But a follower that must be probed may
        have restarted, and then it has lost what it had not stored.
        """
        self.received = max(self.match if self.state is _PROBE else self.received, index)

    def _outstanding(self) -> Index:
        """Return the index up to which entries should have arrived by now."""
        if self.state is _REPLICATE:
            return Index(self.next - 1)
        if self.state is _PROBE and self.paused:
            return self.next
        return NO_INDEX

    def crossing(self, now: int) -> None:
        """Record that pieces of an Append arrive. That counts as an answer, and nothing is repeated now."""
        self.answered = True
        self._repeated_at = now

    def may_send(self, messages_max: int, bytes_max: int) -> bool:
        """Tell whether another Append may be sent now."""
        if self.state is _PROBE:
            return not self.paused
        if self.state is _COMPACTED:
            return False
        return len(self.inflight) < messages_max and self.inflight_bytes < bytes_max

    def sent(self, last_index: Index, size: int) -> None:
        """Record an Append of `size` bytes that ends at `last_index`."""
        assert last_index >= self.next, "an Append begins at the next index"
        if self.state is _PROBE:
            self.paused = True
            self.probe_waits = min(size // PROBE_BYTES, _PROBE_WAITS_MAX) if self.probes else 0
            self.probes += 1
            return
        self.next = Index(last_index + 1)
        self.inflight.append((last_index, size))
        self.inflight_bytes += size

    def acknowledged(self, index: Index) -> bool:
        """Record that the follower has stored `index`. Return whether match grew.

        Replies may arrive out of order. One to an earlier Append does not end a probe: the whole window would be
        sent again for each of them, and cause further such replies.
        """
        grew, is_probing = index > self.match, self.paused and index < self.next
        self.received = max(self.received, index)
        if grew:
            self.match = index
            self.stuck_checks = 0
            self._stall_mark = None
        if self.next <= self.match:
            self.next = Index(self.match + 1)
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        if index >= self.offered:
            self.offered = NO_INDEX
        if self.state is not _REPLICATE and not is_probing:
            self.state = _REPLICATE
            self.offered = NO_INDEX
            self.next = Index(self.match + 1)
            self._clear_window()
        return grew

    def arrived(self, index: Index, size: int) -> None:
        """Go on after a probe of `size` bytes, or a snapshot, which the follower has but may not have stored."""
        self.state = _REPLICATE
        self._clear_window()
        self.next = index
        self.sent(index, size)

    def refused(self, prev_index: Index, resume_at: Index) -> bool:
        """Handle a refusal of `prev_index`: probe from `resume_at`. False: the refusal was old."""
        if self.restarted and prev_index == self.match == self.next - 1:
            # It has lost entries that it had stored, and an operator has accepted the loss. If the refusal
            # is only late, a lower `match` costs a probe and nothing else.
            self.match = self.received = NO_INDEX
        if not self.match < prev_index < self.next:
            return False
        if self.state is _PROBE and prev_index != self.next - 1:
            return False
        self.state = _PROBE
        self.next = Index(max(self.match + 1, min(resume_at, prev_index)))
        self._clear_window()
        self.paused = False
        return True

    def may_repeat(self, now: int, interval: int) -> bool:
        """Tell, at a heartbeat reply, whether to check for lost messages: once per `interval` (ns)."""
        if now - self._repeated_at < interval:
            return False
        self._repeated_at = now
        return True

    def stalled(self) -> bool:
        """Return whether the window made no progress since the last call. Call it only if `may_repeat`."""
        outstanding = self.next - 1 > self.match
        stuck = outstanding and self._stall_mark == self.match
        self._stall_mark = self.match if outstanding else None
        return stuck

    def compacted(self) -> None:
        """Record that the follower needs entries that are no longer in the log."""
        self.state = _COMPACTED
        self._clear_window()

    def _clear_window(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = self.probes = self.probe_waits = 0
        self.paused = False
        self._stall_mark = None


def releasable(log: LogView, matches: Sequence[Index], hold_bytes_max: int) -> Index:
    """Return the index up to which no voter needs the log, because all have stored it.

    The first item in `matches` is the leader's own, which is committed. For a slow voter, at most
    `hold_bytes_max` are kept.
    """
    own, limit = matches[0], min(matches)
    if log.bytes <= hold_bytes_max:
        return limit
    return max(limit, log.end_with_bytes_behind(own, hold_bytes_max))
