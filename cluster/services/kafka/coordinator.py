"""The groups that one broker coordinates: their place in the replicated map, and their timers.

A group with members has a thread, which sleeps until the next session can end. It also renews the lease that tells
`GroupConsumer` and the dashboard of Kafka's clients. One more thread waits for forced rebalances.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import msgspec
from kafka import errors

from cluster.client.connections import hardware_margin_s
from cluster.client.dlog import groups as stored
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.groups import (
    KAFKA,
    REBALANCES,
    TENURES,
    Generation,
    Progress,
    checked,
    key_of,
)
from cluster.client.dlog.map import Map, decoded
from cluster.client.store import Store, with_prefix
from cluster.client.types import ClientError
from cluster.common.files.copies import Incarnation
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.fencing import CoordinatorTerm, Fencing
from cluster.services.kafka.membership import Group, Roster, Storage
from cluster.services.kafka.wire import CodeError
from node.kv.model import Delete, Grant, KeepAlive, Put, RefusedError, Step
from node.kv.reserved import Scope

GROUPS_MAX: Final = 1_024
"""With more groups in memory, the empty ones are forgotten."""
LEASE_S: Final = 6
_RETRY_S: Final = 1.0
_WATCH_MS: Final = 1_000 * LEASE_S // 3
"""After this time the watcher asks the leader, because its own node may lag. Leases are renewed as often."""
_LATE_S: Final = 0.5
"""A timer that is later than this shows that the broker was silent, and not the members."""
_SILENCE_STEP_S: Final = 0.5
"""`Group.silences` is stored in these steps. Once all members have found their coordinator, nothing is written."""

type GroupFactory = Callable[[Storage, Roster], Group]


class Seat:
    """One group during one tenure. Implements `membership.Storage`."""

    def __init__(
        self,
        admin: Admin,
        name: str,
        tenure: CoordinatorTerm,
        roster: Roster,
        new_group: GroupFactory,
    ) -> None:
        """Raises `ClientError`."""
        self.tenure = tenure
        self.group = new_group(self, roster)
        self.stored = stored.Groups(tenure.map)
        self._name, self._run = name, admin.session.run
        self._store = Store(admin.map, scope=Scope.INTERNAL)
        self._lease, self._endpoints = 0, admin.endpoints
        self._is_occupied = bool(roster.members)
        """Whether the map may tell of members."""
        self.has_timer = False
        self._silences_key = TENURES + f"silences/{name}".encode()
        self._silences: dict[str, float] | None = {}
        """What that key holds; None after a write with an unknown outcome."""
        if roster.members and (item := self._run(tenure.map.get, self._silences_key)):
            self._silences = decoded(item, dict[str, float])
            self.group.inherit(self._silences)

    def advance(self, members: tuple[str, ...]) -> int:
        """See `Storage`."""
        self._mark()
        while True:
            number, _ = self._run(self.stored.generation, self._name)
            if self._run(self.stored.advance, self._name, number, Generation(members)):
                return number + 1

    def store(self, roster: Roster) -> None:
        """See `Storage`."""
        steps: list[Step] = [Put(key_of(self._name, "roster"), msgspec.json.encode(roster))]
        if not roster.members:
            steps += Delete(key_of(self._name, f"members/{KAFKA}")), Delete(self._silences_key)
        progress = Progress(self._name, roster.generation if roster.members else None, {})
        if not self._run(self.tenure.map.change, progress.guards, steps):
            self.tenure.is_over = True  # the map has a newer generation, so load the group again
            raise CodeError(errors.NotCoordinatorError)

    def until_rebalance(self, refusal: Any) -> stored.Groups:
        """Return `stored`, whose writes fail with the code `refusal` once the present generation is over.

        Call this before a check of the members: the group's lock does not keep a `GroupConsumer` from joining.
        """
        return stored.Groups(self.map_until_rebalance(refusal))

    def map_until_rebalance(self, refusal: Any) -> Map:
        """As `until_rebalance`, for any keys."""
        number, _ = self._run(self.stored.generation, self._name)
        (guard,) = Progress(self._name, number, {}).guards
        return self.tenure.map.fenced(guard, lambda: CodeError(refusal))

    def vacate(self) -> None:
        """If the last member has gone, store that. The caller holds the group's lock."""
        if self._is_occupied and not self.group.members:
            self._lease = 0
            with contextlib.suppress(ClientError):  # the timer tries again
                self.store(self.group.roster())
                self._is_occupied = False

    def start_timer(self) -> None:
        """Keep the time while the group has members. The caller holds the group's lock."""
        if not self.has_timer:
            self.has_timer = True
            threading.Thread(target=self._keep_time, name="kafka-group", daemon=True).start()

    def _mark(self) -> None:
        if not self._lease:
            self._is_occupied = True
            try:
                lease = self._store.do(Grant(LEASE_S + hardware_margin_s(self._endpoints))).lease
            except RefusedError as error:
                raise CodeError(errors.CoordinatorNotAvailableError, str(error)) from None
            put = Put(key_of(self._name, f"members/{KAFKA}"), lease=lease)
            self._run(self.tenure.map.change, [], [put])
            self._lease = lease

    def _renew(self) -> None:
        with contextlib.suppress(ClientError):  # generations fence a `GroupConsumer` anyway
            try:
                if lease := self._lease:
                    self._store.do(KeepAlive(lease))
            except RefusedError:
                self._lease = 0
            with self.group.changed:
                if self.group.members:
                    self._mark()

    def _store_silences(self) -> None:
        with self.group.changed:
            exact = self.group.silences()
        silences = {
            name: x - x % _SILENCE_STEP_S for name, x in exact.items() if x >= _SILENCE_STEP_S
        }
        if silences != self._silences:
            key, self._silences = self._silences_key, None
            step = Put(key, msgspec.json.encode(silences)) if silences else Delete(key)
            with contextlib.suppress(ClientError):  # the timer tries again
                self._run(self.tenure.map.change, [], [step])
                self._silences = silences

    def _keep_time(self) -> None:
        group, renew_at = self.group, 0.0
        while True:
            if (woke_at := time.monotonic()) >= renew_at:
                self._renew()
                renew_at = time.monotonic() + LEASE_S / 3
            self._store_silences()
            with group.changed:
                if (busy_s := time.monotonic() - woke_at) > _LATE_S:
                    group.excuse(
                        busy_s
                    )  # no more than that, or slow disks would keep every session alive
                due_at = min(renew_at, group.expire())
                self.vacate()
                if self.tenure.is_over:
                    group.close()
                if self.tenure.is_over or not (group.members or self._is_occupied):
                    self.has_timer = False
                    return
                slept_at = time.monotonic()
                if group.silences() or self._silences:
                    due_at = min(due_at, slept_at + _SILENCE_STEP_S)
                group.changed.wait(due_at - slept_at)
                if time.monotonic() - due_at > _LATE_S:
                    group.excuse(time.monotonic() - slept_at)


class Eviction(NamedTuple):
    """How many members were evicted, and how many remain in their groups."""

    evicted: int
    remaining: int


class Coordinator:
    """Any thread may use it. The methods raise `ClientError`."""

    def __init__(self, admin: Admin, brokers: Brokers, new_group: GroupFactory) -> None:
        self._new_group = new_group
        self._admin, self._brokers, self._run = admin, brokers, admin.session.run
        self._map = admin.session.map_of(admin.map)
        self._tenures = Fencing(admin, brokers, "groups")
        self._seats: dict[str, Seat] = {}
        self._lock = threading.Lock()
        self._is_watching = False

    def knows(self, name: str) -> bool:
        """Tell whether a group exists. Unlike `seat`, this leaves no key behind for an unknown one."""
        self._brokers.require(checked(name))
        seat = self._seats.get(name)
        return bool(seat and seat.group.members) or self._run(self._admin.groups.exists, name)

    def seat(self, name: str) -> Seat:
        """Return a group, as its last coordinator left it."""
        self._brokers.require(checked(name))
        with self._tenures.turn(name):
            seat = self._seats.get(name)
            if seat is not None and not seat.tenure.is_over:
                return seat
            tenure = self._tenures.of(name)
            seat = Seat(self._admin, name, tenure, self._load(name), self._new_group)
            wanted = self._run(self._admin.groups.rebalances) if seat.group.members else {}
            with self._lock:
                if len(self._seats) >= GROUPS_MAX:
                    self._forget(lambda _, each: not each.group.members)
                self._seats[name] = seat
        if seat.group.members:
            with self.timed(seat) as group:
                if wanted.get(name) == group.generation:
                    group.prepare()
        return seat

    @contextlib.contextmanager
    def timed(self, seat: Seat) -> Iterator[Group]:
        """Hold the lock of a group that has members, or may get one."""
        with seat.group.changed:
            seat.start_timer()
            with self._lock:
                if not self._is_watching:
                    self._is_watching = True
                    threading.Thread(target=self._watch, name="kafka-groups", daemon=True).start()
            yield seat.group

    def give_up(self, *, everything: bool) -> None:
        """Forget the groups that another broker coordinates now, or all. It does not block."""
        self._tenures.give_up(everything=everything)
        with self._lock:
            self._forget(lambda name, _: everything or not self._brokers.coordinates(name))

    def evict(self, name: str, is_chosen: Callable[[Incarnation | None], bool]) -> Eviction:
        """End the sessions of the chosen members of one group, or of all groups if `name` is empty."""
        with self._lock:
            groups = [seat.group for its, seat in self._seats.items() if name in ("", its)]
        evicted = remaining = 0
        for group in groups:
            with group.changed:
                if count := group.evict(is_chosen):
                    evicted += count
                    remaining += len(group.members)
        return Eviction(evicted, remaining)

    def _forget(self, is_gone: Callable[[str, Seat], bool]) -> None:
        for name in [name for name, seat in self._seats.items() if is_gone(name, seat)]:
            seat = self._seats.pop(name)
            seat.tenure.is_over = True
            if seat.group.members:  # its lock may be held for a write that cannot succeed
                threading.Thread(target=_close, args=[seat.group], daemon=True).start()

    def _load(self, name: str) -> Roster:
        if (item := self._run(self._map.get, key_of(name, "roster"))) is None:
            return Roster()
        roster = decoded(item, Roster)
        number, _ = self._run(self._admin.groups.generation, name)
        return roster if roster.generation == number else Roster(number, roster.protocol_type)

    def _watch(self) -> None:
        """Obey `Groups.force_rebalance`, as long as a group has members.

        It waits at our own node. To wait at the leader would keep the cluster from dozing.
        """
        own = self._admin.session.map_of(self._admin.map, copy_of=self._brokers.node)
        while self._goes_on_watching():
            try:
                revision = self._run(own.revision)
                for name, generation in self._run(self._admin.groups.rebalances).items():
                    with self._tenures.turn(name):  # it may be loading
                        seat = self._seats.get(name)
                    if seat is not None:
                        with seat.group.changed:
                            if seat.group.generation == generation:
                                seat.group.prepare()
                self._run(own.changed, *with_prefix(REBALANCES), revision, wait_ms=_WATCH_MS)
            except ClientError:
                time.sleep(_RETRY_S)

    def _goes_on_watching(self) -> bool:
        with self._lock:
            self._is_watching = any(seat.has_timer for seat in self._seats.values())
            return self._is_watching


def _close(group: Group) -> None:
    with group.changed:
        group.close()
