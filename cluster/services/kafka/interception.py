"""Records Kafka's requests, and applies the faults that hit them. `server` calls it around each request.

Only a response without an error is lost, replaced or held, so the proof of a fault counts no refused request.
While a test runs a service, the requests of all other clients are *spared*: they get no fault, and are not recorded.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, cast

from cluster.common.files.copies import Incarnation
from cluster.common.files.requests import (
    ABANDONED,
    APPLIED_LATE,
    HELD,
    KILLED_AFTER,
    KILLED_BEFORE,
    LOST,
    OK,
    RESET,
    WITH_RECORDS,
    RequestWriter,
)
from cluster.emulator.faults.apis import HOUSEKEEPING, KAFKA_WRITES, LATE_ERRORS, POLLS
from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.external.proxy.client_rules import REBALANCED, REBALANCING, ClientRule
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.listener import caller_of, reset
from cluster.services.common.late_writes import LateWrites
from cluster.services.kafka.audit import codes_in
from cluster.services.kafka.coordinator import Coordinator
from cluster.services.kafka.requests import Connection, Description
from cluster.services.kafka.wire import Fields

_REFUSING: Final = "fail", "fail-part", "apply-late"
"""The effects that answer with an error, instead of applying the request now."""
_AT_THE_REPLY: Final = "fail-after", "lose-reply", "pause"
"""The effects that need a successful response."""
_ROUTINE: Final = *HOUSEKEEPING, *POLLS
"""An idle client sends them too, so they are no sign that it acts, unless they bring it records."""
_AFTER_LATE_WRITES: Final = *KAFKA_WRITES, "JoinGroup", "LeaveGroup"
"""A coordinator has accepted a late commit already, so a later change of the group must not refuse it."""
_ERROR_NAMES: Final = {code: name for name, code in KAFKA_ERRORS.items()}


@dataclass(frozen=True, slots=True)
class Arrival:
    """What the faults and the record have made of a request."""

    kind: str = ""
    """Empty if neither looks at it."""
    incarnation: Incarnation | None = None
    rule: ClientRule | None = None
    """The fault that has chosen it."""
    began_s: float = 0.0
    """For `RequestWriter.end`."""

    @property
    def effect(self) -> str:
        """That of its rule; empty without one."""
        return self.rule.effect if self.rule else ""

    @property
    def error_code(self) -> int:
        """The error that it gets instead of being applied; 0 if there is none."""
        return KAFKA_ERRORS[self.rule.error] if self.rule and self.effect in _REFUSING else 0

    @property
    def awaits_response(self) -> bool:
        """Whether its fault strikes only at a successful response."""
        return self.effect in _AT_THE_REPLY


UNSEEN: Final = Arrival()


def outcome_of(fields: Fields, ok: str = OK) -> str:
    """Return the outcome of a response, for the record."""
    if code := next(codes_in(fields), 0):
        return _ERROR_NAMES.get(code, f"error {code}")
    fetched = (x for topic in fields.get("responses", ()) for x in topic.get("partitions", ()))
    return WITH_RECORDS if any(x.get("records") for x in fetched) else ok


class Interceptor:
    """That of one gateway. For its event loop, except `record_end`."""

    def __init__(
        self,
        faults: PortFaults,
        record: RequestWriter,
        coordinator: Coordinator,
        threads: ThreadPoolExecutor,
    ) -> None:
        self.late = LateWrites(faults)
        self._faults = faults
        self._record = record
        self._coordinator = coordinator
        self._threads = threads
        faults.verbs["evict"] = self._evict

    async def begin(
        self, connection: Connection, frame: bytes, writer: asyncio.StreamWriter
    ) -> Arrival:
        """Record a request, and find the fault that has chosen it. That may hold the request, or close `writer`."""
        if not (self._faults.rules or self._record.is_on):
            return UNSEEN
        loop = asyncio.get_running_loop()
        request = await loop.run_in_executor(self._threads, connection.describe, frame)
        arrival = UNSEEN
        if request.kind and not self._faults.callers.spares(connection.incarnation):
            arrival = self._arrival_of(request, caller_of(writer), connection.incarnation)
        if (rule := arrival.rule) is not None and rule.effect == "before":
            self._record.end(arrival.began_s, KILLED_BEFORE if rule.is_fatal else HELD, rule.fault)
            await self._faults.hold(rule, arrival.incarnation)
            if rule.is_fatal:
                writer.close()
        if request.kind in _AFTER_LATE_WRITES:
            await self.late.flush()
        return arrival

    def put_off(self, arrival: Arrival, apply: Callable[[], Awaitable[Fields]]) -> None:
        """Keep a write for later. Its client gets an error meanwhile."""
        assert arrival.rule is not None
        fault = arrival.rule.fault

        async def apply_and_record() -> None:
            if not any(codes_in(await apply())):
                self._record.end(arrival.began_s, APPLIED_LATE, fault)

        self.late.add(fault, apply_and_record)

    def record_end(self, arrival: Arrival, outcome: str) -> None:
        """Record how the work on a request has ended. For any thread."""
        fault = arrival.rule.fault if arrival.rule and not arrival.awaits_response else 0
        self._record.end(arrival.began_s, outcome, fault)

    def end(self, arrival: Arrival, fields: Fields) -> None:
        """As `record_end`, and tell the faults that wait for the other clients."""
        if arrival is UNSEEN:
            return
        self.record_end(arrival, outcome := outcome_of(fields))
        if arrival.kind == "SyncGroup" and outcome == OK:
            self._faults.note_mark(REBALANCED)
        elif arrival.kind not in _ROUTINE or outcome == WITH_RECORDS:
            self._faults.note_activity()

    def strikes(self, arrival: Arrival, fields: Fields) -> bool:
        """Tell whether a fault hits this response, and count that."""
        if arrival.rule is None or not arrival.awaits_response or any(codes_in(fields)):
            return False
        return not self._faults.callers.spares(arrival.incarnation) and self._faults.strike(
            arrival.rule
        )

    async def hold_response(self, arrival: Arrival, fields: Fields) -> None:
        """Wait until the fault that has hit a response releases it."""
        rule = arrival.rule
        assert rule is not None
        self._record.end(arrival.began_s, HELD, rule.fault)
        await self._faults.hold(rule, arrival.incarnation)
        outcome = KILLED_AFTER if rule.is_fatal else outcome_of(fields)
        self._record.end(arrival.began_s, outcome, rule.fault)

    async def spoil(
        self, arrival: Arrival, connection: Connection, frame: bytes, writer: asyncio.StreamWriter
    ) -> bytes | None:
        """Return the error that replaces the response to an applied request; None if that is lost."""
        rule, loop = arrival.rule, asyncio.get_running_loop()
        assert rule is not None
        outcome = rule.error or (RESET if rule.reset_ms == 0 else LOST)
        self._record.end(arrival.began_s, outcome, rule.fault)
        if rule.reset_ms is not None:
            loop.call_later(
                rule.reset_ms / 1000, reset, cast("asyncio.Transport", writer.transport)
            )
        if rule.effect == "lose-reply":
            return None
        code = KAFKA_ERRORS[rule.error]
        _, response = await loop.run_in_executor(self._threads, connection.answer, frame, code)
        return response

    def abandon(self, arrival: Arrival) -> None:
        """Record that a client no longer waits for its lost response."""
        self._record.end(arrival.began_s, ABANDONED)

    def _arrival_of(
        self, request: Description, port: int, incarnation: Incarnation | None
    ) -> Arrival:
        faults, began_s = self._faults, 0.0
        if self._record.is_on:
            began_s = self._record.begin(
                port,
                request.kind,
                ((x.encode(), x.encode() + b"\0") for x in request.topics),
                request.access,
                version=request.version,
                traits=request.traits,
                incarnation=incarnation,
            )
        if request.kind not in HOUSEKEEPING:
            faults.callers.note_sighting(port)
        if request.kind not in _ROUTINE:
            faults.note_activity()
        concerns = partial(_concerns, request)
        rule = faults.request(
            request.kind, incarnation=incarnation, has_reply=request.has_reply, concerns=concerns
        )
        if rule is not None and rule.effect == "apply-late":
            rule = replace(rule, error=LATE_ERRORS[request.kind])
        return Arrival(request.kind, incarnation, rule, began_s)

    def _evict(self, rule: ClientRule) -> None:
        def is_chosen(incarnation: Incarnation | None) -> bool:
            return rule.selects(incarnation) and not self._faults.callers.spares(incarnation)

        eviction = self._coordinator.evict(rule.group, is_chosen)
        for _ in range(eviction.evicted):
            self._faults.strike(rule)
        if eviction.remaining:
            self._faults.note_mark(REBALANCING)


def _concerns(request: Description, rule: ClientRule) -> bool:
    if rule.effect == "fail-part" and "several partitions" not in request.traits:
        return False
    if rule.effect == "apply-late" and request.access != "write":
        return False  # with acks=0 or 1, a broker waits for nothing
    return not rule.topic or rule.topic in request.topics
