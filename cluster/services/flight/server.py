"""The process that serves Arrow Flight. It keeps no state, and gRPC's flow control paces each stream.

    python -P -m cluster.services.flight.server RUN_DIR SUPERVISOR_PID

grpcio serves the port, because pyarrow's own server cannot limit the size of a request (ADR 45).
"""

import asyncio
import contextlib
import sys
import time
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import grpc
import msgspec
import pyarrow as pa
from pyarrow import flight

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError
from cluster.common.files.arrivals import DIRECT
from cluster.common.files.endpoints import HOST
from cluster.emulator.local import LocalCluster
from cluster.external.proxy.guard import Guard
from cluster.services.common.activity import Activity
from cluster.services.common.listening import FLIGHT_LOAD, FLIGHT_SERVICE, open_port
from cluster.services.flight import wire
from cluster.services.flight.admission import Slots
from cluster.services.flight.failures import CallError, failure_of
from cluster.services.flight.forker import Job
from cluster.services.flight.limits import QUERIES, READS, REQUEST_BYTES_MAX
from cluster.services.flight.queries import Queries, Query
from cluster.services.flight.reads import RECORDS, LogStream, Read, read_of
from cluster.services.sql.catalog import DIRECTORY
from node.system.orphans import die_with_parent

_OPTIONS: Final = (
    ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
    ("grpc.max_concurrent_streams", 4 * READS.per_client),  # with those that wait for a slot
    ("grpc.so_reuseport", 0),
)
_REFUSED: Final = ("Handshake", "PollFlightInfo", "DoPut", "DoExchange", "DoAction")


class _Call:
    """One call, and what it holds. Its blocking work runs on a thread of its own."""

    def __init__(self, context: Any) -> None:
        self.context, self.held = context, contextlib.ExitStack()
        self.client: str = context.peer()
        self.unread_since: float | None = None
        self._failure: CallError | None = None
        self._thread = ThreadPoolExecutor(1)
        self.held.callback(self._thread.shutdown, wait=False)

    async def take(self, slots: Slots) -> None:
        self.held.callback(slots.release, self)
        await slots.take(self)

    async def run[T](self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(work))

    async def write(self, message: bytes) -> None:
        self.unread_since = time.monotonic()
        await self.context.write(message)
        self.unread_since = None
        if self._failure:
            raise self._failure

    async def send(self, messages: Generator[bytes]) -> None:
        self.held.callback(self._thread.submit, messages.close)
        while message := await self.run(lambda: next(messages, b"")):
            await self.write(message)

    def end(self, error: CallError) -> None:
        self._failure = error
        self.held.close()


class _Service:
    """Flight's methods. Each takes the bytes of a request."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._directory, self._admin = cluster.spec.data_dir / DIRECTORY, Admin(cluster.endpoints())
        self._read_slots, self._query_slots = Slots(READS), Slots(QUERIES)
        self._queries = Queries(cluster.run_dir)

    async def list_flights(self, call: _Call, _: bytes) -> None:
        await call.take(self._read_slots)
        for log in await call.run(self._admin.logs):
            descriptor = flight.FlightDescriptor.for_path(log.name)
            await call.write(_flight_of(descriptor, Read(log.name), RECORDS))

    async def list_actions(self, call: _Call, _: bytes) -> None:
        """There are none. `raftdeck status` makes this call, and shows its trailer."""
        slots = (self._read_slots, READS), (self._query_slots, QUERIES)
        load = ", ".join(f"{len(taken)} of {x.total} {x.name}" for taken, x in slots)
        call.context.set_trailing_metadata([(FLIGHT_LOAD, f"{load} are open")])

    async def get_flight_info(self, call: _Call, request: bytes) -> bytes:
        descriptor = flight.FlightDescriptor.deserialize(request)
        read = _read_for(descriptor)
        return _flight_of(descriptor, read, await self._schema(call, read))

    async def get_schema(self, call: _Call, request: bytes) -> bytes:
        read = _read_for(flight.FlightDescriptor.deserialize(request))
        return bytes(flight.SchemaResult(await self._schema(call, read)).serialize())

    async def do_get(self, call: _Call, request: bytes) -> None:
        read = read_of(flight.Ticket.deserialize(request).ticket)
        if not read.sql:
            await call.send(_messages_of(await self._log(call, read)))
            return
        query = await self._query(call, Job(read.sql))
        while message := await query.message():
            await call.write(message)

    async def _schema(self, call: _Call, read: Read) -> pa.Schema:
        if not read.sql:
            return wire.with_warnings(RECORDS, (await self._log(call, read)).warnings)
        query = await self._query(call, Job(read.sql, only_schema=True))
        return pa.ipc.read_schema(pa.py_buffer(await query.message()))

    async def _log(self, call: _Call, read: Read) -> LogStream:
        await call.take(self._read_slots)
        return await call.run(lambda: LogStream(self._admin, self._directory, read))

    async def _query(self, call: _Call, job: Job) -> Query:
        await call.take(self._query_slots)
        query = await self._queries.start(job)
        call.held.callback(query.end)
        return query


def _messages_of(stream: LogStream) -> Generator[bytes]:
    yield wire.schema_message(wire.with_warnings(RECORDS, stream.warnings))
    for batch in stream.batches():
        yield from wire.batch_messages(batch)


def _read_for(descriptor: flight.FlightDescriptor) -> Read:
    if descriptor.descriptor_type == flight.DescriptorType.CMD:
        if b"arrow.flight.protocol.sql." in descriptor.command[:64]:
            raise NotImplementedError("Flight SQL is not supported; send the query as the command")
        return read_of(descriptor.command)
    if len(descriptor.path or ()) != 1:
        raise LogError("the path of a descriptor is the name of one log")
    return Read(descriptor.path[0].decode(errors="replace"))


def _flight_of(descriptor: flight.FlightDescriptor, read: Read, schema: pa.Schema) -> bytes:
    """Describe a flight. Its only endpoint has no location, which means this server."""
    endpoint = flight.FlightEndpoint(msgspec.json.encode(read), [])
    return bytes(flight.FlightInfo(schema, descriptor, [endpoint], -1, -1).serialize())


class _Entrance:
    """Asks the guard at each call, because gRPC accepts the connections itself."""

    def __init__(self, guard: Guard) -> None:
        self.port, self._guard = 0, guard

    async def check(self, context: Any) -> None:
        _, host, port = context.peer().split(":")  # as in ipv4:127.0.0.1:50000
        if text := self._guard.refusal((host, int(port)), (HOST, self.port)):
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, text)


def _answering(
    entrance: _Entrance,
    method: Callable[[_Call, bytes], Awaitable[bytes | None]],
    count: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
) -> Any:
    async def answer(request: bytes, context: Any) -> bytes | None:
        await entrance.check(context)
        call = _Call(context)
        with count(), call.held:
            try:
                return await method(call, request)
            except Exception as error:
                failure = failure_of(error)
        await context.abort(grpc.StatusCode[failure.status], str(failure))
        return None

    return answer


def _refusing(name: str) -> Any:
    async def refuse(_: object, context: Any) -> None:
        text = f"{name} is not supported; this gateway only reads, and needs no login"
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)

    return grpc.stream_stream_rpc_method_handler(refuse)


async def serve(cluster: LocalCluster) -> None:
    """Serve for ever."""
    service, count = _Service(cluster), Activity(cluster.run_dir, DIRECT).request
    entrance = _Entrance(Guard(cluster.run_dir, cluster.spec.open_to))
    one, many = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
    methods = {name: _refusing(name) for name in _REFUSED} | {
        "ListFlights": many(_answering(entrance, service.list_flights, count)),
        "ListActions": many(_answering(entrance, service.list_actions)),
        "GetFlightInfo": one(_answering(entrance, service.get_flight_info, count)),
        "GetSchema": one(_answering(entrance, service.get_schema, count)),
        "DoGet": many(_answering(entrance, service.do_get, count)),
    }
    handlers = [grpc.method_handlers_generic_handler(FLIGHT_SERVICE, methods)]
    server = grpc.aio.server(handlers=handlers, options=_OPTIONS)

    def bind(port: int) -> int:
        try:
            entrance.port = int(server.add_insecure_port(f"{HOST}:{port}"))
        except RuntimeError:  # gRPC does not say why
            raise OSError("the port is in use, or not allowed") from None
        return entrance.port

    open_port(cluster, "flight", bind)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    asyncio.run(serve(LocalCluster(Path(sys.argv[1]))))
