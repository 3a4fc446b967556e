"""The writes that `client apply-late` has answered with a timeout, and that are still on their way.

A member of etcd forwards its writes to the leader in order, and a broker of Kafka appends them in order. So a late
write can be overtaken by reads, and by the writes of other nodes, but not by a later write of its own node.
"""

import asyncio
from collections.abc import Callable, Coroutine

from cluster.external.proxy.faults import PortFaults

type Write = Callable[[], Coroutine[None, None, None]]


class LateWrites:
    """Those of one gateway. For one event loop."""

    def __init__(self, faults: PortFaults) -> None:
        self._faults = faults
        self._waiting: dict[int, Write] = {}
        """By the number of the fault."""
        self._applying: set[asyncio.Task[None]] = set()
        faults.listeners.append(self._release_ended)

    def add(self, fault: int, apply: Write) -> None:
        """Keep a write until its fault ends, or `flush`."""
        self._waiting[fault] = apply
        self._release_ended()

    async def wait(self) -> None:
        """Wait for the writes whose faults have ended."""
        if self._applying:
            await asyncio.wait(self._applying)

    async def flush(self) -> None:
        """Apply all writes now."""
        self._release(set(self._waiting))
        await self.wait()

    def _release_ended(self) -> None:
        self._release(self._waiting.keys() - {rule.fault for rule in self._faults.rules})

    def _release(self, faults: set[int]) -> None:
        for fault in sorted(faults):
            task = asyncio.create_task(self._waiting.pop(fault)())
            self._applying.add(task)
            task.add_done_callback(self._applying.discard)
