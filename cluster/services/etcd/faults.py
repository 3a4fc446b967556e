"""The faults and the record of etcd's requests and watches, for gRPC and the JSON gateway alike.

On a stream, each renewal, each new watch and each message with events is a request. TCP loses no single message, so a stream that has
lost a reply stays silent. `lose-reply` and `fail-after` strike only when the reply exists, so their proof counts no
request that failed or was never applied. While a test runs a service, the requests of all other clients are *spared*:
they get no fault, and are not recorded.
"""

import asyncio
import contextlib
import copy
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, NamedTuple

from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message import Message
from grpc import StatusCode

from cluster.client.store import with_prefix
from cluster.client.types import LOCAL
from cluster.common.files.requests import (
    ABANDONED,
    APPLIED_LATE,
    CANCELLED,
    HELD,
    KILLED_AFTER,
    KILLED_BEFORE,
    LOST,
    OK,
    RESET,
    WATCH_EVENT,
    Access,
    RequestWriter,
    Trait,
)
from cluster.emulator.faults.apis import ETCD_ERRORS, IN_THE_REPLY, WITH_SUBJECT
from cluster.external.proxy.client_rules import ClientRule
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.listener import Listener
from cluster.services.common.late_writes import LateWrites
from cluster.services.etcd.calls import Answer, Around, Call
from cluster.services.etcd.loopback import OWN_WATCH_ID
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError, is_read_only, is_serializable
from cluster.services.etcd.protos import ELECTION, HEALTH, LOCK
from cluster.services.etcd.watches import CALLER, EMPTY_WATCH, Watches
from node.kv.model import ReadSummary, upper_bound

CANCEL_REASON: Final = "raftdeck: ended by client end-watch"
_SUBSTITUTES: Final = {
    "Watch": EMPTY_WATCH,
    "LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=0),
    "LeaseTimeToLive": pb.LeaseTimeToLiveRequest(ID=0),
}
"""For an error `IN_THE_REPLY`, the service gets this request, which has no effect and keeps the replies in order."""
_WRITES: Final = (
    "Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke", "Lock", "Unlock", "Campaign", "Proclaim",
    "Resign", "Auth", "User", "Role",
)  # fmt: skip
_READS: Final = ("Get", "List", "Status")
"""How the names of the methods that write begin, and how they do not end."""
_RENEWAL: Final = "LeaseKeepAlive"
"""Clients send it while they wait, so it is no sign that they act."""
_WITHOUT_CODES: Final = (LOCK.full_name, ELECTION.full_name)
"""These services give every error of etcd as UNKNOWN."""


def apply_faults(
    listener: Listener, record: RequestWriter, late: LateWrites, watches: Watches, member: Member
) -> Around:
    """Let the faults of a gateway hit its watches. Return the wrapper that injects faults into calls, and records them."""
    faults = listener.faults
    gateway = _Gateway(listener, record, watches, member, late)

    def around(call: Call, answer: Answer) -> Awaitable[Any]:
        is_health = call.method.service == HEALTH.full_name  # it has a method Watch, too
        if is_health or not (faults.rules or call.method.takes_stream or record.is_on):
            return answer(call)
        return _FaultyCall(gateway, call).run(answer)

    of_watches = _WatchFaults(faults, watches, member)
    faults.verbs |= {"end-watch": of_watches.end, "compact": of_watches.compact}
    faults.listeners.append(of_watches.release)
    return around


@dataclass(slots=True)
class _Owed:
    """A request that awaits its reply."""

    request: Any
    began_s: float
    """For `RequestWriter.end`."""
    is_spared: bool
    rule: ClientRule | None = None
    """The fault that has chosen it."""
    fault: int = 0
    """The number of that fault, once it has struck."""
    was_held: bool = False
    fate: str = ""
    """Its outcome in the record, however its call ends."""


class _Gateway(NamedTuple):
    """What all calls share."""

    listener: Listener
    record: RequestWriter
    watches: Watches
    member: Member
    late: LateWrites


class _FaultyCall:
    def __init__(self, gateway: _Gateway, call: Call) -> None:
        self._listener = gateway.listener
        self._record = gateway.record
        self._watches = gateway.watches
        self._member = gateway.member
        self._late = gateway.late
        self._faults = gateway.listener.faults
        self._call = call
        self._kind = call.method.name
        self._port, _ = call.origin()
        self._incarnation = self._faults.callers.incarnation_at(self._port)
        self._is_silent = False
        self._lost_s = 0.0
        """The time in the record of the request whose reply was lost."""
        self._owed: deque[_Owed] = deque()
        self._reset: asyncio.TimerHandle | None = None

    async def run(self, answer: Answer) -> Any:
        call, outcome = replace(self._call, send=self._send), CANCELLED
        CALLER.set(self._incarnation)
        try:
            try:
                is_stream = call.method.takes_stream
                request = self._requests() if is_stream else await self._ask(call.request)
                if not is_stream:
                    await self._keep_order(request, answer)
                response = await answer(replace(call, request=request))
                if response is not None:
                    await self._hit(response)
                if not self._is_silent:
                    return response
            except CallError as error:
                if not self._is_silent:
                    outcome = error.details
                    raise
            return await asyncio.Future()  # cancelled when the client gives up
        finally:
            if self._reset is not None:
                self._reset.cancel()
            self._record.end(self._lost_s, ABANDONED)
            for owed in self._owed:
                self._end(owed, outcome)

    def _is_spared(self) -> bool:
        """Without a fault or a record it makes no difference, so a busy stream does not ask."""
        return bool(self._faults.rules or self._record.is_on) and self._faults.callers.spares(
            self._incarnation
        )

    def _end(self, owed: _Owed, outcome: str) -> None:
        self._record.end(owed.began_s, owed.fate or outcome, owed.fault)
        if owed.was_held:
            self._faults.note_end_of_held(owed.fault)

    async def _keep_order(self, request: Any, answer: Answer) -> None:
        """Apply the late writes before a new one. If a fault makes this one late, raise its timeout."""
        if _access(self._kind, request) == "write":
            await self._late.flush()
        owed = self._owed[0]
        if owed.rule is None or owed.rule.effect != "apply-late":
            return
        owed.fault = owed.rule.fault

        async def apply() -> None:
            with contextlib.suppress(CallError):  # no client waits for the outcome
                await answer(self._call)
                self._record.end(owed.began_s, APPLIED_LATE, owed.fault)

        self._late.add(owed.fault, apply)
        raise self._error("ErrTimeout")

    async def _requests(self) -> AsyncIterator[Any]:
        async for request in self._call.request:
            is_request = self._kind != "Watch" or request.HasField("create_request")
            yield await self._ask(request) if is_request else request

    async def _ask(self, request: Any) -> Any:
        """Return the request that the service shall get. Raises `CallError`."""
        is_spared = self._is_spared()
        began_s = self._begin(request) if self._record.is_on and not is_spared else 0
        if self._is_silent:
            return request
        self._owed.append(owed := _Owed(request, began_s, is_spared))
        if is_spared:
            return request
        self._faults.callers.note_sighting(self._port)
        if self._kind != _RENEWAL:
            self._faults.note_activity()
        rule = self._faults.request(
            self._kind, incarnation=self._incarnation, concerns=partial(_concerns, request)
        )
        if rule is not None and rule.effect == "stale-read":
            return await self._made_stale(owed, rule)
        if rule is None or rule.effect not in ("fail", "before"):
            owed.rule = rule
            return request
        owed.fault = rule.fault
        if rule.effect == "before":
            owed.was_held = True
            await self._hold(owed, rule, KILLED_BEFORE)
            return request
        owed.rule = rule
        if rule.error not in IN_THE_REPLY.get(self._kind, ()):
            raise self._error(rule.error)
        if rule.error != "ErrCompacted":
            return _SUBSTITUTES[self._kind]
        # Such a watch is created first. Until it is cancelled, it must get no event.
        quiet = copy.deepcopy(request)
        quiet.create_request.start_revision = 1 << 62
        owed.request = quiet.create_request
        return quiet

    async def _hold(self, owed: _Owed, rule: ClientRule, fate_if_killed: str) -> None:
        """Hold a request or its reply. Raises `CallError` if the fault has killed its sender."""
        self._record.end(owed.began_s, HELD, rule.fault)
        if rule.is_fatal:
            owed.fate = fate_if_killed
        await self._faults.hold(rule, self._incarnation)
        if rule.is_fatal:
            raise CallError(StatusCode.CANCELLED, fate_if_killed, prefix="")

    async def _made_stale(self, owed: _Owed, rule: ClientRule) -> Any:
        """Return a serializable Range as a member would see it that has applied only what it has told its clients."""
        if not owed.request.serializable or owed.request.revision or not self._faults.strike(rule):
            return owed.request
        owed.rule, owed.fault, told = rule, rule.fault, self._member.revision
        owed.request = copy.deepcopy(owed.request)
        oldest = (await self._member.read(ReadSummary(), LOCAL)).oldest
        owed.request.revision = max(1, told, oldest)
        return owed.request

    def _begin(self, request: Any) -> float:
        caller, deadline_s = self._call.origin()
        ranges = _ranges(request) if self._kind in WITH_SUBJECT["key"] else ()
        access = _access(self._kind, request)
        traits: tuple[Trait, ...] = (
            ("revision",) if self._kind == "Range" and request.revision else ()
        )
        return self._record.begin(
            caller,
            self._kind,
            ranges,
            access,
            round(deadline_s, 1),
            traits=traits,
            incarnation=self._incarnation,
        )

    async def _send(self, response: Any) -> None:
        if self._kind != "Watch" or response.created:
            await self._hit(response)
        elif response.events and not self._is_silent:
            self._hit_events(response)
        if not self._is_silent and self._call.send is not None:
            await self._call.send(response)

    async def _hit(self, reply: Any) -> None:
        """Apply the fault that has chosen the request of this reply. Raises `CallError`."""
        if not self._owed or self._is_silent:
            return
        owed, rule = self._owed[0], self._owed[0].rule
        outcome = OK if getattr(reply, "succeeded", True) else f"{OK}, its comparison is false"
        if self._kind in ("LeaseGrant", _RENEWAL) and reply.TTL > 0:
            self._faults.callers.note_sighting(self._port, reply.ID, reply.TTL)
        if rule is not None and rule.effect == "fail":
            self._put_error(rule, owed.request, reply)
            outcome = ETCD_ERRORS[rule.error][1]
        elif rule is not None and rule.effect == "stale-read":
            reply.header.revision, outcome = owed.request.revision, f"{OK}, stale"
        elif rule is not None and not self._is_spared() and self._faults.strike(rule):
            owed.fault = rule.fault
            if rule.effect == "fail-after":
                raise self._error(rule.error)
            if rule.effect == "pause":
                await self._hold(owed, rule, KILLED_AFTER)
            else:
                outcome = self._fall_silent(rule, owed.began_s)
        elif self._kind != _RENEWAL and not owed.is_spared:
            self._faults.note_activity(partial(self._overtakes, owed.request, outcome))
        self._end(self._owed.popleft(), outcome)

    def _overtakes(self, request: Any, outcome: str, rule: ClientRule) -> bool:
        is_written = outcome == OK and _access(self._kind, request) == "write"
        return is_written and self._kind in rule.requests and _concerns(request, rule)

    def _hit_events(self, response: Any) -> None:
        """Record a message with events, and lose it if a fault says so."""
        if self._is_spared():
            return
        began_s = 0.0
        if self._record.is_on:
            ranges = _ranges(response)
            began_s = self._record.begin(
                self._port, WATCH_EVENT, ranges, "local", incarnation=self._incarnation
            )
        rule = self._faults.request(WATCH_EVENT, concerns=partial(_concerns, response))
        if rule is not None and self._faults.strike(rule):
            self._record.end(began_s, self._fall_silent(rule, began_s), rule.fault)
        else:
            self._record.end(began_s, OK)

    def _fall_silent(self, rule: ClientRule, began_s: float) -> str:
        """Lose this reply and all later ones. Return the outcome for the record."""
        self._is_silent = True
        self._lost_s = began_s
        if rule.reset_ms is not None:
            self._reset = asyncio.get_running_loop().call_later(
                rule.reset_ms / 1000, self._listener.reset_caller, self._port
            )
        return RESET if rule.reset_ms == 0 else LOST

    def _put_error(self, rule: ClientRule, request: Any, reply: Any) -> None:
        """Turn the reply to a substitute into the reply with the rule's error."""
        if self._kind != "Watch":
            reply.ID = request.ID
        elif rule.error == "ErrCompacted":
            for watch in self._watches.open():
                if watch.request is request:
                    watch.stream.cancel(watch, 0, reply.header.revision)
        else:
            reply.cancel_reason = self._error(rule.error).cancel_reason

    def _error(self, name: str) -> CallError:
        status, text = ETCD_ERRORS[name]
        if self._call.method.service in _WITHOUT_CODES and status != name:
            status = "UNKNOWN"
        return CallError(StatusCode[status], text, prefix="")


def _access(kind: str, request: Any) -> Access:
    if kind == "Range":
        return "local" if request.serializable else "read"
    if kind == "Txn" and is_read_only(request):
        return "local" if is_serializable(request) else "read"
    if kind in ("Leader", "LeaseKeepAlive", "LeaseTimeToLive"):
        return "read"
    return "write" if kind.startswith(_WRITES) and not kind.endswith(_READS) else "local"


def _concerns(request: Any, rule: ClientRule) -> bool:
    if not rule.key:
        return True
    first, end = with_prefix(rule.key.encode())
    return any(key < upper_bound(first, end) and first < bound for key, bound in _ranges(request))


def _ranges(message: Any) -> Iterator[tuple[bytes, bytes]]:
    """Yield the first key and the bound of each range in a request, however deep it lies."""
    if hasattr(message, "key"):
        yield message.key, upper_bound(message.key, getattr(message, "range_end", b""))
    elif hasattr(message, "name"):  # of a lock or an election
        yield with_prefix(message.name + b"/")
    for field, value in message.ListFields():
        if field.message_type is not None:
            for part in [value] if isinstance(value, Message) else value:
                yield from _ranges(part)


class _WatchFaults:
    def __init__(self, faults: PortFaults, watches: Watches, member: Member) -> None:
        self._faults, self._watches, self._member = faults, watches, member

    def _of_clients(self) -> list[Any]:
        watches = (watch for watch in self._watches.open() if watch.id != OWN_WATCH_ID)
        return [watch for watch in watches if not self._faults.callers.spares(watch.stream.caller)]

    def end(self, rule: ClientRule) -> None:
        """Cancel the watches whose range has a key with the rule's prefix."""
        key, end = with_prefix(rule.key.encode())
        for watch in self._of_clients():
            is_chosen = watch.key < upper_bound(key, end) and key < watch.bound
            if is_chosen and self._faults.strike(rule):
                watch.stream.cancel(watch, self._member.revision, reason=CANCEL_REASON)

    def compact(self, rule: ClientRule) -> None:
        """Hold the open watches back. When the rule has a revision, cancel those that have missed it."""
        for watch in self._of_clients():
            if not rule.revision:
                watch.held_by, watch.is_synced = watch.held_by or rule.fault, False
            elif watch.held_by and watch.revision < rule.revision and self._faults.strike(rule):
                watch.stream.cancel(watch, 0, rule.revision)

    def release(self) -> None:
        """Let the watches continue that a fault has held, and not compacted."""
        standing = {0, *(rule.fault for rule in self._faults.rules)}
        for watch in self._watches.open():
            if watch.held_by not in standing:
                watch.held_by = 0
                self._watches.hurry()
