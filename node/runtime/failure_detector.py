"""What a node knows of its peers' lives, and of its own: contacts, beats for quiescent groups, lag.

Theory of operation
-------------------
Groups that rest (`node.raft.quiescence`) send nothing; in their stead the node sends one beat per peer
twice in a shortest election timeout, as long as it leads any of them: there is no entry whose
commitment a heartbeat would have to tell. Any frame is a contact. A beat asks for an
answer only if the peer has been silent for a while: two nodes that lead some groups each need no
answers at all, and a follower answers every second beat.

A node that nobody has used for `IDLE_NS` *dozes*: it beats once in `DOZE_NS`, says so in its beats, and asks for an
answer to each. Whoever gets such a beat moves the time of the contact ahead, to one usual interval before the next
beat. So all rules about silence stay as they are. The first use of any node takes these advances back, and *rouses*
its peers. From then on, a frozen leader is found as fast as ever. Without a use it takes up to `DOZE_NS` longer. A
process that ends is noticed at once either way, because its connections break. No rule of safety reads the contacts.

Round trips cost no message of their own: heartbeats and beats that ask are questions, and what is
heard next of the kind that answers them ends the measurement. One question per peer is timed; a
peer that was silent for so long that it may not have got it is not blamed for that.

`FailureDetector` also measures the loop: its lag (a turn that came late, or took long) stretches the election
timeouts of all groups, and a lag beyond half of a timeout is counted as a stall.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from node.raft.election import Timeouts, timeouts_in_force
from node.raft.messages import Heartbeat, HeartbeatReply, Message
from node.raft.types import FOREVER, NEVER, CoreConfig, GroupId, NodeId, Role, Term
from node.runtime.group import GroupRuntime
from node.wire.messages import DOZING, ROUSING, USUAL, NodeBeat
from wal.common.quantiles import QuantileWindow

DOZE_NS: Final = 1_000_000_000
"""A node that dozes beats at the multiples of this time, when it also sends its status."""
IDLE_NS: Final = 2 * DOZE_NS
"""A node dozes after this time without a use. A client that asks once a second keeps it alert."""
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
    """Contact times and beats of one node. Main thread; called by `multiraft` within a turn."""

    def __init__(self, config: CoreConfig, contacts: dict[NodeId, int]) -> None:
        """Take the configuration of any group (all have the same), and the contact times of the cores."""
        self.contacts = contacts
        self.arrivals: dict[NodeId, int] = {}
        """When each peer's last frame came. Pauses, holds and our own stalls move only `contacts`."""
        self.quiescent: dict[GroupId, GroupRuntime] = {}
        self.timeouts = timeouts_in_force(config, 0)
        self.stalls = Stalls()
        self.round_trip_ns_min = 0
        """What a slow network takes at least. An earlier answer belongs to an earlier question."""
        self.distance_ns: Callable[[NodeId], int] | None = None
        """Returns the emulated way to a peer, which counts in the same manner."""
        self._config = config
        self.peers = tuple(node for node in config.voters if node != config.node)
        self.node = config.node
        self._lost: dict[NodeId, int] = {}
        """When the connection to a peer's process last broke."""
        self._round_trips: dict[NodeId, tuple[int, int]] = {}
        """When the latest round trip to each peer ended, and how long it took (ns)."""
        self._questions: dict[NodeId, int] = {}
        self._asked: list[NodeBeat] = []
        self._forgiven: set[NodeId] = set()
        self._beat_ns = max(config.heartbeat_ns, config.election_ns_min // 2)
        self._beat_at = FOREVER
        self._judged_at = NEVER
        self._alert_until = FOREVER
        self._dozes = False
        """Whether our last beats announced a pause."""
        self._has_pauses = False
        """Whether we or a peer have announced a pause since the last use."""
        self._rouses = False
        self._leads = False
        self._leaders: tuple[NodeId, ...] = ()
        self._lag = QuantileWindow()
        self._check_at = NEVER

    @property
    def next_deadline(self) -> int:
        """When the quiescent groups need a turn (ns)."""
        return min(self._beat_at, self._next_judgement()) if self.quiescent else FOREVER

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
        """Note a frame from a peer. Tell whether the peer returns after a silence."""
        silent = now - self.contacts.get(node, NEVER) > self.timeouts.high
        self.contacts[node] = self.arrivals[node] = now
        if self._forgiven:
            self._forgiven.discard(node)
        if silent:
            self._questions.pop(node, None)
        return silent

    def lost(self, node: NodeId, now: int) -> None:
        """Note that the connection to a peer's process broke."""
        self._lost[node] = now
        self.use(now)

    def alive(self, now: int) -> set[NodeId]:
        """Return the peers that were heard within an election timeout, and whose process has not ended."""
        since = now - self.timeouts.high
        return {
            node
            for node, at in self.contacts.items()
            if at >= max(since, self._lost.get(node, NEVER) + _LAST_WORDS_NS)
        }

    def asks(self, messages: Iterable[Message], now: int) -> None:
        """Note which outgoing messages want an answer. An unanswered one is kept."""
        for message in messages:
            asked = type(message) is Heartbeat or (type(message) is NodeBeat and message.ack)
            if asked and now - self._questions.get(message.to, NEVER) > self.timeouts.high:
                self._questions[message.to] = now

    def answered(self, message: Message, now: int) -> None:
        """Note an answer, if it is one and we wait for it."""
        beat = isinstance(message, NodeBeat) and not message.ack
        if beat or isinstance(message, HeartbeatReply):
            asked_at = self._questions.get(message.sender)
            far_ns = 2 * self.distance_ns(message.sender) if self.distance_ns else 0
            if asked_at is not None and now - asked_at >= self.round_trip_ns_min + far_ns:
                del self._questions[message.sender]
                self._round_trips[message.sender] = (now, now - asked_at)

    def emulated_round_trip_ns(self, node: NodeId) -> int:
        """Return what the distance to a peer adds to each answer."""
        return 2 * self.distance_ns(node) if self.distance_ns else 0

    def round_trip(self, node: NodeId, now: int) -> int | None:
        """Return the latest round trip to a peer in ns, with its turn; None if there is no recent one.

        A node that no longer leads sends no heartbeats, so its old measurements do not count.
        """
        ended_at, took = self._round_trips.get(node, (NEVER, 0))
        return took if now - ended_at <= _ROUND_TRIP_TIMEOUTS * self.timeouts.high else None

    def asked(self, beat: NodeBeat) -> None:
        """Note what a beat wants and announces. Call `heard` first."""
        if beat.ack:
            self._asked.append(beat)
        if beat.pace == DOZING:
            self.contacts[beat.sender] += max(0, DOZE_NS - self._beat_ns)
            self._has_pauses = True
        elif beat.pace == ROUSING:
            self._alert_until = self.contacts[beat.sender] + IDLE_NS
            if self._has_pauses:
                # We now expect beats from our leaders, and the sender may be cut off from them.
                self._rouses |= any(leader != beat.sender for leader in self._leaders)
                self._end_pauses(self.contacts[beat.sender])

    def use(self, now: int) -> None:
        """Note that somebody needs this node, or watches it. Then no node may doze."""
        self._alert_until = now + IDLE_NS
        if self._has_pauses:
            self._rouses = True
            self._end_pauses(now)

    def pause_ns(self, usual_ns: int, now: int) -> int:
        """Return the pause of a routine task. On an idle node it ends with the next beat, which wakes the node anyway."""
        return usual_ns if now < self._alert_until else DOZE_NS - now % DOZE_NS

    def _end_pauses(self, now: int) -> None:
        self._has_pauses = self._dozes = False
        for node, at in self.contacts.items():
            self.contacts[node] = min(at, now)
        if self._beat_at != FOREVER:
            self._beat_at = self._judged_at = now

    def forgive(self, lateness: int, now: int) -> None:
        """Add the time that this process slept to the contact times, at most a minimum timeout.

        Once per silence, as in the cores: a node that is always late must still notice a dead peer.
        """
        grace = min(lateness, self.timeouts.low)
        for node, at in self.contacts.items():
            if at < now and node not in self._forgiven:
                self._forgiven.add(node)
                self.contacts[node] = min(now, at + grace)

    # ---- quiescent groups ------------------------------------------------------------------

    def note_quiescent(self, groups: Mapping[GroupId, GroupRuntime], now: int) -> list[GroupId]:
        """Note which of `groups` became quiescent or woke up; return those that need no more turns."""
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
            self._arm(now)
        return done

    def judge(self, now: int) -> list[GroupRuntime]:
        """Let the quiescent groups check that their leaders' nodes are alive; return those that woke."""
        if not self.quiescent or now < self._next_judgement():
            return []
        self._judged_at = now
        woken: list[GroupRuntime] = []
        for group in self.quiescent.values():
            group.policy.check_quiescence(now)
            if not group.core.quiescent:
                woken.append(group)
        for group in woken:
            del self.quiescent[group.core.config.group]
        self._arm(now)
        return woken

    def beats(self, now: int) -> list[NodeBeat]:
        """Return the beats that are due, and the answers that were asked for."""
        if not (self._asked or self._rouses) and now < self._beat_at:
            return []
        leaving = []
        for ask in self._asked:
            pauses = self._dozes or (ask.pace == DOZING and not self._rouses)
            leaving.append(self._beat(ask.sender, ack=False, pace=DOZING if pauses else USUAL))
            self._has_pauses |= pauses
        self._asked.clear()
        if self._rouses:
            self._rouses = False
            leaving += [self._beat(node, ack=False, pace=ROUSING) for node in self.peers]
        if now < self._beat_at:
            return leaving
        if now >= self._alert_until and self._beat_ns < DOZE_NS:
            self._dozes = self._has_pauses = True
            self._beat_at = (now // DOZE_NS + 1) * DOZE_NS
            return leaving + [self._beat(node, ack=True, pace=DOZING) for node in self.peers]
        quiet_since = now - self.timeouts.low * 2 // 3
        for node in self.peers:
            leaving.append(self._beat(node, ack=self.contacts.get(node, NEVER) < quiet_since))
        self._beat_at = now + self._beat_ns
        return leaving

    def _arm(self, now: int) -> None:
        """Find out, from the quiescent groups, whether to send beats, and whose silence matters."""
        leaders = {group.core.leader for group in self.quiescent.values()}
        leads = bool(self.peers) and self._config.node in leaders
        if not leads:
            self._beat_at = FOREVER
        elif self._beat_at == FOREVER:
            self._beat_at = self._judged_at = now
        self._leads = leads
        self._leaders = tuple(sorted(leaders - {self._config.node}))

    def _next_judgement(self) -> int:
        """Return the time at which a silence is too long. Every frame from a leader's node moves it."""
        times = [self.contacts.get(node, NEVER) for node in self._leaders]
        if self._leads:
            times.append(self._beat_at - self.timeouts.low if self._dozes else self._judged_at)
        if not times:
            return FOREVER
        return max(min(times), self._judged_at - self.timeouts.low + 1) + self.timeouts.low

    def _beat(self, to: NodeId, *, ack: bool, pace: int = USUAL) -> NodeBeat:
        return NodeBeat(GroupId(0), self._config.node, to, Term(0), ack, pace)

    # ---- the loop's own lag --------------------------------------------------------------

    def turned(self, lag_ns: int, now: int) -> Timeouts | None:
        """Note how late, or how long, a turn was. Return new timeouts if they change."""
        self._lag.add(lag_ns)
        if lag_ns > self.timeouts.low // 2:
            stalls = self.stalls
            stalls.count += 1
            stalls.last_ns = lag_ns
            stalls.longest_ns = max(stalls.longest_ns, lag_ns)
        if now < self._check_at:
            return None
        self._check_at = now + _LAG_CHECK_NS
        if len(self._lag) < _LAG_SAMPLES_MIN and self.stalls.count < _STALLS_MIN:
            return None
        self.stalls.lag_p99_ns = self._lag.quantile(0.99)
        timeouts = timeouts_in_force(self._config, self.stalls.lag_p99_ns)
        if timeouts == self.timeouts:
            return None
        self.timeouts = timeouts
        return timeouts


def leads_quiescent(group: GroupRuntime) -> bool:
    """Tell whether this node leads the group and the group is quiescent."""
    return group.core.quiescent and group.core.role is Role.LEADER
