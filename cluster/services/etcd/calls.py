"""The one place that every call of etcd's API passes, whether it came by gRPC or by HTTP.

A transport looks up a `Method`, makes a `Call` and awaits `Calls.run`. That checks what etcd checks before any
service sees a request, runs the handler, and turns every error into a `CallError` with etcd's code and words.
"""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

import grpc
import zmq
from google.protobuf.message_factory import GetMessageClass
from grpc import StatusCode

from cluster.client.types import ClientError, DefiniteError
from cluster.common.exits import CommandError
from cluster.services.etcd import limits
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CODES, CallError
from cluster.services.etcd.protos import HEALTH
from cluster.services.etcd.splice import caller_named
from node.kv.model import RefusedError, Why
from node.wire.client import Status

Send = Callable[[Any], Awaitable[None]]
"""Sends one response of a stream, and waits while the client does not read."""
_GRPC_HANDLERS: Final = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}


@dataclass(frozen=True, slots=True)
class Method:
    """A method of a service, such as `Put` of `etcdserverpb.KV`."""

    service: str
    name: str
    request_type: Any
    response_type: Any
    takes_stream: bool
    gives_stream: bool
    handler: Callable[..., Awaitable[Any]]
    """`handler(request)` returns the response. With `gives_stream`, it is `handler(request, send)`."""


@dataclass(frozen=True, slots=True)
class Call:
    """One call of a client."""

    method: Method
    request: Any
    """A protobuf message or, with `takes_stream`, an asynchronous iterator of them."""
    send: Send | None = None
    """Needed with `gives_stream`."""
    requires_leader: bool = False
    """Whether the client has sent the metadata `hasleader: true`."""
    metadata: Sequence[tuple[str, str]] = ()
    origin: Callable[[], tuple[int, float]] = lambda: (0, 0)
    """Returns the client's port, and the seconds until its deadline or else 0."""


Answer = Callable[[Call], Awaitable[Any]]
Around = Callable[[Call, Answer], Awaitable[Any]]
"""Wraps every call, for faults. It may raise `CallError`, or pass on a changed call."""


class Guard(Protocol):
    """Decides who may make a call (`auth.guard`)."""

    def is_disabled(self) -> bool:
        """Tell quickly whether everybody may do everything now."""

    async def admit(self, call: Call, handler: Answer) -> Any:
        """Pass a call on to `handler`, or raise."""


class Calls:
    """The methods of one gateway. With `strict`, messages have etcd's size limit.

    A learner serves only what etcd's learner serves, unless the gateway is its own client (`is_loopback`).
    """

    def __init__(
        self,
        member: Member,
        *,
        strict: bool,
        is_loopback: bool = False,
        guard: Guard | None = None,
        around: Around = lambda call, answer: answer(call),
        count: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        """`count` is entered while a call is open, except for gRPC's own health check."""
        self.methods: dict[str, Method] = {}
        """By gRPC's path, such as "/etcdserverpb.KV/Put"."""
        self._member = member
        self._strict = strict
        self._is_loopback = is_loopback
        self._guard = guard
        self._around = around
        self._count = count

    def add(self, service: Any, handlers: object) -> None:
        """Serve a protobuf `ServiceDescriptor` with the methods of `handlers` that have its names."""
        for one in service.methods:
            self.methods[f"/{service.full_name}/{one.name}"] = Method(
                service.full_name,
                one.name,
                GetMessageClass(one.input_type),
                GetMessageClass(one.output_type),
                one.client_streaming,
                one.server_streaming,
                getattr(handlers, one.name, None) or functools.partial(_refuse, one.name),
            )

    def add_to(self, server: Any) -> None:
        """Register all methods with a server of `grpc.aio`."""
        services: dict[str, dict[str, Any]] = {}
        for method in self.methods.values():
            services.setdefault(method.service, {})[method.name] = self._grpc_handler(method)
        server.add_generic_rpc_handlers(
            [grpc.method_handlers_generic_handler(*service) for service in services.items()]
        )

    async def run(self, call: Call) -> Any:
        """Return the response, or None at the end of a stream. Raises only `CallError`."""
        with contextlib.nullcontext() if call.method.service == HEALTH.full_name else self._count():
            return await self._around(call, self._answer)

    def _grpc_handler(self, method: Method) -> Any:
        async def serve(request: Any, context: Any) -> Any:
            metadata = context.invocation_metadata()
            requires_leader = ("hasleader", "true") in metadata

            def origin() -> tuple[int, float]:
                return caller_named(context.peer()), context.time_remaining() or 0

            try:
                return await self.run(
                    Call(method, request, context.write, requires_leader, metadata, origin)
                )
            except CallError as error:
                code, details = error.code, error.details
            return await context.abort(code, details)

        return _GRPC_HANDLERS[method.takes_stream, method.gives_stream](
            serve, method.request_type.FromString, method.response_type.SerializeToString
        )

    async def _answer(self, call: Call) -> Any:
        try:
            return await self._handle(call)
        except RefusedError as error:
            code, text = CODES.get(error.why, StatusCode.INVALID_ARGUMENT), str(error.why)
        except CommandError as error:
            code, text = StatusCode.FAILED_PRECONDITION, str(error)
        except (ClientError, TimeoutError) as error:
            code, text = StatusCode.UNAVAILABLE, "request timed out"
            if isinstance(error, DefiniteError) and error.status is Status.DISK_FULL:
                code, text = CODES[Why.NO_SPACE], Why.NO_SPACE
        except (OSError, zmq.ZMQError) as error:  # such as under `node descriptors`
            code, text = StatusCode.UNAVAILABLE, error.strerror or str(error)
        raise CallError(code, text)

    async def _handle(self, call: Call) -> Any:
        method, request, guard = call.method, call.request, self._guard
        if self._strict and method.takes_stream:
            call = replace(call, request=_checked(request))
        elif self._strict:
            limits.check_message(request)
        if not self._is_loopback and self._member.is_learner and not _is_for_learner(call):
            raise CallError(StatusCode.FAILED_PRECONDITION, "rpc not supported for learner")
        if call.requires_leader and not self._member.has_leader:
            raise CallError(StatusCode.UNAVAILABLE, "no leader")
        # A stream may still be open when authentication is enabled.
        if guard is not None and (method.gives_stream or not guard.is_disabled()):
            return await guard.admit(call, self._run_handler)
        return await self._run_handler(call)

    def _run_handler(self, call: Call) -> Awaitable[Any]:
        method, request = call.method, call.request
        if not method.gives_stream:
            return method.handler(request)
        if not call.requires_leader:
            return method.handler(request, call.send)
        return beside(method.handler(request, call.send), self._end_without_leader())

    async def _end_without_leader(self) -> None:
        await self._member.until_leaderless()
        raise CallError(StatusCode.UNAVAILABLE, "no leader")


async def beside(main: Awaitable[None], side: Coroutine[Any, Any, None]) -> None:
    """Run `side` until `main` ends. An error of either one ends both, and is raised."""
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(side)
            await main
            task.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


def _is_for_learner(call: Call) -> bool:
    """In etcd, a learner even refuses a transaction of serializable reads, and gRPC's health check."""
    name = call.method.name
    return name in ("Status", "Snapshot") or (name == "Range" and call.request.serializable)


async def _checked(requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
    async for request in requests:
        limits.check_message(request)
        yield request


async def _refuse(name: str, *_: object) -> None:
    text = f"raftdeck does not implement {name}; see docs/how-to/etcd.md"
    raise CallError(StatusCode.UNIMPLEMENTED, text, prefix="")
