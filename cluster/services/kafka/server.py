"""The server behind one Kafka gateway.

As in Kafka, a connection has one request in work at a time. A thread does that work, so it may wait.
Only Produce is read ahead, so that a producer does not wait for each sync in turn. A small Produce usually
needs no thread.
"""

import asyncio
import contextlib
import fcntl
import struct
import termios
import time
import traceback
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import Any, Final, Literal, cast, override

from kafka.protocol import metadata as m
from kafka.protocol import producer as p

from cluster.client.api import set_timeout
from cluster.client.connections import hardware_margin_s
from cluster.client.dlog.admin import Admin
from cluster.common.files.early_acks import EarlyAcks
from cluster.common.files.requests import (
    APPLIED_LATE,
    HELD,
    LOST,
    OK,
    RESET,
    UNANSWERED,
    WITH_RECORDS,
    RequestWriter,
)
from cluster.emulator.faults.apis import KAFKA_WRITES, LATE_ERRORS
from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.emulator.status.frames import ClusterFrame
from cluster.external.proxy.client_rules import ClientRule
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Listener, caller_of, has_hung_up, reset
from cluster.services.common.activity import Activity
from cluster.services.common.gateway_process import GatewayProcess
from cluster.services.common.late_writes import LateWrites
from cluster.services.kafka.audit import check_answer, codes_in
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.records import EARLY, NEWEST_VERSION, OLDEST_VERSION, Records
from cluster.services.kafka.requests import Broker, Connection, Description
from cluster.services.kafka.wire import Fields, framed
from node.console import say
from node.limits import KIB, MIB
from node.process.memory import keep_freed_memory

REQUEST_BYTES_MAX: Final = 100 * MIB
"""As in Kafka. A batch that is too large gets its error code, and does not end the connection."""
CONNECTIONS_MAX: Final = 1_024
"""At one gateway. Each may have a thread."""
AHEAD_MAX: Final = 3
"""Produce requests that may be in work when a connection begins another one."""
TIMEOUT_S: Final = 3.0
"""For a request to the cluster. After that, the client gets an error, and tries again."""

_REFUSING: Final = "fail", "fail-part", "apply-late"
"""The effects that answer with an error, instead of applying the request now."""
_AFTER_LATE_WRITES: Final = *KAFKA_WRITES, "JoinGroup", "LeaveGroup"
"""A coordinator has accepted a late commit already, so a later change of the group must not refuse it."""
_SMALL_PRODUCE_BYTES_MAX: Final = 4 * KIB
"""The event loop decodes such a request itself, because handing it to a thread costs more than decoding it."""
_DRAIN_LOOK_S: Final = 0.002
_PRODUCE: Final = struct.pack(">h", p.ProduceRequest.API_KEY)
_SMALL_TALK: Final = tuple(
    struct.pack(">h", x.API_KEY) for x in (m.ApiVersionsRequest, m.MetadataRequest)
)
_ERROR_NAMES: Final = {code: name for name, code in KAFKA_ERRORS.items()}
_say_once: Final = lru_cache(64)(say)
"""A client may repeat its mistake twenty times a second."""


class _Reader(asyncio.StreamReader):
    """Counts the bytes that have arrived and that `readexactly` has not returned yet."""

    unread = 0

    @override
    def feed_data(self, data: Any) -> None:
        self.unread += len(data)
        super().feed_data(data)

    @override
    async def readexactly(self, n: int) -> bytes:
        data = await super().readexactly(n)
        self.unread -= n
        return data


def _outcome(fields: Fields, ok: str = OK) -> str:
    if code := next(codes_in(fields), 0):
        return _ERROR_NAMES.get(code, f"error {code}")
    fetched = (x for topic in fields.get("responses", ()) for x in topic.get("partitions", ()))
    return WITH_RECORDS if any(x.get("records") for x in fetched) else ok


def _decode_produce(frame: bytes) -> Any:
    """Decode a Produce request, but not its batches. Raises an error of any kind if it is malformed."""
    version = int.from_bytes(frame[2:4])
    if not OLDEST_VERSION <= version <= NEWEST_VERSION:
        raise ValueError(f"version {version} of Produce is not supported")
    return p.ProduceRequest.decode(frame, version=version, header=True)


def _concerns(request: Description, rule: ClientRule) -> bool:
    if rule.effect == "fail-part" and "several partitions" not in request.traits:
        return False
    if rule.effect == "apply-late" and request.access != "write":
        return False  # with acks=0 or 1, a broker waits for nothing
    return not rule.topic or rule.topic in request.topics


def _is_quiet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Tell whether no further request has arrived."""
    assert isinstance(reader, _Reader)
    if writer.is_closing() or reader.unread:
        return False
    return not any(fcntl.ioctl(writer.get_extra_info("socket"), termios.FIONREAD, bytes(4)))


@dataclass(slots=True, eq=False)
class _Intake:
    """How far a connection has read what its client has sent."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    state: Literal["listening", "reading", "blocked"] = "listening"
    """A blocked one reads nothing before it has answered its present request, which may take long."""

    @property
    def is_behind(self) -> bool:
        if self.state == "listening":
            return not _is_quiet(self.reader, self.writer)
        return self.state == "reading"


class _Produced:
    """The Produce requests of one connection, and the responses that it still owes, in their order."""

    def __init__(
        self,
        records: Records,
        writer: asyncio.StreamWriter,
        activity: Activity,
        threads: ThreadPoolExecutor,
    ) -> None:
        self._threads = threads
        self._records = records
        self._writer = writer
        self._activity = activity
        self._tasks: deque[asyncio.Task[None]] = deque()

    async def begin(
        self, frame: bytes, error_code: int, *, in_part: bool
    ) -> tuple[Any, Future[Fields]]:
        """Decode a request and start its work. Return the request and its outcome. Raises if it is malformed."""
        if len(frame) <= _SMALL_PRODUCE_BYTES_MAX:
            request = _decode_produce(frame)
            if not self._records.may_block(request):
                return self._start(request, error_code, in_part=in_part)
        return await asyncio.get_running_loop().run_in_executor(
            self._threads, lambda: self._start(_decode_produce(frame), error_code, in_part=in_part)
        )

    def _start(self, request: Any, error_code: int, *, in_part: bool) -> tuple[Any, Future[Fields]]:
        """Hand the batches of a request to `Records`, and check its response later."""
        outcome = self._records.begin(request, error_code, in_part=in_part)
        if not error_code:
            outcome.add_done_callback(lambda done: check_answer("Produce", done.result()))
        return request, outcome

    def add(self, request: Any, outcome: Future[Fields]) -> None:
        earlier = list(self._tasks)
        self._tasks.append(asyncio.create_task(self._respond(request, outcome, earlier)))

    async def wait(self, left: int = 0) -> None:
        """Wait until at most so many are owed."""
        while len(self._tasks) > left:
            await self._tasks.popleft()

    async def _respond(
        self, request: Any, outcome: Future[Fields], earlier: list[asyncio.Task[None]]
    ) -> None:
        try:
            with self._activity.request():  # it may wait for a dead replica during a whole fault
                fields = await asyncio.wrap_future(outcome)
            for task in earlier:
                await task
            for taken in fields.pop(EARLY):
                # With acks=0, a producer takes silence for success.
                if not (request.expect_response() and self._writer.is_closing()):
                    taken.slot.acknowledge(taken.total)
            if request.expect_response():
                number = request.header.correlation_id
                self._writer.write(framed(p.ProduceResponse, request.version, number, fields))
            elif any(codes_in(fields)):
                self._writer.close()  # with acks=0, Kafka reports an error by hanging up
        except Exception:
            self._writer.close()  # `wait` raises it
            raise


class KafkaServer:
    """See `cluster.services.common.gateway_process.Server`."""

    def __init__(self, port: GatewayProcess) -> None:
        keep_freed_memory()
        self._port = port
        self._broker = Broker(Admin(port.endpoints, TIMEOUT_S), port.node, port.spec)
        self._threads = ThreadPoolExecutor(CONNECTIONS_MAX, "kafka")
        session = self._broker.admin.session
        leaders = Leaders(session, self._broker.placement)
        acks = EarlyAcks(port.run_dir, port.node)
        self._backlogs = Backlogs(session.router.loop, leaders, self._broker.brokers, acks)
        self._connections: set[_Intake] = set()
        self._activity = Activity(port.run_dir, port.node)
        self._record = RequestWriter(port.run_dir, port.node)
        self._listener = Listener(
            port.faults,
            Guard(port.run_dir, port.spec.open_to),
            lambda: asyncio.StreamReaderProtocol(_Reader(MIB), self._serve),
        )
        self._running_since = port.frame.node(port.node).process.since_unix_ms
        port.faults.verbs["evict"] = self._evict
        self._late = LateWrites(port.faults)

    def see(self, frame: ClusterFrame) -> None:
        """Take the newest frame."""
        admin = self._broker.admin
        admin.timeout = TIMEOUT_S + hardware_margin_s(admin.endpoints, MIB)
        set_timeout(admin.map, admin.timeout)
        self._broker.brokers.see(frame, self._port.numbers)
        since = frame.node(self._port.node).process.since_unix_ms
        # After a freeze, other brokers have coordinated our groups.
        self._broker.give_up(everything=since != self._running_since)
        self._running_since = since

    async def start(self, port: int) -> None:
        """Listen. Raises OSError."""
        await self._listener.open(port)

    async def drain(self) -> None:
        """Wait until the requests that have arrived are read. With acks=0, a producer does not wait for that."""
        await self._late.wait()
        while any(one.is_behind for one in self._connections):
            await asyncio.sleep(_DRAIN_LOOK_S)

    def _evict(self, rule: ClientRule) -> None:
        for _ in range(self._broker.groups.coordinator.evict(rule.group)):
            self._port.faults.strike(rule)

    async def _begin(
        self, connection: Connection, frame: bytes, writer: asyncio.StreamWriter
    ) -> tuple[ClientRule | None, float]:
        """Return the fault that has chosen a request, and its time in the record. It may hold the request."""
        faults, record, began_s = self._port.faults, self._record, 0.0
        if not (faults.rules or record.is_on):
            return None, began_s
        loop = asyncio.get_running_loop()
        one = await loop.run_in_executor(self._threads, connection.describe, frame)
        if record.is_on and one.kind:
            ranges = ((x.encode(), x.encode() + b"\0") for x in one.topics)
            began_s = record.begin(
                caller_of(writer),
                one.kind,
                ranges,
                one.access,
                version=one.version,
                traits=one.traits,
            )
        rule = faults.request(one.kind, has_reply=one.has_reply, concerns=partial(_concerns, one))
        if rule is not None and rule.effect == "before":
            record.end(began_s, HELD, rule.fault)
            await faults.hold(rule)
        if one.kind in _AFTER_LATE_WRITES:
            await self._late.flush()
        if rule is not None and rule.effect == "apply-late":
            rule = replace(rule, error=LATE_ERRORS[one.kind])
        return rule, began_s

    def _put_off(
        self, connection: Connection, frame: bytes, produced: _Produced, fault: int, began_s: float
    ) -> None:
        """Keep a write for later. Its client gets an error meanwhile."""
        in_thread = partial(asyncio.get_running_loop().run_in_executor, self._threads)

        async def apply() -> None:
            if frame.startswith(_PRODUCE):
                _, outcome = await produced.begin(frame, 0, in_part=False)
                fields = await asyncio.wrap_future(outcome)
            else:
                fields, _ = await in_thread(connection.answer, frame)
            if not any(codes_in(fields)):
                self._record.end(began_s, APPLIED_LATE, fault)

        self._late.add(fault, apply)

    async def _answer(
        self,
        connection: Connection,
        frame: bytes,
        intake: _Intake,
        produced: _Produced,
    ) -> bool:
        """Answer one request, unless a fault hits it. Return False if its response is lost.

        Only a response without an error is lost or replaced, so the proof of the fault counts no refused request.
        """
        in_thread = partial(asyncio.get_running_loop().run_in_executor, self._threads)
        faults, end = self._port.faults, self._record.end
        rule, began_s = await self._begin(connection, frame, intake.writer)
        if rule is not None and rule.effect == "before" and intake.writer.is_closing():
            return False  # the event has broken its connection
        if rule is not None and rule.effect == "apply-late":
            self._put_off(connection, frame, produced, rule.fault, began_s)
        code = KAFKA_ERRORS[rule.error] if rule and rule.effect in _REFUSING else 0
        in_part = rule is not None and rule.effect == "fail-part"
        after = rule if rule and rule.effect in ("fail-after", "lose-reply") else None
        fault = rule.fault if rule and not after else 0

        def is_hit(fields: Fields) -> bool:
            return after is not None and not any(codes_in(fields)) and faults.strike(after)

        if frame.startswith(_PRODUCE):
            request, outcome = await produced.begin(frame, code, in_part=in_part)
            if began_s:
                ok = OK if request.expect_response() else UNANSWERED
                outcome.add_done_callback(lambda x: end(began_s, _outcome(x.result(), ok), fault))
            if not (was_hit := after is not None and is_hit(await asyncio.wrap_future(outcome))):
                produced.add(request, outcome)
                return True
            await produced.wait()
            response = b""  # the fault replaces it
        else:
            intake.state = "blocked"
            answer = partial(connection.answer, frame, code, in_part=in_part)
            fields, response = await in_thread(answer)
            end(began_s, _outcome(fields) if began_s else "", fault)
            was_hit = is_hit(fields)
        if after is not None and was_hit:
            end(began_s, after.error or (RESET if after.reset_ms == 0 else LOST), after.fault)
            if after.reset_ms is not None:
                transport = cast("asyncio.Transport", intake.writer.transport)
                asyncio.get_running_loop().call_later(after.reset_ms / 1000, reset, transport)
            if after.effect == "lose-reply":
                return False
            _, response = await in_thread(connection.answer, frame, KAFKA_ERRORS[after.error])
        now = time.monotonic()
        if _is_quiet(intake.reader, intake.writer):
            connection.quiet_at = now
        intake.writer.write(response)
        return True

    async def _converse(self, intake: _Intake) -> None:
        reader, writer = intake.reader, intake.writer
        records = Records(
            self._broker.admin,
            self._broker.topics,
            self._broker.placement,
            self._backlogs,
            self._activity.note_records,
        )
        connection = Connection(self._broker, self._backlogs)
        produced = _Produced(records, writer, self._activity, self._threads)
        try:
            while True:
                intake.state = "listening"
                size = int.from_bytes(await reader.readexactly(4))
                intake.state = "reading"
                if size > REQUEST_BYTES_MAX:
                    raise ValueError(
                        f"the request has {size:,} bytes; the limit is {REQUEST_BYTES_MAX:,}"
                    )
                frame = await reader.readexactly(size)
                is_produce = frame.startswith(_PRODUCE)
                await produced.wait(AHEAD_MAX if is_produce else 0)
                # Such a client repeats its requests elsewhere. Only with acks=0 does it rely on old ones.
                if writer.is_closing() or (has_hung_up(writer) and not is_produce):
                    return
                is_talk = frame.startswith(_SMALL_TALK)
                with self._activity.small_talk() if is_talk else self._activity.request():
                    if not await self._answer(connection, frame, intake, produced):
                        break
                await writer.drain()
            intake.state = "blocked"
            while await reader.read(MIB):  # responses keep their order, so no later one can follow
                pass
        finally:
            await produced.wait()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(intake := _Intake(reader, writer))
        try:
            if len(self._connections) > CONNECTIONS_MAX:
                raise ValueError(f"the limit of {CONNECTIONS_MAX} connections is reached")
            with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                await self._converse(intake)
        except (
            Exception
        ) as error:  # the decoder raises errors of many kinds; one client must not end all
            place = traceback.extract_tb(error.__traceback__)[-1]
            _say_once(f"kafka gateway: a connection is closed: {error!r} in {place.name}")
        finally:
            self._connections.remove(intake)
            writer.close()
