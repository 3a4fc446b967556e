"""An `AsyncClient` without a thread: the event loop itself drives the sockets.

This saves two hand-overs between threads for each call, which matters to a gateway. But the client stands still
while the loop is blocked, and `close` blocks the loop for one commit.

A write that is submitted with a `node` goes only to that node, and fails unless it leads.

gRPC hands its calls over one by one, even if a thousand wait, and the nodes answer before the fourth has come. But a
request costs the nodes as much as dozens of operations. So while calls overlap, the client gathers them until they
stop coming. The calls of a lone client do not wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from cluster.client.api import AsyncClient, complete_on_loop
from cluster.client.connections import Endpoints
from cluster.client.engine import Engine
from cluster.client.request import Call
from cluster.client.types import ClientConfig
from node.raft.types import NodeId
from node.wire.client import ReplyOrigin
from wal.common.system.clock import monotonic_ns

CROWD: Final = 4
"""With so many open calls, further ones are gathered."""
PAUSE_S: Final = 0.001
"""Gathering ends when the loop was idle for this time, which is its shortest timer."""
PAUSE_S_PER_CALL: Final = 0.000_04
"""A large crowd is worth a longer pause. This is a tenth of what gRPC needs for a call."""
GATHER_S_MAX: Final = 0.05


class _LoopEngine(Engine):
    """An `Engine` whose turns are callbacks of the running loop. Only that loop may use it."""

    _pins_writes = True

    def _start(self) -> None:
        self._is_gathering = False
        self._crowd = 0
        """How many calls were gathered lately."""
        self._loop = asyncio.get_running_loop()
        self._soon: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0
        self._loop.add_reader(self._connections.fileno(), self._step)
        self._wake()

    def submit(self, calls: Sequence[Call]) -> None:
        """See `Engine`."""
        super().submit(calls)
        if not self._is_gathering and max(self._crowd, len(self._calls)) >= CROWD:
            self._is_gathering, now = True, self._loop.time()
            self._gather(0, now, now + GATHER_S_MAX)

    def _gather(self, before: int, due: float, until: float) -> None:
        gathered, now = len(self._inbox), self._loop.time()
        was_busy = gathered > before or now > due + 2 * PAUSE_S
        if was_busy and now < until:
            due = min(until, now + max(PAUSE_S, PAUSE_S_PER_CALL * max(gathered, self._crowd)))
            self._loop.call_at(due, self._gather, gathered, due, until)
        else:
            self._is_gathering, self._crowd = False, max(gathered, self._crowd * 7 // 8)
            self._step()

    def _admit(self, now: int) -> None:
        if not self._is_gathering:
            super()._admit(now)

    def _wake(self) -> None:
        if not self._is_gathering:
            self._step_soon()

    def _step_soon(self) -> None:
        if self._soon is None:
            self._soon = self._loop.call_soon(self._step)

    def stop(self) -> None:
        """Fail all pending operations, and close the sessions and the sockets."""
        if not self._finished:
            self._stopping = True
            self._run()

    def join(self) -> None:
        """Do nothing: `stop` has done it all."""

    def _close(self) -> None:
        self._loop.remove_reader(self._connections.fileno())
        super()._close()

    def _step(self) -> None:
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
        if self._connections.has_unread():
            self._step_soon()
        due = self._core.next_deadline()
        if due is not None and (self._timer is None or due < self._timer_at):
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = due
            self._timer = self._loop.call_later((due - monotonic_ns()) / 1e9, self._ring)

    def _ring(self) -> None:
        self._timer = None
        self._step()


class InLoopClient(AsyncClient):
    """See the module text."""

    def last_origin(self, node: NodeId) -> ReplyOrigin | None:
        """Return the leader and the term in the last reply of a node."""
        return self._engine.last_origin(node)

    def _make_engine(self, endpoints: Endpoints, config: ClientConfig | None) -> Engine:
        return _LoopEngine(endpoints, complete_on_loop, config)
