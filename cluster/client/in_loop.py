"""An `AsyncClient` without a thread: the event loop itself drives the sockets.

This saves two hand-overs between threads for each call, which matters to a gateway. But the client stands still
while the loop is blocked, and `close` blocks the loop for one commit.

A write that is submitted with a `node` goes only to that node, and fails unless it leads.

gRPC hands its calls over one by one, even if a thousand wait, and the nodes answer before the fourth has come. But a
request costs the nodes as much as dozens of operations. So while calls overlap, the client gathers them until they
stop coming. The calls of a lone client do not wait.

A *turn* is one round of the engine's work: it reads replies, delivers results, and sends new requests. To *gather*
calls means to leave them in the engine's inbox for a moment, so that they share one request.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, override

from cluster.client.api import AsyncClient, complete_on_loop
from cluster.client.connections import Endpoints
from cluster.client.engine import Engine
from cluster.client.request import Call
from cluster.client.types import ClientConfig
from node.raft.types import NodeId
from node.wire.client import ReplyOrigin
from wal.common.system.clock import monotonic_ns

OVERLAP_MIN: Final = 4
"""With this many open calls, the client gathers further ones."""
PAUSE_S: Final = 0.001
"""Gathering ends when the loop was idle for this time, which is its shortest timer."""
PAUSE_S_PER_CALL: Final = 0.000_04
"""A large batch is worth a longer pause. This is a tenth of what gRPC needs for a call."""
GATHER_S_MAX: Final = 0.05


class _LoopEngine(Engine):
    """An `Engine` whose turns are callbacks of the running loop. Only that loop may use it."""

    _pins_writes = True

    @override
    def _start(self) -> None:
        """Let the running loop watch the sockets, in place of a thread."""
        self._is_gathering = False
        self._recent_batch = 0
        """The most calls that were recently gathered at once. It shrinks by an eighth with each smaller batch."""
        self._loop = asyncio.get_running_loop()
        self._soon: asyncio.Handle | None = None
        """The turn that is scheduled to run at once, if any."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0
        """When `_timer` runs a turn for the core's next deadline (monotonic ns)."""
        self._loop.add_reader(self._connections.fileno(), self._step)
        self._wake()

    @override
    def submit(self, calls: Sequence[Call]) -> None:
        """Queue calls, and begin to gather further ones if many calls overlap."""
        super().submit(calls)
        # Calls overlap if many were recently sent together, or if many are waiting for answers.
        many_overlap = max(self._recent_batch, len(self._calls)) >= OVERLAP_MIN
        if many_overlap and not self._is_gathering:
            self._is_gathering = True
            now_s = self._loop.time()
            # No call counts as gathered yet, and the first check is due at once.
            self._gather(0, now_s, now_s + GATHER_S_MAX)

    def _gather(self, gathered_before: int, due_s: float, until_s: float) -> None:
        """Check whether calls are still arriving.

        If so, check again after a pause; if not, or at `until_s`, send them all. The previous check found
        `gathered_before` calls, and scheduled this one for `due_s`. If this one runs late, the loop was busy,
        probably with further calls, so that also counts as calls arriving.
        """
        gathered = len(self._inbox)
        now_s = self._loop.time()
        # A timer can be late by about PAUSE_S even on an idle loop, so only twice that counts as late.
        was_busy = gathered > gathered_before or now_s > due_s + 2 * PAUSE_S
        if was_busy and now_s < until_s:
            # The larger the expected batch, the longer it pays to wait for its next call.
            pause_s = max(PAUSE_S, PAUSE_S_PER_CALL * max(gathered, self._recent_batch))
            next_due_s = min(until_s, now_s + pause_s)
            self._loop.call_at(next_due_s, self._gather, gathered, next_due_s, until_s)
        else:
            self._is_gathering = False
            # Let the memory of a large batch fade by an eighth, so that gathering stops when the load drops.
            self._recent_batch = max(gathered, self._recent_batch * 7 // 8)
            self._step()

    @override
    def _admit(self, now: int) -> None:
        """Leave the calls in the inbox while the client gathers them."""
        if not self._is_gathering:
            super()._admit(now)

    @override
    def _wake(self) -> None:
        """Schedule a turn, unless the end of the gathering will run one."""
        if not self._is_gathering:
            self._step_soon()

    def _step_soon(self) -> None:
        if self._soon is None:
            self._soon = self._loop.call_soon(self._step)

    @override
    def stop(self) -> None:
        """Fail all pending operations, and close the sessions and the sockets."""
        if not self._finished:
            self._stopping = True
            # With `_stopping` set, `_run` skips its loop and only does the shutdown.
            self._run()

    @override
    def join(self) -> None:
        """Do nothing: `stop` has done it all."""

    @override
    def _close(self) -> None:
        self._loop.remove_reader(self._connections.fileno())
        super()._close()

    def _step(self) -> None:
        """Run one turn without waiting, and schedule the next one."""
        # This turn makes an already scheduled one unnecessary.
        if self._soon is not None:
            self._soon.cancel()
            self._soon = None
        if self._finished:
            return
        try:
            self._turn(0)
        except BaseException as error:
            self._ending = f"the client has failed ({type(error).__name__}: {error})"
            self._finish()
            raise
        # The event loop does not notice replies that ZeroMQ has already buffered, so schedule a turn for them.
        if self._connections.has_unread():
            self._step_soon()
        due = self._core.next_deadline()
        if due is not None and (self._timer is None or due < self._timer_at):
            self._set_timer(due)  # a timer that is too early stays: it only costs an idle turn

    def _set_timer(self, due: int) -> None:
        """Replace the timer with one that runs a turn at `due` (ns)."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = due
        self._timer = self._loop.call_later((due - monotonic_ns()) / 1e9, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._step()


class InLoopClient(AsyncClient):
    """An `AsyncClient` whose sockets the event loop drives itself, without a thread."""

    def last_origin(self, node: NodeId) -> ReplyOrigin | None:
        """Return the leader and the term in the last reply of a node."""
        return self._engine.last_origin(node)

    @override
    def _make_engine(self, endpoints: Endpoints, config: ClientConfig | None) -> Engine:
        return _LoopEngine(endpoints, complete_on_loop, config)
