"""Tracks when each peer was last heard, and sends the heartbeats of the node for its quiescent groups.

Theory of operation
-------------------
Quiescent groups (`node.raft.quiescence`) send nothing. While a node leads any of them, it sends one *beat* per peer
instead, twice in the shortest election timeout. Any frame counts as a contact. A beat asks for an answer only if the
peer has been silent for a while: two nodes that both lead some groups need no answers at all, and a follower answers
every second beat.

A node that nobody has used for `IDLE_NS` is *idle*: it beats only once in `IDLE_BEAT_NS`, announces that in its beats,
and asks for an answer to each. The receiver moves the time of the contact ahead, to one usual interval before the next
beat, so that all rules about silence stay as they are. The first use of any node takes these advances back, and *alerts*
its peers. From then on, a frozen leader is found as fast as ever. Without a use it takes up to `IDLE_BEAT_NS` longer. A
process that ends is noticed at once either way, because its connections break. No rule of safety reads the contacts.

The detector also measures the lag of the main loop: how late a turn came, or how long it took. Lag stretches the election
timeouts of all groups, and a lag beyond half of a timeout is counted as a stall.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from node.raft.election import timeouts_in_force
from node.raft.types import FOREVER, LONG_AGO, CoreConfig, GroupId, NodeId, Term
from node.runtime.group import GroupRuntime
from node.runtime.round_trips import RoundTrips
from node.wire.messages import ALERTING, IDLE, USUAL, NodeBeat
from wal.common.quantiles import QuantileWindow

IDLE_BEAT_NS: Final = 1_000_000_000
"""An idle node beats at the multiples of this time, when it also sends its status."""
IDLE_NS: Final = 2 * IDLE_BEAT_NS
"""A node becomes idle after this time without a use. A client that asks once a second keeps it alert."""
_LAG_CHECK_NS: Final = 250_000_000
"""How often the timeouts are adapted to the lag."""
_ROUND_TRIP_TIMEOUTS: Final = 4
"""A round trip counts as known for so many election timeouts. A leader measures several in each."""
_LAST_WORDS_NS: Final = 50_000_000
"""For so long after the end of a process, its last messages may still arrive. They are no sign of life."""
_LAG_SAMPLES_MIN: Final = 128
"""With fewer samples, the 99th percentile is the maximum, and one sleep would raise the timeouts."""
_STALLS_MIN: Final = 8
"""So many stalls are enough too. On an overloaded machine, 128 turns can take 20 s, in which no election succeeds."""


@dataclass(slots=True)
class Stalls:
    """Turns that were late, or took long, by more than half of the minimum election timeout."""

    count: int = 0
    longest_ns: int = 0
    last_ns: int = 0
    lag_p99_ns: int = 0


class FailureDetector:
    """Tells which peers have gone silent, and sends this node's beats. Main thread; called by `multiraft` in a turn."""

    def __init__(self, config: CoreConfig) -> None:
        """Take the configuration of any group; all have the same timers."""
        self.contacts: dict[NodeId, int] = {}
        """When each peer counts as last heard. The cores read this and `arrivals`."""
        self.arrivals: dict[NodeId, int] = {}
        """When each peer's last frame really came. Unlike `contacts`, this is never moved ahead to excuse a silence."""
        self.quiescent: dict[GroupId, GroupRuntime] = {}
        self.timeouts = timeouts_in_force(config, 0)
        """The range of election timeouts in force, which grows with the lag of the main loop."""
        self.stalls = Stalls()
        self.round_trips = RoundTrips()
        self.node = config.node
        self.peers = tuple(node for node in config.voters if node != config.node)
        self._config = config
        self._lost: dict[NodeId, int] = {}
        """When the connection to a peer's process last broke."""
        self.unanswered: list[NodeBeat] = []
        """The received beats that ask for an answer."""
        self._excused: set[NodeId] = set()
        """The peers whose present silence `excuse` has already shortened."""
        self._beat_ns = max(config.heartbeat_ns, config.election_ns_min // 2)
        self._beat_at = FOREVER
        """When the next regular beats are due; FOREVER while we lead no quiescent group."""
        self._silence_checked_at = LONG_AGO
        """When the quiescent groups last checked whether their leader or quorum is silent."""
        self._alert_until = FOREVER
        """When this node becomes idle, unless somebody uses it before."""
        self._is_idle = False
        """Whether our last beats announced the idle pace."""
        self._has_pauses = False
        """Whether we or a peer have announced the idle pace, with its long pauses between beats, since the last use."""
        self.must_alert = False
        """Whether the peers must be told that the node is in use again."""
        self._leads = False
        """Whether we lead a quiescent group."""
        self._leaders: tuple[NodeId, ...] = ()
        """The other nodes that lead a quiescent group."""
        self._lag = QuantileWindow()
        """How late or how long the recent turns were (ns)."""
        self._lag_check_at = LONG_AGO

    @property
    def next_deadline(self) -> int:
        """When the quiescent groups need a turn (ns)."""
        return min(self._beat_at, self._silence_check_at()) if self.quiescent else FOREVER

    def change_timers(self, config: CoreConfig) -> None:
        """Take a configuration with other timers."""
        self._config = config
        self._beat_ns = max(config.heartbeat_ns, config.election_ns_min // 2)
        self.timeouts = timeouts_in_force(config, self.stalls.lag_p99_ns)

    def set_peers(self, members: Iterable[NodeId]) -> None:
        """Take the nodes with which we share groups."""
        self.peers = tuple(sorted(node for node in members if node != self._config.node))

    # ---- contact -------------------------------------------------------------------------

    def heard(self, node: NodeId, now: int) -> bool:
        """Record the arrival of a peer's frame. Return whether the peer had been silent for an election timeout."""
        silent = now - self.contacts.get(node, LONG_AGO) > self.timeouts.high
        self.contacts[node] = now
        self.arrivals[node] = now
        # The peer's silence is over, so `excuse` may shorten its next one.
        if self._excused:
            self._excused.discard(node)
        # The peer may have missed our heartbeat, so its answer would not measure a round trip.
        if silent:
            self.round_trips.cancel(node)
        return silent

    def lost(self, node: NodeId, now: int) -> None:
        """Note that the connection to a peer's process broke."""
        self._lost[node] = now
        self.use(now)

    def alive(self, now: int) -> set[NodeId]:
        """Return the peers that were heard within an election timeout, and whose process has not ended."""
        alive = set()
        for node, heard_at in self.contacts.items():
            is_recent = heard_at >= now - self.timeouts.high
            # Messages that arrive just after a connection broke may be the last ones of a dead process.
            outlived_loss = heard_at >= self._lost.get(node, LONG_AGO) + _LAST_WORDS_NS
            if is_recent and outlived_loss:
                alive.add(node)
        return alive

    def round_trip(self, node: NodeId, now: int) -> int | None:
        """Return the latest round trip to a peer in ns; None if there is no recent one.

        A node that no longer leads sends no heartbeats, so its old measurements do not count.
        """
        return self.round_trips.latest_ns(node, now - _ROUND_TRIP_TIMEOUTS * self.timeouts.high)

    def take_beat(self, beat: NodeBeat) -> None:
        """Handle a peer's beat: queue an answer if it asks for one, and adapt to the pace that it announces.

        The caller must call `heard` first.
        """
        if beat.ack:
            self.unanswered.append(beat)
        if beat.pace == IDLE:
            # The sender's next beat will come late. Move its contact time ahead, so that it does not seem silent.
            self.contacts[beat.sender] += max(0, IDLE_BEAT_NS - self._beat_ns)
            self._has_pauses = True
        elif beat.pace == ALERTING:
            # The sender is in use, so we stay alert too.
            heard_at = self.contacts[beat.sender]
            self._alert_until = heard_at + IDLE_NS
            if self._has_pauses:
                # We now expect frequent beats from our leaders. The sender may be cut off from them,
                # so we alert them ourselves.
                self.must_alert |= any(leader != beat.sender for leader in self._leaders)
                self._end_pauses(heard_at)

    def use(self, now: int) -> None:
        """Record that this node is in use, which keeps it from becoming idle for `IDLE_NS`.

        If this node or a peer has announced idle beats, return to the usual pace and plan an alert to all peers.
        """
        self._alert_until = now + IDLE_NS
        if self._has_pauses:
            self.must_alert = True
            self._end_pauses(now)

    def pause_ns(self, usual_ns: int, now: int) -> int:
        """Return the pause of a routine task. On an idle node it ends with the next beat, which wakes the node anyway."""
        return usual_ns if now < self._alert_until else IDLE_BEAT_NS - now % IDLE_BEAT_NS

    def _end_pauses(self, now: int) -> None:
        """Leave the idle pace: reset the contact times that were moved into the future, and beat at once if we lead."""
        self._has_pauses = False
        self._is_idle = False
        for node, at in self.contacts.items():
            self.contacts[node] = min(at, now)
        if self._beat_at != FOREVER:
            self._beat_at = now
            self._silence_checked_at = now

    def excuse(self, lateness: int, now: int) -> None:
        """Move the peers' contact times ahead by the time that this node has stalled, so that they do not seem silent.

        The shift is at most the minimum election timeout. Each peer gets it only once until it is heard again,
        because a node that is always late must still notice a dead peer.
        """
        grace = min(lateness, self.timeouts.low)
        for node, at in self.contacts.items():
            if at < now and node not in self._excused:
                self._excused.add(node)
                self.contacts[node] = min(now, at + grace)

    # ---- quiescent groups ------------------------------------------------------------------

    def note_quiescent(self, groups: Mapping[GroupId, GroupRuntime], now: int) -> list[GroupId]:
        """Update the set of quiescent groups from the active `groups`, and plan the beats anew if it has changed.

        Return the groups that are quiescent and have nothing left to apply, and so need no more turns.
        """
        done: list[GroupId] = []
        changed = False
        for number, group in groups.items():
            if not group.core.quiescent:
                changed |= self.quiescent.pop(number, None) is not None
                continue
            if number not in self.quiescent:
                self.quiescent[number] = group
                changed = True
            if not group.has_backlog:
                done.append(number)
        if changed:
            self._plan_beats(now)
        return done

    def wake_unheard(self, now: int) -> list[GroupRuntime]:
        """If a check is due, wake the quiescent groups that miss their leader or their quorum. Return those groups."""
        if not self.quiescent or now < self._silence_check_at():
            return []
        self._silence_checked_at = now
        woken: list[GroupRuntime] = []
        for group in self.quiescent.values():
            group.policy.check_quiescence(now)
            if not group.core.quiescent:
                woken.append(group)
        for group in woken:
            del self.quiescent[group.core.config.group]
        self._plan_beats(now)
        return woken

    def beats(self, now: int) -> list[NodeBeat]:
        """Return the beats to send now: answers, alerts, and the regular ones if they are due."""
        beats = []
        if self.unanswered:
            beats += self._answers()
        if self.must_alert:
            self.must_alert = False
            beats += [self._beat(node, ack=False, pace=ALERTING) for node in self.peers]
        if now >= self._beat_at:
            beats += self._regular_beats(now)
        return beats

    def _answers(self) -> list[NodeBeat]:
        """Return an answer to each beat that has asked for one.

        An answer announces the idle pace if this node is idle, or if the asker is idle and we are not about to
        alert it.
        """
        answers = []
        for question in self.unanswered:
            announces_idle = self._is_idle or (question.pace == IDLE and not self.must_alert)
            answers.append(
                self._beat(question.sender, ack=False, pace=IDLE if announces_idle else USUAL)
            )
            self._has_pauses |= announces_idle
        self.unanswered.clear()
        return answers

    def _regular_beats(self, now: int) -> list[NodeBeat]:
        """Return one beat for each peer, and schedule the next ones. A node that is not in use becomes idle here.

        An idle node asks every peer for an answer. Otherwise it asks only the peers that have been silent for a
        while.
        """
        # With long timers, the usual beats are already as rare as idle ones, and the node never becomes idle.
        if now >= self._alert_until and self._beat_ns < IDLE_BEAT_NS:
            self._is_idle = True
            self._has_pauses = True
            # The next multiple of `IDLE_BEAT_NS`.
            self._beat_at = (now // IDLE_BEAT_NS + 1) * IDLE_BEAT_NS
            return [self._beat(node, ack=True, pace=IDLE) for node in self.peers]
        self._beat_at = now + self._beat_ns
        # Beats are usually half a timeout apart. Two thirds is more than one interval and less than two, so a peer that
        # sends nothing else is asked at every second beat.
        quiet_since = now - self.timeouts.low * 2 // 3
        return [
            self._beat(node, ack=self.contacts.get(node, LONG_AGO) < quiet_since)
            for node in self.peers
        ]

    def _plan_beats(self, now: int) -> None:
        """Start or stop our beats, depending on whether we lead a quiescent group.

        Also record which other nodes lead quiescent groups, because their silence must wake those groups.
        """
        leaders = {group.core.leader for group in self.quiescent.values()}
        leads = bool(self.peers) and self._config.node in leaders
        if not leads:
            self._beat_at = FOREVER
        elif self._beat_at == FOREVER:
            self._beat_at = now
            self._silence_checked_at = now
        self._leads = leads
        self._leaders = tuple(sorted(leaders - {self._config.node}))

    def _silence_check_at(self) -> int:
        """Return when the quiescent groups must next check for silent nodes; FOREVER if there is nothing to check.

        As a follower, this node checks one election timeout after the oldest contact with a leader. As a leader, it
        checks its quorum once per election timeout.
        """
        timeout_ns = self.timeouts.low
        # The moments from which one timeout must pass before a check.
        timeout_starts = [self.contacts.get(node, LONG_AGO) for node in self._leaders]
        if self._leads and self._is_idle:
            # An idle leader checks with its next beat, so its timeout starts that much earlier.
            timeout_starts.append(self._beat_at - timeout_ns)
        elif self._leads:
            timeout_starts.append(self._silence_checked_at)
        if not timeout_starts:
            return FOREVER
        # A leader that stays silent would give a time that was checked already, so return a later one.
        return max(min(timeout_starts) + timeout_ns, self._silence_checked_at + 1)

    def _beat(self, to: NodeId, *, ack: bool, pace: int = USUAL) -> NodeBeat:
        return NodeBeat(GroupId(0), self._config.node, to, Term(0), ack, pace)

    # ---- the loop's own lag --------------------------------------------------------------

    def note_lag(self, lag_ns: int, now: int) -> bool:
        """Record how late or how long a turn was, and count it as a stall if that exceeds half an election timeout.

        Every `_LAG_CHECK_NS`, adapt the election timeouts to the 99th percentile of the lag, if there are enough
        samples. Return whether `timeouts` has changed.
        """
        self._lag.add(lag_ns)
        if lag_ns > self.timeouts.low // 2:
            stalls = self.stalls
            stalls.count += 1
            stalls.last_ns = lag_ns
            stalls.longest_ns = max(stalls.longest_ns, lag_ns)
        if now < self._lag_check_at:
            return False
        self._lag_check_at = now + _LAG_CHECK_NS
        if len(self._lag) < _LAG_SAMPLES_MIN and self.stalls.count < _STALLS_MIN:
            return False
        self.stalls.lag_p99_ns = self._lag.quantile(0.99)
        before = self.timeouts
        self.timeouts = timeouts_in_force(self._config, self.stalls.lag_p99_ns)
        return self.timeouts != before
