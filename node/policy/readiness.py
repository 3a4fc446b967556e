"""How long a node needs before it can do its job, and what follows from that. Pure; times are in ns.

Theory of operation
-------------------
A committed entry passes three stages on each node: it is received, made durable, and applied. The *lag* is the time
that the node needs for the committed bytes that it still lacks, at its recent rate. Uncommitted entries do not count,
because a write waits for those in any case.

The leader estimates the time to store from the acknowledgements. Each node estimates its own time to apply, and a
follower reports it with its heartbeat replies. Health, promotions, transfers and rolling restarts all use the result:

    can vote     it would delay a commit by at most `lag_limit_ns`
    can lead     it would also have applied the log within that time
    caught up    it can lead, and waiting longer would gain nothing

A leader sees only its own group and term, but a node's groups and records share its devices. So each node also keeps
its own estimates (`OwnLags`). While one of them is beyond the limit, the node is not healthy, and declines transfers.

A rate under light load shows only the latency, so it predicts far too long a time for a burst. Therefore the estimate
exceeds the limit only for a node that has just returned, or that has lacked a committed entry for that long.
"""

from typing import Final, Literal

import msgspec

from node.raft.types import FOREVER

_LIMIT_NS_MIN: Final = 2_000_000_000
"""On a busy host, a node that keeps up can trail by a second."""
_MARKS: Final = 8
_FIRST_NS_PER_BYTE: Final = 100
"""10 MB/s is assumed until the first progress, so that a node does not return as ready with a long backlog."""

LagCause = Literal["network", "disk", "apply", "snapshot"]


def lag_limit_ns(election_ns_min: int) -> int:
    """Return the longest lag of a ready node. The election timeout already allows for distances and devices."""
    return max(_LIMIT_NS_MIN, election_ns_min)


class Lag(msgspec.Struct, frozen=True):
    """The readiness of one node in one group. The time is a lower bound while it needs a snapshot."""

    ns: int = 0
    cause: LagCause = "network"
    can_vote: bool = True
    can_lead: bool = True
    is_caught_up: bool = True


NO_LAG: Final = Lag()


class StageMeter(msgspec.Struct):
    """Estimates the remaining time of one stage. Positions are bytes, or entries where their sizes are unknown."""

    keeps_up: bool = True
    """Whether it has reached its recent goals within the limit."""
    is_busy: bool = False
    done: int = 0
    checked_at: int = 0
    moved_at: int = 0
    marks: tuple[tuple[int, int], ...] = ()
    """Goals that it has not reached yet, each with the time at which it was set."""
    recent_bytes: int = 0
    recent_ns: int = 0

    def rest(self) -> None:
        """Note that the stage has nothing left to do."""
        self.keeps_up = True
        self.is_busy = False

    def forget(self) -> None:
        """Start measuring again after the node was absent, so that the absence does not lower the measured rate.

        The stage counts as not keeping up until it reaches a goal again. If it was already behind, its rate stays,
        because that rate was measured under a real backlog.
        """
        if self.keeps_up:
            self.recent_bytes = 0
            self.recent_ns = 0
        self.keeps_up = False
        self.is_busy = False

    def estimate(self, done: int, goal: int, now: int, limit_ns: int) -> int:
        """Record that the stage is at position `done`, and return how long it needs to reach `goal`.

        The estimate is at least the time since the last progress. While the stage `keeps_up`, its rate
        alone cannot raise the estimate above `limit_ns`.
        """
        if done >= goal:
            self.keeps_up = True
            self.is_busy = False
            self.done = goal
            return 0
        # A long pause between two calls, or a position that goes back, makes the measurement so far unreliable.
        was_absent = self.is_busy and not 0 <= now - self.checked_at <= limit_ns
        if done < self.done or was_absent:
            self.forget()
        if not self.is_busy:
            self._begin(now)
        elif done > self.done:
            self._count(done - self.done, now, limit_ns)
        self.done = done
        self.checked_at = now
        self._check_marks(goal, now, limit_ns)

        since_progress_ns = now - self.moved_at
        # Divide the remaining work by the recent rate, and subtract the time that has already been spent on it.
        # Before the first progress, assume a default rate.
        if self.recent_bytes:
            needed_ns = (goal - done) * self.recent_ns // self.recent_bytes - since_progress_ns
        else:
            needed_ns = (goal - done) * _FIRST_NS_PER_BYTE
        if self.keeps_up:
            needed_ns = min(needed_ns, limit_ns)
        return max(since_progress_ns, needed_ns)

    def _begin(self, now: int) -> None:
        """Begin to measure a backlog."""
        self.is_busy = True
        self.marks = ()
        self.moved_at = now
        if self.keeps_up:  # a node that was behind before an absence keeps its rate
            self.recent_bytes = 0
            self.recent_ns = 0

    def _check_marks(self, goal: int, now: int, limit_ns: int) -> None:
        """Update `keeps_up` from the earlier goals, and remember `goal` for later checks.

        A mark is an earlier goal with the time at which it was set. A mark that is reached sets `keeps_up`, and one
        that is still not reached after `limit_ns` clears it. New marks are spaced out, so that only about `_MARKS`
        are kept.
        """
        while self.marks:
            old_goal, set_at = self.marks[0]
            is_reached = old_goal <= self.done
            if not is_reached and now - set_at <= limit_ns:
                break
            self.keeps_up = is_reached
            self.marks = self.marks[1:]
        if self.marks:
            _, newest_set_at = self.marks[-1]
            if now - newest_set_at < limit_ns // _MARKS:
                return
        self.marks = (*self.marks, (goal, now))

    def _count(self, size: int, now: int, window_ns: int) -> None:
        """Add `size` units of progress, and the time since the last progress, to the recent rate.

        The earlier totals are first scaled down to cover at most `window_ns`, so that old measurements fade.
        """
        if self.recent_ns > window_ns:
            self.recent_bytes = self.recent_bytes * window_ns // self.recent_ns
            self.recent_ns = window_ns
        self.recent_bytes += size
        self.recent_ns += now - self.moved_at
        self.moved_at = now


class OwnLags:
    """Where one node is beyond the limit, by its own estimates. All its groups share this."""

    def __init__(self) -> None:
        self.found: dict[int, tuple[Lag, int]] = {}
        """By group, or -1 for records: the lag, and until when it counts. It outlasts an election."""

    def note(self, source: int, lag_ns: int, cause: LagCause, now: int, limit_ns: int) -> None:
        """Remember the newest lag of a group if it is beyond the limit; else forget the group's lag."""
        if lag_ns > limit_ns:
            can_vote = cause == "apply"  # applying slowly delays no commit
            lag = Lag(lag_ns, cause, can_vote=can_vote, can_lead=False, is_caught_up=False)
            # The entry expires unless it is renewed. Twice the limit outlasts an election, when no heartbeat renews
            # it.
            self.found[source] = (lag, now + 2 * limit_ns)
        else:
            self.found.pop(source, None)

    def worst(self, now: int) -> Lag:
        """Return the worst current lag: one that prevents voting if there is any, and then the longest."""
        current = (lag for lag, until in self.found.values() if now < until)
        return max(current, key=lambda lag: (not lag.can_vote, lag.ns), default=NO_LAG)


class Readiness(msgspec.Struct):
    """What a leader knows about the lag of one node, which may be itself."""

    lag: Lag = NO_LAG
    storing: StageMeter = msgspec.field(default_factory=StageMeter)
    apply_ns: int = 0
    """As the node last reported it."""
    is_silent: bool = False
    ready_since: int = FOREVER
    """Since when it has answered and could lead, without a break."""
    trails_since: int = FOREVER
    """Since when it could lead, but was never level with the others."""

    def note_contact(self, *, answers: bool) -> None:
        """Record whether the node answers. Call this before each estimate: after a silence, measuring starts again."""
        if answers and self.is_silent:
            self.storing.forget()
            self.trails_since = FOREVER
        self.is_silent = not answers
        if self.is_silent:
            self.ready_since = FOREVER

    def update(
        self, store_ns: int, cause: LagCause, now: int, *, beat_ns: int, limit_ns: int
    ) -> None:
        """Recompute the node's `lag`, and with it whether the node can vote, can lead, and has caught up.

        `store_ns` is its estimated time to store the committed entries, and `cause` is the reason for that delay.
        Storing and applying run in parallel, so the slower one is the lag. A node is *level* if it keeps up and
        lags by at most one heartbeat interval, `beat_ns`.
        """
        lag_ns = max(store_ns, self.apply_ns)
        can_vote = store_ns <= limit_ns and cause != "snapshot"
        can_lead = can_vote and lag_ns <= limit_ns
        is_level = lag_ns <= beat_ns and self.storing.keeps_up
        is_ready = can_lead and not self.is_silent
        self.ready_since = min(self.ready_since, now) if is_ready else FOREVER
        # Under load, a node may never become level. If it trails steadily, waiting longer gains nothing.
        # An estimate that equals the limit was capped, so it says nothing about the distance.
        trails = can_lead and not is_level and lag_ns < limit_ns
        self.trails_since = min(self.trails_since, now) if trails else FOREVER
        is_caught_up = can_lead and (is_level or now - self.trails_since > limit_ns)
        if is_level and can_lead:
            self.lag = NO_LAG
        else:
            # Blame applying only if it is the slower stage, and storing is within the limit.
            cause = "apply" if can_vote and self.apply_ns > store_ns else cause
            self.lag = Lag(lag_ns, cause, can_vote, can_lead, is_caught_up)
