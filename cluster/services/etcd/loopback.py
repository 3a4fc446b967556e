"""The client that a gateway has of its own services, for health checks, locks and elections."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any, Final

from aetcd.rpc import rpc_pb2

from cluster.services.etcd.calls import Call, Calls, Guard
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.services import Services

OWN_WATCH_ID: Final = -2
"""Tells the gateway's own watches from those of clients, which count from 0."""


class Loopback:
    """Its calls cross no connection, so the faults between client and server spare them, and a learner serves them."""

    def __init__(self, services: Services, member: Member, guard: Guard | None = None) -> None:
        self.member = member
        self._calls = Calls(member, strict=False, is_loopback=True, guard=guard)
        services.add_to(self._calls)
        self._methods = {method.name: method for method in self._calls.methods.values()}

    async def call(self, method: str, /, **fields: object) -> Any:
        """Run a unary method of rpc.proto, such as "Range". Raises `CallError`."""
        found = self._methods[method]
        return await self._calls.run(Call(found, found.request_type(**fields)))

    @contextlib.asynccontextmanager
    async def watch(self, **fields: object) -> AsyncIterator[AsyncIterator[tuple[Any, Any]]]:
        """Yield the events of a watch, each with its header. `fields` are those of a WatchCreateRequest.

        The events end if the watch is compacted, cancelled or fails. Then read the keys again: that raises the
        error, if it lasts.
        """
        responses: asyncio.Queue[Any] = asyncio.Queue()
        room = asyncio.Semaphore()

        async def requests() -> AsyncIterator[Any]:
            yield rpc_pb2.WatchRequest(create_request={**fields, "watch_id": OWN_WATCH_ID})

        async def send(response: Any) -> None:
            await room.acquire()
            responses.put_nowait(response)

        async def serve() -> None:
            with contextlib.suppress(CallError):
                await self._calls.run(Call(self._methods["Watch"], requests(), send))

        async def events() -> AsyncIterator[tuple[Any, Any]]:
            while (response := await responses.get()) is not stream:
                room.release()
                for event in response.events:
                    yield response.header, event
                if response.canceled:
                    return
            stream.result()

        stream = asyncio.create_task(serve())
        stream.add_done_callback(responses.put_nowait)
        try:
            yield events()
        finally:
            stream.cancel()
