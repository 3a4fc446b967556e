"""Counts the bytes of the large replies that ZeroMQ has taken, and has not yet written to their connections.

ZeroMQ limits the queue of a connection by messages, and never gives a message back. A client that is suspended keeps
all of its messages in the node's memory until it resumes or ends. So the node decides before it hands a large reply over:

- Up to `HANDED_BYTES_SHARED` for all clients together, any reply may follow.
- Up to `HANDED_BYTES_MAX`, only a client of which ZeroMQ holds no large reply gets one. A few suspended clients
  therefore use up the shared part, but cannot block the clients that read.

Main thread only.
"""

from collections import deque
from collections.abc import Sequence

import zmq

from node.limits import HANDED_BYTES_MAX, HANDED_BYTES_SHARED
from node.raft.types import Buffer
from node.transport.sockets import Socket, send_parts
from node.wire.client import join_reply


class HandedOver:
    """The large replies in the queues of one ROUTER."""

    def __init__(self, router: Socket) -> None:
        self.size = 0
        """As of the last `refresh`."""
        self._router = router
        self._replies: dict[bytes, deque[tuple[zmq.MessageTracker, int]]] = {}
        """For each client, its large replies in ZeroMQ, oldest first: a tracker that tells when it is done, and its
        size."""
        # pyzmq starts a thread when the first tracked frame is created. Force that here, while file descriptors are
        # free. If the thread started after clients had used them all up, libzmq would abort the process.
        zmq.Frame(b"", copy=False, track=True)

    def send(self, client: bytes, parts: Sequence[Buffer]) -> None:
        """Give a large reply to ZeroMQ, and count its bytes until ZeroMQ has written it.

        Raises `zmq.Again` if the reply must wait, because of the limits above or a full queue. Raises another
        `ZMQError` if the client is gone.
        """
        self.refresh()
        size = sum(map(len, parts))
        # A client for which ZeroMQ already holds a large reply gets the lower limit.
        bytes_max = HANDED_BYTES_SHARED if client in self._replies else HANDED_BYTES_MAX
        if self.size + size > bytes_max:
            raise zmq.Again
        frame = zmq.Frame(join_reply(parts), copy=False, track=True)
        assert frame.tracker is not None
        send_parts(self._router, (client, frame))
        self._replies.setdefault(client, deque()).append((frame.tracker, size))
        self.size += size

    def refresh(self) -> None:
        """Forget the replies that ZeroMQ has written, or has dropped with their connection."""
        for client, replies in list(self._replies.items()):
            # Each reply is a pair of its tracker and its size. ZeroMQ finishes them in order.
            while replies and replies[0][0].done:
                self.size -= replies.popleft()[1]
            if not replies:
                del self._replies[client]
