"""The members of one of Kafka's consumer groups, and their rebalances (the "classic" protocol).

    Empty → PreparingRebalance → CompletingRebalance → Stable
            all members join     the leader among them sends the assignments

A *static* member has an instance id (KIP-345). When it starts again, it takes the place and the assignment of its
former self without a rebalance, and fences that.

The coordinator stores a `Roster` after each rebalance, so that the next coordinator continues without one. If it
changes during a rebalance, the members join again. The number of the generation is in the replicated map
(`cluster.client.dlog.groups`), so it still fences old members then.

As in Kafka, the next coordinator gives each member a new session. But coordinators move more often here, so a member
gets no further one until it has sent a request (`Group.silences`). Otherwise a dead member could stay for ever.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, Protocol

import msgspec
from kafka import errors

from cluster.common.files.copies import Incarnation
from cluster.services.kafka.wire import CodeError

MEMBERS_MAX: Final = 256
State = Literal["Empty", "PreparingRebalance", "CompletingRebalance", "Stable"]


class Profile(msgspec.Struct, frozen=True):
    """What a member says in JoinGroup. `protocols` are the assignors that it knows, each with its subscription."""

    client_id: str
    protocols: dict[str, bytes]
    session_s: float
    rebalance_s: float
    instance: str | None = None
    incarnation: Incarnation | None = None
    """The copy of a user's service that the member is."""


class Caller(NamedTuple):
    """Who sends a request."""

    member: str
    instance: str | None
    generation: int


@dataclass(slots=True)
class Member:
    """One consumer."""

    profile: Profile
    seen_at: float
    assignment: bytes = b""
    has_joined: bool = False
    waiting: int = 0
    """Its requests that wait here. Meanwhile it sends no heartbeats."""


class Roster(msgspec.Struct, frozen=True):
    """A stable or empty group. Each member has its assignment."""

    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    members: dict[str, tuple[Profile, bytes]] = {}


class Storage(Protocol):
    """The group in the replicated map. The methods raise `ClientError`."""

    def advance(self, members: tuple[str, ...]) -> int:
        """Store the next generation, and return its number."""

    def store(self, roster: Roster) -> None:
        """Store the roster."""


class Shortcuts(Protocol):
    """Knows when a wait is pointless (`cluster.services.kafka.shortcuts`)."""

    def has_died(self, incarnation: Incarnation) -> bool:
        """Tell whether a member will never send a request again."""

    def are_all(self, incarnations: Collection[Incarnation | None]) -> bool:
        """Tell whether no member besides these can come."""


class Group:
    """The caller holds `changed`. The methods raise `CodeError`, and what the storage raises."""

    def __init__(
        self,
        storage: Storage,
        roster: Roster,
        clock: Callable[[], float] = time.monotonic,
        *,
        initial_delay_s: float = 0.0,
        shortcuts: Shortcuts | None = None,
    ) -> None:
        """An empty group waits `initial_delay_s` for more members before it completes a rebalance."""
        self._shortcuts = shortcuts
        self.changed = threading.Condition()
        """Notified when the state or the members change."""
        self.members = {
            name: Member(profile, clock(), assignment)
            for name, (profile, assignment) in roster.members.items()
        }
        self.state: State = "Stable" if self.members else "Empty"
        self.generation, self.leader = roster.generation, roster.leader
        self.protocol_type, self.protocol = roster.protocol_type, roster.protocol
        self._storage, self._clock = storage, clock
        self._deadline = math.inf
        """Of the present phase of a rebalance."""
        self._invited: dict[str, None] = {}
        self._is_closed = False
        self._unheard = dict(self.members)
        """The members of the roster that have sent nothing to this coordinator, also expired ones."""
        self._initial_delay_s, self._has_newcomer = initial_delay_s, False
        self._delayed_until: float | None = None

    def silences(self) -> dict[str, float]:
        """Return how many seconds of their sessions those members have used that no new coordinator has heard."""
        now = self._clock()
        return {
            name: min(now - x.seen_at, x.profile.session_s) for name, x in self._unheard.items()
        }

    def inherit(self, silences: Mapping[str, float]) -> None:
        """Take the `silences` of the last coordinator."""
        for name, member in self._unheard.items():
            member.seen_at -= silences.get(name, 0.0)

    def roster(self) -> Roster:
        """Return what the next coordinator needs."""
        members = {name: (x.profile, x.assignment) for name, x in self.members.items()}
        return Roster(self.generation, self.protocol_type, self.protocol, self.leader, members)

    def invite(self, name: str) -> None:
        """Note a new id, with which a client will join."""
        self._invited[name] = None
        if len(self._invited) > MEMBERS_MAX:
            del self._invited[next(iter(self._invited))]

    def join(self, name: str, profile: Profile, protocol_type: str) -> str | None:
        """Wait until the member is in a generation.

        If it has replaced its former self without a rebalance, return the id of that.
        """
        former = self._holder(profile.instance) if name in self._invited else None
        known = None if name in self._invited else self._identify(name, profile.instance)
        others = [x.profile for key, x in self.members.items() if key not in (name, former)]
        self.check_protocols(profile, protocol_type, others)
        if len(others) >= MEMBERS_MAX:
            raise CodeError(errors.GroupMaxSizeReachedError)
        self._invited.pop(name, None)
        self._unheard.pop(former or name, None)
        self.protocol_type = protocol_type
        if former is not None and self._replace(former, name, profile):
            return former
        if known is not None and [*known.profile.protocols.items()] == [*profile.protocols.items()]:
            # The leader joins again when the topics have changed. Others have only lost a response.
            is_follower = self.state == "Stable" and name != self.leader
            if is_follower or self.state == "CompletingRebalance":
                known.seen_at = self._clock()
                return None
        member = self.members.setdefault(name, Member(profile, self._clock()))
        member.profile, was_empty = profile, self.state == "Empty"
        self.prepare()
        if was_empty and self._initial_delay_s:
            self._delayed_until, self._has_newcomer = self._clock() + self._initial_delay_s, False
        elif known is None and self.generation == 0:
            self._has_newcomer = True
        incarnations = [each.profile.incarnation for each in self.members.values()]
        if self._delayed_until and self._shortcuts and self._shortcuts.are_all(incarnations):
            self._delayed_until = None
        member.has_joined, before = True, self.generation
        self._wait(name, lambda: self.generation != before)
        return None

    def check_protocols(self, profile: Profile, protocol_type: str, others: list[Profile]) -> None:
        """Raise unless a member has a protocol in common with the others."""
        common = set(profile.protocols).intersection(*(x.protocols for x in others))
        if not common or not protocol_type or (others and protocol_type != self.protocol_type):
            raise CodeError(errors.InconsistentGroupProtocolError)

    def _replace(self, former: str, name: str, profile: Profile) -> bool:
        """Give a static member a new id. Tell whether its assignment still holds."""
        before = self.members, self.leader
        member = Member(profile, self._clock(), self.members[former].assignment)
        self.members = {key: x for key, x in self.members.items() if key != former} | {name: member}
        self.leader = name if self.leader == former else self.leader
        self.changed.notify_all()
        if self.state != "Stable" or self._vote() != self.protocol:
            return False
        try:
            self._storage.store(self.roster())  # else the next coordinator would fence the new id
        except BaseException:
            self.members, self.leader = before
            raise
        return True

    def sync(self, caller: Caller, assignments: Mapping[str, bytes]) -> bytes:
        """Wait for the leader's assignments, and return that of one member."""
        member = self.check(caller)
        if self.state == "CompletingRebalance" and caller.member == self.leader:
            for name, each in self.members.items():
                each.assignment = assignments.get(name, b"")
            try:
                self._storage.store(self.roster())
            except BaseException:
                self.prepare()
                raise
            self._enter("Stable")
        self._wait(
            caller.member,
            lambda: self.state != "CompletingRebalance" or self.generation != caller.generation,
        )
        if self.state != "Stable" or self.generation != caller.generation:
            raise CodeError(errors.RebalanceInProgressError)
        return member.assignment

    def check(self, caller: Caller, refused: State | None = None) -> Member:
        """Take a sign of life. Raise unless the member is current, and the state is not the `refused` one."""
        member = self._identify(caller.member, caller.instance)
        if caller.generation != self.generation:
            raise CodeError(errors.IllegalGenerationError)
        member.seen_at = self._clock()
        self._unheard.pop(caller.member, None)
        if self.state == refused:
            raise CodeError(errors.RebalanceInProgressError)
        return member

    def leave(self, name: str, instance: str | None) -> None:
        """Remove a member. An administrator names only the instance."""
        name = name or self._holder(instance) or ""
        if name in self._invited:
            del self._invited[name]
            return
        self._identify(name, instance)
        del self.members[name]
        self.prepare()

    def prepare(self) -> None:
        """Begin a rebalance, unless the members are joining already."""
        if not self.members:
            self.protocol = self.leader = ""
            self._enter("Empty")
        elif self.state != "PreparingRebalance":
            self._enter("PreparingRebalance")
        self.changed.notify_all()

    def expire(self) -> float:
        """Remove the members that are silent or late. Return the time at which the next one may be."""
        now = self._clock()
        gone = [name for name, x in self.members.items() if self._end_of(x) <= now]
        for name in gone:
            del self.members[name]
        if gone:
            self.prepare()
        ends = [self._end_of(x) for x in self.members.values()]
        if now < self._deadline:
            ends.append(self._deadline)
        else:
            self.changed.notify_all()  # the others stop waiting for static members
        return min([*ends, self._end_of_delay(now)])

    def evict(self, is_chosen: Callable[[Incarnation | None], bool] = lambda _: True) -> int:
        """End the chosen sessions now, and return their number. A member that waits here cannot time out."""
        idle = {name: member for name, member in self.members.items() if not member.waiting}
        gone = [name for name, member in idle.items() if is_chosen(member.profile.incarnation)]
        for name in gone:
            del self.members[name]
        if gone:
            self.prepare()
        return len(gone)

    def _end_of_delay(self, now: float) -> float:
        """As in Kafka, a new group repeats its initial delay if another member has come meanwhile."""
        if self._delayed_until is not None and now >= self._delayed_until:
            self._delayed_until = None
            if self._has_newcomer and now < self._deadline:
                self._delayed_until = min(now + self._initial_delay_s, self._deadline)
            self._has_newcomer = False
            self.changed.notify_all()
        return self._delayed_until or math.inf

    def excuse(self, seconds: float) -> None:
        """Extend all timeouts, because the coordinator itself was silent for so long."""
        self._deadline += seconds
        for member in self.members.values():
            member.seen_at = min(self._clock(), member.seen_at + seconds)

    def close(self) -> None:
        """Send the waiting members to the next coordinator."""
        self._is_closed = True
        self.changed.notify_all()

    def _end_of(self, member: Member) -> float:
        if member.waiting:
            return math.inf
        if self._is_gone_for_good(member.profile):
            return -math.inf
        is_preparing = self.state == "PreparingRebalance"
        is_awaited = not is_preparing or not (member.has_joined or member.profile.instance)
        silent_at = member.seen_at + member.profile.session_s
        return min(silent_at, self._deadline) if is_awaited else silent_at

    def _is_gone_for_good(self, profile: Profile) -> bool:
        """A static member is not: its next process takes its place without a rebalance."""
        if self._shortcuts is None or profile.incarnation is None or profile.instance:
            return False
        return self._shortcuts.has_died(profile.incarnation)

    def _holder(self, instance: str | None) -> str | None:
        held = (name for name, x in self.members.items() if x.profile.instance == instance)
        return None if instance is None else next(held, None)

    def _identify(self, name: str, instance: str | None) -> Member:
        if self._is_closed:
            raise CodeError(errors.NotCoordinatorError)
        holder = name if instance is None else self._holder(instance)
        if holder not in self.members:
            raise CodeError(errors.UnknownMemberIdError)
        if holder != name:
            raise CodeError(errors.FencedInstanceIdError)
        return self.members[name]

    def _enter(self, state: State) -> None:
        self.state, self._deadline = state, math.inf
        if state in ("PreparingRebalance", "CompletingRebalance"):
            longest = max(x.profile.rebalance_s for x in self.members.values())
            self._deadline = self._clock() + longest
        for member in self.members.values():
            member.has_joined = False
        self.changed.notify_all()

    def _wait(self, name: str, is_done: Callable[[], bool]) -> None:
        """Wait in the name of a member. Whoever waits also completes the rebalance."""
        member = self.members[name]
        member.waiting += 1
        try:
            while self._identify(name, member.profile.instance) and not is_done():
                if self.state == "PreparingRebalance" and self._have_all_joined():
                    self._complete()
                else:
                    self.changed.wait()
        finally:
            member.waiting -= 1
            member.seen_at = self._clock()
            self.changed.notify_all()  # its session runs again

    def _have_all_joined(self) -> bool:
        """After the deadline, a static member that has not joined stays in the group."""
        if self._delayed_until is not None:
            return False
        is_late = self._clock() >= self._deadline
        return all(x.has_joined or (is_late and x.profile.instance) for x in self.members.values())

    def _complete(self) -> None:
        joined = [name for name, x in self.members.items() if x.has_joined]
        self.generation = self._storage.advance(tuple(self.members))
        self.leader = self.leader if self.leader in joined else joined[0]
        self.protocol = self._vote()
        self._unheard = {name: x for name, x in self._unheard.items() if name in self.members}
        self._enter("CompletingRebalance")

    def _vote(self) -> str:
        """Each member votes for its first protocol that all know."""
        known = [x.profile.protocols for x in self.members.values()]
        votes = Counter(next(x for x in own if all(x in each for each in known)) for own in known)
        return votes.most_common(1)[0][0]
