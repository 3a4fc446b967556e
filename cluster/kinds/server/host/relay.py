"""Joins a connection at a listener to a new connection to the server.

Each side sees what the other did: bytes, back pressure, a half close, or a reset. A stream that was broken never
ends as if it were complete.
"""

import asyncio
from collections.abc import Callable
from typing import Any, override

from cluster.common.files.endpoints import HOST
from cluster.external.proxy.listener import Connection, Receiver, reset


class Relay(asyncio.Protocol):
    """The protocol behind the listener."""

    def __init__(
        self, port: int, host: str = HOST, *, hear: Callable[[Connection], None] = lambda _: None
    ) -> None:
        """`host` and `port` are where the server listens. `hear` is called whenever it gets bytes."""
        self._host, self._port, self._hear = host, port, hear
        self.caller: Any = None
        self.server: Any = None
        self._open_directions = 2

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Connect to the server. The caller's bytes wait at the listener meanwhile."""
        self.caller = transport
        self.caller.pause_reading()
        self._connecting = asyncio.create_task(self._connect())

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.create_connection(lambda: _ServerSide(self), self._host, self._port)
        except OSError:
            reset(self.caller)

    @override
    def data_received(self, data: bytes) -> None:
        """Pass bytes to the server."""
        if not self.server.is_closing():
            self.server.write(data)
            self._hear(self.caller)

    @override
    def eof_received(self) -> bool:
        """Pass a half close to the server."""
        self.end_towards(self.server)
        return True

    def end_towards(self, receiver: asyncio.Transport) -> None:
        """End one direction. After the second, both connections close when their bytes are delivered."""
        self._open_directions -= 1
        if not self._open_directions:
            self.server.close()
            self.caller.close()
            return
        try:
            receiver.write_eof()
        except OSError:  # it was reset
            reset(self.caller)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Pass a reset to the server."""
        if self.server is None:
            self._connecting.cancel()
        elif not self.server.is_closing():
            reset(self.server)

    @override
    def pause_writing(self) -> None:
        """Stop reading from the server, because the caller is behind."""
        self.server.pause_reading()

    @override
    def resume_writing(self) -> None:
        """Read from the server again."""
        self.server.resume_reading()


class _ServerSide(Receiver):
    def __init__(self, relay: Relay) -> None:
        super().__init__()
        self._relay, self._caller = relay, relay.caller
        self._has_ended = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._relay.server = transport
        self._caller.resume_reading()

    @override
    def buffer_updated(self, nbytes: int) -> None:
        self._caller.write(self.buffer[:nbytes].tobytes())

    @override
    def eof_received(self) -> bool:
        if not self._has_ended:  # asyncio reports it again after `resume_reading`
            self._has_ended = True
            self._relay.end_towards(self._caller)
        return True

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._has_ended:  # the server's last words may still wait at the listener
            self._caller.close()
        else:
            reset(self._caller)

    @override
    def pause_writing(self) -> None:
        self._caller.pause_reading()

    @override
    def resume_writing(self) -> None:
        self._caller.resume_reading()
