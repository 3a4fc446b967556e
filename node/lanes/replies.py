"""Replies that wait because ZeroMQ's queue for their client is full. Main thread only.

A turn may answer thousands of requests of one client before ZeroMQ's thread runs, so a full queue does not mean that
the client has stopped reading. All clients share one budget. When it is used up, the client that has not taken a
reply for the longest time loses its oldest replies, and must ask again.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from typing import Final

import zmq

from node.limits import UNSENT_REPLIES_BYTES_MAX
from node.raft.types import Buffer
from node.sockets import Socket, has_message, send_parts
from wal.common.quantities import MS

_REPLY_OVERHEAD_BYTES: Final = 256
"""Python's memory for a list and its parts, without their content."""
_RETRY_NS_MIN: Final = 1 * MS
_RETRY_NS_MAX: Final = 1_000 * MS
"""Room in a queue normally wakes the node, but any call on the socket can swallow that signal (`node.waiter`). So the
node also tries again after a pause, which grows while no client reads."""


class ReplyQueues:
    """The waiting replies of one ROUTER, in order for each client."""

    def __init__(self, router: Socket) -> None:
        """`router` comes from `node.sockets.bind_router`."""
        self.clients: dict[bytes, deque[list[bytes]]] = {}
        """No queue is empty. The client that has waited longest without progress comes first."""
        self.size = 0
        self.retry_at = 0
        """When to call `flush` again, if replies wait."""
        self._router = router
        self._moved_at = 0

    def add(self, client: bytes, parts: Sequence[Buffer]) -> int:
        """Queue a reply. Return how many replies were dropped to stay within the budget."""
        if client not in self.clients:
            self.clients[client], self._moved_at = deque(), time.monotonic_ns()
        reply = [*map(bytes, parts)]  # a view could keep a larger buffer alive
        self.clients[client].append(reply)
        self.size += _size_of(reply)
        dropped = 0
        while self.size > UNSENT_REPLIES_BYTES_MAX:
            slowest, queue = next(iter(self.clients.items()))
            self.size -= _size_of(queue.popleft())
            dropped += 1
            if not queue:
                del self.clients[slowest]
        return dropped

    def flush(self) -> int:
        """Send the replies that have room. Return how many were dropped because their client is gone."""
        has_message(self._router)  # a send alone may not notice new room for a millisecond
        now, dropped = time.monotonic_ns(), 0
        for client, queue in list(self.clients.items()):
            waiting = len(queue)
            while queue:
                try:
                    send_parts(self._router, [client, *queue[0]])
                except zmq.Again:
                    break
                except zmq.ZMQError:
                    dropped += 1
                self.size -= _size_of(queue.popleft())
            if len(queue) < waiting:
                self._moved_at = now
                del self.clients[client]
                if queue:
                    self.clients[client] = queue
        self.retry_at = now + min(max(now - self._moved_at, _RETRY_NS_MIN), _RETRY_NS_MAX)
        return dropped


def _size_of(reply: Sequence[bytes]) -> int:
    return sum(map(len, reply), _REPLY_OVERHEAD_BYTES)
