"""The writes that `client apply-late` has answered with a timeout, and that are still on their way.

A member of etcd forwards its writes to the leader in order. So a late write can be overtaken by reads, and by the
writes of other members, but not by a later write of its own member.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from cluster.services.etcd.messages import CallError


class LateWrites:
    """Those of one gateway. For one event loop."""

    def __init__(self) -> None:
        self._waiting: dict[int, Callable[[], Awaitable[object]]] = {}
        """By the number of the fault."""
        self._applying: set[asyncio.Task[None]] = set()

    def add(self, fault: int, apply: Callable[[], Awaitable[object]]) -> None:
        """Keep a write until its fault ends, or `flush`."""
        self._waiting[fault] = apply

    def release(self, standing: set[int]) -> None:
        """Begin to apply the writes of all faults but these."""
        for fault in sorted(self._waiting.keys() - standing):
            task = asyncio.create_task(_apply(self._waiting.pop(fault)))
            self._applying.add(task)
            task.add_done_callback(self._applying.discard)

    async def wait(self) -> None:
        """Wait for the writes that are released."""
        if self._applying:
            await asyncio.wait(self._applying)

    async def flush(self) -> None:
        """Apply all writes now."""
        self.release(set())
        await self.wait()


async def _apply(write: Callable[[], Awaitable[object]]) -> None:
    with contextlib.suppress(CallError):  # no client waits for the outcome
        await write()
