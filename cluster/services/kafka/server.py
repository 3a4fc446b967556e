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
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final, Literal, override

from kafka.protocol import metadata as m
from kafka.protocol import producer as p

from cluster.client.api import set_timeout
from cluster.client.connections import hardware_margin_s
from cluster.client.dlog.admin import Admin
from cluster.common.files.copies import ServiceFiles
from cluster.common.files.early_acks import EarlyAcks
from cluster.common.files.requests import (
    OK,
    UNANSWERED,
    RequestWriter,
)
from cluster.emulator.status.frames import ClusterFrame
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import Listener, caller_of, has_hung_up
from cluster.services.common.activity import Activity
from cluster.services.common.gateway_process import GatewayProcess
from cluster.services.kafka.audit import check_answer, codes_in
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.interception import UNSEEN, Arrival, Interceptor, outcome_of
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.records import EARLY, NEWEST_VERSION, OLDEST_VERSION, Records
from cluster.services.kafka.requests import Broker, Connection
from cluster.services.kafka.shortcuts import ServiceShortcuts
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

_SMALL_PRODUCE_BYTES_MAX: Final = 4 * KIB
"""The event loop decodes such a request itself, because handing it to a thread costs more than decoding it."""
_DRAIN_LOOK_S: Final = 0.002
_PRODUCE: Final = struct.pack(">h", p.ProduceRequest.API_KEY)
_SMALL_TALK: Final = tuple(
    struct.pack(">h", x.API_KEY) for x in (m.ApiVersionsRequest, m.MetadataRequest)
)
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


def _decode_produce(frame: bytes) -> Any:
    """Decode a Produce request, but not its batches. Raises an error of any kind if it is malformed."""
    version = int.from_bytes(frame[2:4])
    if not OLDEST_VERSION <= version <= NEWEST_VERSION:
        raise ValueError(f"version {version} of Produce is not supported")
    return p.ProduceRequest.decode(frame, version=version, header=True)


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
    lost: Arrival = UNSEEN
    """The request whose response a fault has lost."""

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
        shortcuts = ServiceShortcuts(ServiceFiles(port.run_dir))
        self._broker = Broker(Admin(port.endpoints, TIMEOUT_S), port.node, port.spec, shortcuts)
        self._threads = ThreadPoolExecutor(CONNECTIONS_MAX, "kafka")
        session = self._broker.admin.session
        leaders = Leaders(session, self._broker.placement)
        acks = EarlyAcks(port.run_dir, port.node)
        self._backlogs = Backlogs(session.router.loop, leaders, self._broker.brokers, acks)
        self._connections: set[_Intake] = set()
        self._activity = Activity(port.run_dir, port.node)
        record, coordinator = (
            RequestWriter(port.run_dir, port.node),
            self._broker.groups.coordinator,
        )
        self._interceptor = Interceptor(port.faults, record, coordinator, self._threads)
        self._listener = Listener(
            port.faults,
            Guard(port.run_dir, port.spec.open_to),
            lambda: asyncio.StreamReaderProtocol(_Reader(MIB), self._serve),
        )
        self._running_since = port.frame.node(port.node).process.since_unix_ms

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
        await self._interceptor.late.wait()
        while any(one.is_behind for one in self._connections):
            await asyncio.sleep(_DRAIN_LOOK_S)

    async def _answer(
        self, connection: Connection, frame: bytes, intake: _Intake, produced: _Produced
    ) -> bool:
        """Answer one request, unless a fault hits it. Return False if its response is lost."""
        arrival = await self._interceptor.begin(connection, frame, intake.writer)
        if arrival.effect == "before" and intake.writer.is_closing():
            return False  # the event has broken its connection
        if arrival.effect == "apply-late":
            self._interceptor.put_off(arrival, partial(self._apply, connection, frame, produced))
        if frame.startswith(_PRODUCE):
            if await self._produce(arrival, frame, produced):
                return True
            response = None
        else:
            intake.state = "blocked"
            response = await self._respond(arrival, connection, frame)
        if response is None:
            response = await self._interceptor.spoil(arrival, connection, frame, intake.writer)
        if response is None:
            intake.lost = arrival
            return False
        now = time.monotonic()
        if _is_quiet(intake.reader, intake.writer):
            connection.quiet_at = now
        intake.writer.write(response)
        return True

    async def _produce(self, arrival: Arrival, frame: bytes, produced: _Produced) -> bool:
        """Apply a Produce, and queue its response. Return False instead if a fault spoils that."""
        interceptor, in_part = self._interceptor, arrival.effect == "fail-part"
        request, outcome = await produced.begin(frame, arrival.error_code, in_part=in_part)
        if arrival.began_s:
            ok = OK if request.expect_response() else UNANSWERED
            outcome.add_done_callback(
                lambda done: interceptor.record_end(arrival, outcome_of(done.result(), ok))
            )
        if arrival.awaits_response:
            fields = await asyncio.wrap_future(outcome)
            if interceptor.strikes(arrival, fields):
                await produced.wait()
                if arrival.effect != "pause":
                    return False
                await interceptor.hold_response(arrival, fields)
        produced.add(request, outcome)
        return True

    async def _respond(
        self, arrival: Arrival, connection: Connection, frame: bytes
    ) -> bytes | None:
        """Apply a request other than Produce, and return its response; None if a fault spoils that."""
        in_part = arrival.effect == "fail-part"
        answer = partial(connection.answer, frame, arrival.error_code, in_part=in_part)
        fields, response = await asyncio.get_running_loop().run_in_executor(self._threads, answer)
        self._interceptor.end(arrival, fields)
        if self._interceptor.strikes(arrival, fields):
            if arrival.effect != "pause":
                return None
            await self._interceptor.hold_response(arrival, fields)
        return response

    async def _apply(self, connection: Connection, frame: bytes, produced: _Produced) -> Fields:
        """Apply a write for which no client waits."""
        if frame.startswith(_PRODUCE):
            _, outcome = await produced.begin(frame, 0, in_part=False)
            return await asyncio.wrap_future(outcome)
        loop = asyncio.get_running_loop()
        fields, _ = await loop.run_in_executor(self._threads, connection.answer, frame)
        return fields

    async def _converse(self, intake: _Intake) -> None:
        reader, writer = intake.reader, intake.writer
        records = Records(
            self._broker.admin,
            self._broker.topics,
            self._broker.placement,
            self._backlogs,
            self._activity.note_records,
        )
        incarnation = self._port.faults.callers.incarnation_at(caller_of(writer))
        connection = Connection(self._broker, self._backlogs, incarnation)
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
            self._interceptor.abandon(intake.lost)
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
