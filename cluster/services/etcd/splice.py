"""Two protocols on one port. grpcio cannot be given a connection, so HTTP/2 is copied to its own socket."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, override

from cluster.external.proxy.listener import caller_of

PREFACE: Final = b"PRI * HTTP/2.0"
"""How every connection of HTTP/2 begins (RFC 9113 §3.4)."""
EARLY_BYTES_MAX: Final = 64 << 10
"""A server that is not ready reads so much of each connection, so that it notices a client that gives up."""


def caller_named(peer: str) -> int:
    """Return the client's port for what gRPC calls the peer of a call; 0 if the call has passed no splice."""
    with contextlib.suppress(ValueError):
        return int(peer.rpartition(".")[2], 16)
    return 0


class Switch(asyncio.Protocol):
    """Reads the first bytes of a connection, and then gives it to the protocol that they belong to."""

    def __init__(
        self,
        grpc_path: str,
        http: Callable[[], asyncio.Protocol],
        ready: asyncio.Future[int],
        on_grpc: Callable[[], None],
    ) -> None:
        """`grpc_path` is the unix socket of the gRPC server. `http` makes a protocol for all that is not HTTP/2.

        Neither gets the connection before `ready` is done. `on_grpc` is called for each connection of HTTP/2.
        """
        self._grpc_path, self._http, self._ready = grpc_path, http, ready
        self._on_grpc = on_grpc
        self._transport: Any = None
        self._first = b""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the client, which speaks first in both protocols."""
        self._transport = transport
        if not self._ready.done():
            self._ready.add_done_callback(self._on_ready)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Stop waiting for the server."""
        self._ready.remove_done_callback(self._on_ready)

    @override
    def data_received(self, data: bytes) -> None:
        """Decide as soon as the bytes and the server allow it."""
        self._first += data
        if self._ready.done():
            self._decide()
        elif len(self._first) >= EARLY_BYTES_MAX:
            self._transport.pause_reading()

    def _on_ready(self, _: object) -> None:
        if self._transport.get_protocol() is self and not self._transport.is_closing():
            self._transport.resume_reading()
            self._decide()

    def _decide(self) -> None:
        if PREFACE.startswith(self._first):
            return
        if is_grpc := self._first.startswith(PREFACE):
            self._on_grpc()
        protocol = _Front(self._grpc_path) if is_grpc else self._http()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._first)


class _Copier(asyncio.Protocol):
    """Writes what it receives to another transport. Each side reads only while the other one can write."""

    def __init__(self, other: Any) -> None:
        self._other = other

    @override
    def data_received(self, data: bytes) -> None:
        if not self._other.is_closing():
            self._other.write(data)

    @override
    def pause_writing(self) -> None:
        self._other.pause_reading()

    @override
    def resume_writing(self) -> None:
        self._other.resume_reading()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._other.close()


class _Front(_Copier):
    """The client's side of a splice. It connects the other side."""

    def __init__(self, grpc_path: str) -> None:
        super().__init__(None)
        self._grpc_path = grpc_path
        self._transport: Any = None
        self._early = b""
        self._connecting: asyncio.Task[None] | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._transport.pause_reading()
        self._connecting = asyncio.create_task(self._connect())

    @override
    def data_received(self, data: bytes) -> None:
        if self._other is None:
            self._early += data
        else:
            super().data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._other is not None:
            self._other.close()
        elif self._connecting is not None:
            self._connecting.cancel()

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        name = Path(self._grpc_path).with_suffix(f".{caller_of(self._transport):04x}")
        try:
            with contextlib.ExitStack() as opening:
                link = opening.enter_context(socket.socket(socket.AF_UNIX))
                link.setblocking(False)
                name.unlink(missing_ok=True)
                link.bind(os.fspath(name))  # for `caller_named`
                name.unlink()
                await loop.sock_connect(link, self._grpc_path)
                opening.pop_all()
            self._other, _ = await loop.create_unix_connection(
                lambda: _Copier(self._transport), sock=link
            )
        except OSError:  # no file descriptor is left; the client connects again
            self._transport.abort()
            return
        self._other.write(self._early)
        self._early = b""
        self._transport.resume_reading()
