"""The workload lock, for a user's client.

Theory of operation. A server that forgets a holder is caught only if somebody else asks for the lock afterwards,
while the holder can still prove its claim. So:

- Each `acquire` has an owner of its own. A `release` of unknown outcome then excuses one hold, and no later one.
- A holder sends nothing until it releases. It does not renew, which would hide the loss. And it meets no error, so
  raftdeck does not close its client, which might end the lock.
- A holder releases only just after another client was refused, and so not while the server is down.
- The first lock stays held across all faults. The others change hands quickly, and have a new name each time,
  because a lost write and a split brain strike the newest state.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, Final, override

from cluster.external.maelstrom.services import Body, ErrorCode
from cluster.testing.chaos.workloads.base import POLL_S, Client, Exchange, Pause, Routine
from cluster.testing.chaos.workloads.messages import (
    FINAL_TRIES,
    ClientWorkload,
    MalformedError,
    Outcome,
    Request,
    error_name,
)
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.data_types.mutex import SESSION
from cluster.testing.check.recorder import HistoryRecorder

LEASE_S: Final = 600
"""Much longer than a failover or a restart, so that an expiry cannot explain a second holder."""
_KEPT_S: Final = LEASE_S / 2
_BRIEF_S_MAX: Final = 0.3
_ONLY_S_MAX: Final = 4.0
"""A single lock must both outlast faults and change hands."""
_LOCKS: Final = 3
_FRESH_S: Final = 0.25
"""A refusal shows for this long that the server answers."""
_KEPT_SHARE: Final = 0.2
_REUSED_SHARE: Final = 0.25
"""Of the released locks, so many keep their name."""
_DOUBTS_MAX: Final = 100
_RELEASES_MAX: Final = 5
"""A library may raise whenever the owner does not hold the lock."""
_UNSENT: Final = error_name(ErrorCode.NODE_NOT_FOUND)


def _granted(value: Any) -> bool | int | str:
    """Libraries say yes and no with 1 and 0, or None. A greater integer is a fencing token."""
    if value == SESSION:
        return SESSION
    if value is not None and (not isinstance(value, int) or value < 0):
        raise MalformedError(f'{value!r:.60} is not true, false, a fencing token or "{SESSION}"')
    return value if value and value > 1 else bool(value)


def _was_held(value: Any) -> bool:
    if not isinstance(value, int) or value not in (0, 1):
        raise MalformedError(
            f'after "{SESSION}", it must say with true or false whether the lock was still held'
        )
    return bool(value)


@dataclass(slots=True)
class _Lock:
    name: str
    is_kept: bool
    holder: Client | None = None
    owner: int = 0
    due_s: float = 0
    """From then on, a refusal lets the holder release."""
    refused_s: float = -math.inf
    """When the latest refusal came."""
    open: set[int] = field(default_factory=set)
    """The owners whose `acquire` is under way."""


class Locks(ClientWorkload):
    """Clients hold locks, while the others try to take them."""

    model = "mutex"
    requests = "`acquire {name, owner, seconds}` → `{granted}`, `release {name, owner}`"
    promise = (
        "A lock has one holder until its release or the end of its lease. Fencing tokens rise."
    )
    clients_min = 2 * _LOCKS

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._names = (f"lock-{number}" for number in count())
        self._owners = count(1)
        clients = options.concurrency or len(self.clients)
        locks = max(1, min(options.key_count or min(_LOCKS, clients // 2), clients - 1))
        self._locks = [_Lock(next(self._names), n == 0 and locks > 1) for n in range(locks)]
        self._doubts: deque[tuple[str, int, int]] = deque(maxlen=_DOUBTS_MAX)
        """The owners that may hold a lock, although no client does: name, owner, and the tries to release it."""
        self._served: set[str] = set()
        """The clients whose last request got an answer."""
        self._in_session: set[int] = set()
        """The owners whose lock ends with their session, until they release it."""

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "acquire", "release"

    @override
    def rests(self, client: Client) -> bool:
        """See `Workload.rests`."""
        lock = self._held_by(client)
        return lock is not None and lock.refused_s < max(lock.due_s, self.now() - _FRESH_S)

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if self.rests(client):
            yield Pause(POLL_S)
        elif (lock := self._held_by(client)) is not None:
            name, lock.holder = lock.name, None
            if client.rng.random() > _REUSED_SHARE:
                lock.name = next(self._names)
            yield from self._release(client, name, lock.owner)
        elif self._doubts and client.rng.getrandbits(1):
            yield from self._release(client, *self._doubts.popleft())
        else:
            yield from self._compete(client, self._choice(client))

    @override
    def look(self, reader: Client) -> Exchange:
        """Ask for a lock that is held. All other clients of the node may be holders, or wait for an answer."""
        yield from self._challenge(reader, reader.rng.choice(self._held() or self._locks))

    @override
    def final(self, client: Client) -> Exchange:
        """Ask once more for each lock that is held. A holder with a session shows that it has kept its lock."""
        if (own := self._held_by(client)) is not None and own.owner in self._in_session:
            own.holder = None
            yield from self._release(client, own.name, own.owner)
        if not own:
            for lock in self._held():
                for _ in range(FINAL_TRIES):
                    if (yield from self._challenge(client, lock)) is not None:
                        break

    @override
    def _answer(self, client: Client, request: Request, reply: Body | None) -> Outcome:
        """A new error may be the first sign of a failover, so the holders wait for another refusal."""
        outcome = super()._answer(client, request, reply)
        if outcome.error is None:
            self._served.add(client.name)
        elif client.name in self._served:
            self._served.remove(client.name)
            for lock in self._locks:
                lock.refused_s = -math.inf
        return outcome

    def _held(self) -> list[_Lock]:
        return [lock for lock in self._locks if lock.holder is not None]

    def _held_by(self, client: Client) -> _Lock | None:
        return next((lock for lock in self._locks if lock.holder is client), None)

    def _choice(self, client: Client) -> _Lock:
        """All clients rush to a free lock, so that their requests overlap."""
        free = [lock for lock in self._locks if lock.holder is None]
        first = self._locks[0]
        if first.is_kept and (first.holder is None or client.rng.random() < _KEPT_SHARE):
            return first
        return client.rng.choice(free or [lock for lock in self._locks if not lock.is_kept])

    def _compete(self, client: Client, lock: _Lock) -> Exchange:
        name, owner = lock.name, next(self._owners)
        was_free = lock.holder is None and not lock.open
        lock.open.add(owner)
        granted = yield from self._acquire(client, name, owner)
        lock.open.discard(owner)
        if granted and (lock.holder is not None or lock.name != name):
            if lock.name == name and lock.owner in self._in_session:  # its holder has lost it
                lock.due_s = lock.refused_s = self.now()
            yield from self._release(client, name, owner)
        elif granted:
            longest_s = _BRIEF_S_MAX if self._locks[1:] else _ONLY_S_MAX
            lock.holder, lock.owner = client, owner
            lock.due_s = self.now() + (_KEPT_S if lock.is_kept else client.rng.random() * longest_s)
        elif granted is not None and lock.name == name:
            lock.refused_s = self.now()
            if was_free and lock.holder is None and not lock.open:
                lock.name = next(self._names)  # a request of unknown outcome may have taken it

    def _challenge(self, client: Client, lock: _Lock) -> Routine[bool | None]:
        name, owner = lock.name, next(self._owners)
        if granted := (yield from self._acquire(client, name, owner)):
            yield from self._release(client, name, owner)
        return granted

    def _acquire(self, client: Client, name: str, owner: int) -> Routine[bool | None]:
        """Tell whether the lock was granted; None after an error."""
        body = {"type": "acquire", "name": name, "owner": owner, "seconds": LEASE_S}
        request = Request(body, [owner, LEASE_S], name, result="granted", check=_granted)
        outcome = yield from self._ask(client, request)
        if outcome.error is not None and not outcome.is_definite:
            self._doubts.append((name, owner, 0))
        if outcome.value == SESSION:
            self._in_session.add(owner)
        return bool(outcome.value) if outcome.error is None else None

    def _release(self, client: Client, name: str, owner: int, tries: int = 0) -> Exchange:
        request = Request({"type": "release", "name": name, "owner": owner}, owner, name)
        if owner in self._in_session:
            self._in_session.remove(owner)
            request = replace(request, result="held", check=_was_held)
        error = (yield from self._ask(client, request)).error
        if error is not None and tries < _RELEASES_MAX:
            self._doubts.append((name, owner, tries + (not error.startswith(_UNSENT))))
