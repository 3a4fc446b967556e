"""The clients of the distributed log for asyncio. Use them with `async with`.

They take the arguments of `Admin`, `Producer` and `Consumer`. Whatever may block runs on a thread.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, Concatenate, Self

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.producer import Producer, Receipt
from cluster.client.dlog.reader import Entry
from cluster.client.dlog.writer import Position
from cluster.common.arguments import check_seconds
from cluster.common.closing import Closing, off_loop
from node.dlog.records import Record
from wal.common.system.clock import monotonic


class _Wrapper[C: Closing]:
    """Wraps a blocking client of the class `_kind`. `async with` creates it as `sync`, and closes it."""

    _kind: Callable[..., C]
    sync: C

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._arguments = arguments
        self._options = options

    if not TYPE_CHECKING:  # a type checker would accept every name

        def __getattr__(self, name: str) -> object:
            """Explain the error if the client is used before `async with` has created `sync`, the blocking client."""
            if name == "sync":
                raise AttributeError(f"this {type(self).__name__} is not open; use `async with`")
            return object.__getattribute__(self, name)

    async def __aenter__(self) -> Self:
        self.sync = await asyncio.to_thread(self._kind, *self._arguments, **self._options)
        return self

    async def __aexit__(self, *error: Any) -> None:
        await off_loop(self.sync.__exit__, *error)


def _threaded[**P, T](
    method: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], Awaitable[T]]:
    """Wrap a blocking method as a coroutine that runs it in a thread."""

    async def call(self: _Wrapper[Any], /, *arguments: P.args, **options: P.kwargs) -> T:
        return await asyncio.to_thread(method, self.sync, *arguments, **options)

    call.__doc__ = method.__doc__
    return call


class AsyncAdmin(_Wrapper[Admin]):
    """An `Admin` for asyncio. It takes the same arguments, and has these methods as coroutines."""

    _kind = Admin
    logs = _threaded(Admin.logs)
    log = _threaded(Admin.log)
    create = _threaded(Admin.create)
    alter = _threaded(Admin.alter)
    split = _threaded(Admin.split)
    merge = _threaded(Admin.merge)
    remove = _threaded(Admin.remove)
    describe = _threaded(Admin.describe)
    offsets = _threaded(Admin.offsets)
    offsets_at = _threaded(Admin.offsets_at)
    trim = _threaded(Admin.trim)
    seal = _threaded(Admin.seal)


class AsyncProducer(_Wrapper[Producer]):
    """A `Producer` for asyncio, with the same arguments.

    Calls from several tasks share batches. A cancelled call may still write.
    """

    _kind = Producer
    flush = _threaded(Producer.flush)

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._in_order = asyncio.Lock()

    async def send(
        self,
        value: bytes | None,
        key: bytes | None = None,
        *,
        partition: int | None = None,
        **more: Any,
    ) -> Position:
        """Send one record, and wait until it is acknowledged."""
        return (await self.send_many([Record(value, key, **more)], partition)).result()

    async def send_many(self, records: Iterable[Record], partition: int | None = None) -> Receipt:
        """Send records, and wait until the receipt has their outcomes."""
        # The lock keeps the records in the order of the calls, even if a call must wait for room in the buffer.
        async with self._in_order:
            if not self.sync.has_room:
                await asyncio.to_thread(self.sync.wait_for_room)
            receipt = self.sync.send_many(records, partition)
        for future in receipt.futures:
            await asyncio.wrap_future(future)
        return receipt


class AsyncConsumer(_Wrapper[Consumer]):
    """A `Consumer` for asyncio, with the same arguments. A cancelled call loses no record."""

    _kind = Consumer

    async def poll(self, wait_s: float = 1.0) -> list[Entry]:
        """Return the next records of one partition, or [] after `wait_s`. Raises as `Consumer.poll` does."""
        check_seconds("wait_s", wait_s)
        deadline = monotonic() + wait_s
        while True:
            # Only the wait runs on a thread. The records are taken here, so a cancelled call loses none.
            await asyncio.to_thread(self.sync.wait, max(0, deadline - monotonic()))
            entries = self.sync.take()
            if entries or self.sync.has_ended or monotonic() >= deadline:
                return entries

    async def __aiter__(self) -> AsyncIterator[Entry]:
        """Yield the records one by one. When none is ready, wait on a thread, so that the event loop keeps running."""
        while not self.sync.has_ended:
            for entry in self.sync.one_by_one():
                yield entry
            await asyncio.to_thread(self.sync.wait, 1.0)
