"""A thread with sockets that runs the coroutines of a client of the distributed log."""

import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from sys import is_finalizing
from typing import Any, Final

from cluster.client.api import Client
from cluster.client.connections import Connections, Endpoints
from cluster.client.dlog.map import Map, Subject
from cluster.client.dlog.router import Router
from cluster.client.future import ClientFuture
from cluster.client.types import LOCAL, DefiniteError, IndefiniteError, Outgoing
from cluster.common.closing import EXITING
from node.dlog import messages
from node.dlog.loop import Future as LoopFuture
from node.dlog.loop import Loop
from node.dlog.messages import Failed, Reply, Request
from node.dlog.refusals import Problem
from node.raft.types import Buffer, NodeId
from node.transport.sockets import receive_parts
from node.wire.client import (
    DlogRequest,
    Refusal,
    Status,
    decode_reply,
    encode_dlog_request,
    split_reply,
)
from wal.common.mutex import Mutex
from wal.common.quantities import MS
from wal.common.system.clock import monotonic_ns, time_ns

_MESSAGES_MAX: Final = 8_192
"""For each node: five batches for each of 1,024 partitions, with room. Producers limit the bytes."""
_CONNECT_NS: Final = 20 * MS


class Session:
    """Runs coroutines on a background thread, and carries their requests to the nodes.

    The coroutines use the small event loop of `node.dlog.loop`, not asyncio. Any thread may call `submit` and
    `close`. Only the session's thread may use `router`.
    """

    def __init__(self, endpoints: Endpoints) -> None:
        self._cluster_id = endpoints.cluster_id
        self._connections = Connections(endpoints, _MESSAGES_MAX)
        self._loop = Loop(self._send)
        self.router = Router(self._loop, self._connections.sockets.keys)
        self._inbox: deque[Coroutine[Any, Any, None]] = deque()
        """Submitted coroutines that the session's thread has not started yet."""
        self._futures: set[Future[Any]] = set()
        """The futures of all unfinished work, so that closing can fail them."""
        self._lock = Mutex()
        self._closed = False
        self._pid = os.getpid()
        """To notice a fork, after which the child has no session thread."""
        self._thread = threading.Thread(target=self._run, name="raftdeck-dlog", daemon=True)
        self._thread.start()

    def submit[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Start the coroutine `work()` on the session's thread, and return a future of its result.

        The future cannot be cancelled. Raises DefiniteError after `close`, in a forked child, or while Python exits.
        """
        if is_finalizing():
            raise DefiniteError(EXITING)
        future: Future[T] = Future()
        # A future that is marked as running cannot be cancelled.
        future.set_running_or_notify_cancel()

        async def run() -> None:
            try:
                future.set_result(await work())
            except Exception as error:  # it belongs to the caller
                future.set_exception(error)
            self._futures.discard(future)

        if os.getpid() != self._pid:
            raise DefiniteError("this process was forked; create a new client in it")
        with self._lock:
            if self._closed:
                raise DefiniteError("the client was closed")
            self._futures.add(future)
            self._inbox.append(run())
        if not self._connections.awake:
            self._connections.wake()
        return future

    def map_of(self, client: Client, *, copy_of: int | None = None) -> Map:
        """Wrap a key-value `client` as a `Map` that the session's coroutines can await.

        It may change raftdeck's own keys. If `copy_of` names a node, the map is only for reads, and these return
        what that node has applied.
        """
        client = client.allowing_reserved()
        mode = None if copy_of is None else LOCAL

        def submit(subject: Subject) -> LoopFuture[Any]:
            """Start an operation on the client, and return a future of the session's loop for its result or error."""
            outcome: LoopFuture[Any] = LoopFuture()

            def answered(future: ClientFuture[Any]) -> None:
                """Pass the outcome from the client's thread to the session's thread, which alone may set `outcome`."""

                async def hand_over() -> None:
                    outcome.set(future.exception() or future.result())

                with contextlib.suppress(DefiniteError):  # the session is closed
                    self.submit(hand_over)

            client.submit(subject, node=copy_of, mode=mode).add_done_callback(answered)
            return outcome

        return Map(self._loop, submit, lambda: time_ns() // MS)

    def run[**P, T](
        self, work: Callable[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """As `submit`, but wait for the result."""
        return self.submit(lambda: work(*args, **kwargs)).result()

    def close(self) -> None:
        """End the thread. Unfinished work fails with IndefiniteError."""
        self._closed = True
        # The thread does not run while Python exits, and does not exist in a forked child.
        if not is_finalizing() and os.getpid() == self._pid:
            self._connections.wake()
            self._thread.join()

    def _run(self) -> None:
        """Run turns on the session's thread until it is closed. Then fail all unfinished work."""
        try:
            self._connections.wait_until_connected(monotonic_ns() + _CONNECT_NS)
            while not self._closed:
                self._turn()
        finally:
            with self._lock:
                self._closed = True
            # Close the coroutines that never started, or Python would warn that they were not awaited.
            for task in self._inbox:
                task.close()
            self._loop.cancel()
            self._connections.close()
            for future in self._futures:
                future.set_exception(IndefiniteError("the client was closed"))

    def _turn(self) -> None:
        """Wait for a reply, new work or a timer, and run the coroutines that can continue."""
        connections = self._connections
        loop = self._loop
        ready, lost = connections.wait(loop.next_deadline)
        for node in ready:
            while frames := receive_parts(connections.sockets[node]):
                self._receive(node, split_reply(frames[0]))
        now = monotonic_ns()
        # Check periodically for changed members. A node that has left counts as a lost connection.
        if now >= connections.members_at:
            lost += connections.follow_members(now) or ()
            loop.allowance_ns = connections.allowance_ns
        for node in lost:
            loop.lost(node)
        while self._inbox:
            loop.spawn(self._inbox.popleft())
        loop.run(now)

    def _receive(self, node: int, parts: Sequence[Buffer]) -> None:
        """Decode a node's reply, and pass it to the coroutine that waits for the request with its number.

        If the request was refused before it reached the log service, the coroutine gets a `Failed` reply.
        """
        if len(parts) == 2:  # a message of the distributed log, and its payload
            number, reply = messages.decode(*parts)
            assert isinstance(reply, Reply)
            self._loop.receive(node, number, reply)
        elif isinstance(refusal := decode_reply(parts), Refusal):
            number = refusal.origin.request_id
            if refusal.status is not Status.UNREACHABLE:
                self._loop.receive(node, number, Failed(Problem.BAD_REQUEST, refusal.text))
            elif number:
                self._loop.receive(node, number, Failed(Problem.UNREACHABLE))
            else:
                # UNREACHABLE without a request number: a relaying node has lost its connection to `node`.
                self._loop.lost(node)

    def _send(self, node: int, number: int, request: Request) -> None:
        """Send a request of the loop. If that is impossible, fail it at once as unreachable."""
        wrapped = DlogRequest(number, self._cluster_id, messages.encode(number, request))
        self._connections.note_request()
        outgoing = Outgoing(NodeId(node), number, encode_dlog_request(wrapped))
        unsent = self._connections.send([outgoing])
        if unsent:
            self._loop.receive(node, number, Failed(Problem.UNREACHABLE))
