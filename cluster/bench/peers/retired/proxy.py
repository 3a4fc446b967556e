"""A TCP proxy in front of a member of another product, so that its links can be cut without root.

A cut link delivers nothing in either direction, and delivers what was held when it heals. TCP does the same
when packets are lost for a while.
"""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable
from typing import Any, Final

from cluster.system.endpoints import HOST
from node.system.waiting import readable

_LOOK_S: Final = 0.02


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards from the port `port` to `target`, with one thread per connection."""

    allow_reuse_address = True
    request_queue_size = 128

    def __init__(
        self,
        port: int,
        target: int,
        owner: Callable[[int], int | None],
        is_cut: Callable[[int], bool],
    ) -> None:
        """`owner` finds the member that connects from a port. `is_cut` is asked before bytes pass."""
        super().__init__((HOST, port), socketserver.BaseRequestHandler)
        self._target = target
        self._owner = owner
        self._is_cut = is_cut
        self._closing = threading.Event()
        threading.Thread(target=self.serve_forever, args=(_LOOK_S,), daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Forward until one side closes its connection."""
        member = self._owner(client_address[1])
        if member is None:
            return
        with contextlib.suppress(OSError), socket.create_connection((HOST, self._target)) as onward:
            other = {request: onward, onward: request}
            for side in other:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not self._closing.is_set():
                for side in readable(list(other), 10 * _LOOK_S):
                    if not (content := side.recv(1 << 16)):
                        return
                    while self._is_cut(member):
                        if self._closing.wait(_LOOK_S):
                            return
                    other[side].sendall(content)

    def close(self) -> None:
        """End all threads. The members must have ended before."""
        self._closing.set()
        self.shutdown()
        self.server_close()
