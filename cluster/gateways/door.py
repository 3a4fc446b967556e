"""The door of a port: it listens, hands each connection to a protocol, and applies the faults of connections.

Theory of operation. A `_Passage` stands between the socket and the protocol of the API, and looks like the one
to the other. While no fault stands, it only passes calls on. Under `hang`, `delay` and `bandwidth`, the bytes
of each direction wait in a `_Queue`. A full queue stops its sender, so no byte is lost, and their order stays.
When the fault ends, all that waits is delivered.

Under `cut`, the door still accepts a connection, and resets it at once. The kernel could refuse it instead, but
then nobody could count it as the proof of the fault.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final

from cluster.faults.client_rules import ClientRule
from cluster.gateways.faults import PortFaults
from cluster.system.endpoints import HOST
from node.limits import MIB
from wal import checksum
from wal.common.system.sockets import peer_has_closed

QUEUED_BYTES_MAX: Final = 1 * MIB
"""For each direction of a connection, plus the one read or write that exceeds it. Like the window of TCP,
it limits a delayed connection: to 20 MiB/s at 50 ms."""
BACKLOG: Final = 1_024
_PIECE_BYTES: Final = 128
"""What a queue needs for each piece, besides its bytes."""
_SLICES_PER_S: Final = 50
"""A narrow connection delivers its bytes in so many steps."""
_SLOWING: Final = ("hang", "delay", "bandwidth")
_NO_LINGER: Final = struct.pack("ii", 1, 0)
"""With this, closing a socket sends RST."""

StreamHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def streams(handler: StreamHandler, limit: int = MIB) -> Callable[[], asyncio.Protocol]:
    """Return a protocol factory that runs a handler, as `asyncio.start_server` does."""
    return lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(limit), handler)


class Door:
    """The listening socket of one port. For one event loop."""

    def __init__(self, faults: PortFaults, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        """`make_protocol` is called for each connection."""
        self.faults, self.make_protocol = faults, make_protocol
        self.passages: set[_Passage] = set()
        self.slowing: list[ClientRule] = []
        """The standing faults that hold bytes back."""
        self._server: asyncio.Server | None = None
        faults.listeners.append(self._follow_rules)
        faults.verbs["reset"] = self._reset
        self._follow_rules()

    async def open(self, port: int) -> int:
        """Listen on a port (0: any), and return it. Raises OSError."""
        checksum.load()  # later, clients may have taken the descriptors that an import needs
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _Passage(self), HOST, port, backlog=BACKLOG)
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        """Stop listening, and break all connections."""
        if self._server is not None:
            self._server.close()
        for passage in list(self.passages):
            passage.abort()

    def _follow_rules(self) -> None:
        self.slowing = [rule for rule in self.faults.rules if rule.effect in _SLOWING]
        for passage in list(self.passages):
            if cuts := self.faults.standing("cut"):
                passage.interrupt(cuts)
            passage.deliver()

    def _reset(self, rule: ClientRule) -> None:
        for passage in list(self.passages):
            passage.interrupt([rule])


def has_hung_up(connection: asyncio.BaseTransport | asyncio.StreamWriter) -> bool:
    """Tell whether the client has closed a connection, even if its last bytes are still unread."""
    return connection.is_closing() or peer_has_closed(connection.get_extra_info("socket"))


class _Queue:
    """The bytes that wait in one direction. An empty piece is the end of the stream."""

    def __init__(
        self, door: Door, send: Callable[[bytes], None], moved: Callable[[], None]
    ) -> None:
        self.size = 0
        self.is_stopped = False
        """Whether the receiver wants nothing now."""
        self._door, self._send, self._moved = door, send, moved
        self._pieces: deque[tuple[float, memoryview]] = deque()
        self._free_s = 0.0
        """When the last slice had passed a narrow connection."""
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    @property
    def stops_sender(self) -> bool:
        return self.is_stopped or self.size >= QUEUED_BYTES_MAX

    def put(self, piece: bytes) -> None:
        self._pieces.append((self._loop.time(), memoryview(piece)))
        self.size += len(piece) + _PIECE_BYTES
        self.deliver()

    def deliver(self) -> None:
        """Send what is due, and set a timer for the rest."""
        rules = self._door.slowing
        is_hanging = any(rule.effect == "hang" for rule in rules)
        delay_s = sum(rule.delay_ms for rule in rules) / 1_000
        rate = min((rule.rate for rule in rules if rule.rate), default=0)
        self._cancel_timer()
        while self._pieces and not is_hanging and not self.is_stopped:
            came_s, piece = self._pieces[0]
            part, due_s = piece, came_s + delay_s
            if rate:
                part = piece[: max(1, rate // _SLICES_PER_S)]
                # A connection that stood still has saved up no more than two slices.
                begins_s = max(due_s, self._free_s, self._loop.time() - 2 / _SLICES_PER_S)
                due_s = begins_s + len(part) / rate
            if due_s > self._loop.time():
                self._cancel_timer()  # the receiver may have called us meanwhile
                self._timer = self._loop.call_at(due_s, self.deliver)
                break
            self._free_s = due_s
            self.size -= len(part)
            if len(part) < len(piece):
                self._pieces[0] = came_s, piece[len(part) :]
            else:
                self._pieces.popleft()
                self.size -= _PIECE_BYTES
            self._send(bytes(part))
        self._moved()

    def clear(self) -> None:
        self._cancel_timer()
        self._pieces.clear()
        self.size = 0

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _Passage(asyncio.Protocol, asyncio.Transport):
    """One connection: the protocol of the socket, and the transport of the API's protocol."""

    def __init__(self, door: Door) -> None:
        self._door = door
        self._socket: Any = None
        self._protocol: Any = asyncio.Protocol()
        self._inbound = _Queue(door, self._to_protocol, self._pace_client)
        self._outbound = _Queue(door, self._to_client, self._pace_protocol)
        self._counted: set[int] = set()
        """The faults that have counted this connection."""
        self._is_closing = self._protocol_waits = self._has_ended = False

    def interrupt(self, rules: list[ClientRule]) -> None:
        """Break an open connection. If its client has hung up, that is no proof of a fault."""
        if has_hung_up(self._socket):
            self.abort()
        else:
            self.reset_by(rules)

    def reset_by(self, rules: list[ClientRule]) -> bool:
        """Break the connection with RST, if one of these faults strikes."""
        if self._socket.is_closing() or not sum(map(self._door.faults.strike, rules)):
            return False
        with contextlib.suppress(OSError):  # the client may have reset it already
            self.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER
            )
        self.abort()
        return True

    def deliver(self) -> None:
        self._inbound.deliver()
        self._outbound.deliver()

    def _hold(self, queue: _Queue, piece: bytes) -> None:
        for rule in self._door.slowing:
            if piece and rule.fault not in self._counted:
                self._counted.add(rule.fault)
                self._door.faults.strike(rule)
        queue.put(piece)

    def _to_protocol(self, piece: bytes) -> None:
        if self.is_closing():
            return
        if piece:
            self._protocol.data_received(piece)
        elif not self._protocol.eof_received():
            self.close()

    def _to_client(self, piece: bytes) -> None:
        if self._socket.is_closing():
            return
        if piece:
            self._socket.write(piece)
        elif self._is_closing and not self._outbound.size:
            self._socket.close()
        else:
            self._socket.write_eof()

    def _pace_client(self) -> None:
        if self._inbound.stops_sender:
            self._socket.pause_reading()
        elif not self._has_ended:
            self._socket.resume_reading()

    def _pace_protocol(self) -> None:
        if self._outbound.stops_sender != self._protocol_waits and not self._socket.is_closing():
            self._protocol_waits = not self._protocol_waits
            if self._protocol_waits:
                self._protocol.pause_writing()
            else:
                self._protocol.resume_writing()

    # --- called by the socket's transport ---------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = transport
        if not self.reset_by(self._door.faults.standing("cut")):
            self._door.passages.add(self)
            self._protocol = self._door.make_protocol()
            self._protocol.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self._door.slowing or self._inbound.size:
            self._hold(self._inbound, data)
        elif not self._is_closing:
            self._protocol.data_received(data)

    def eof_received(self) -> bool:
        self._has_ended = True
        self._hold(self._inbound, b"")
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self._door.passages.discard(self)
        self._inbound.clear()
        self._outbound.clear()
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._outbound.is_stopped = True
        self._pace_protocol()

    def resume_writing(self) -> None:
        self._outbound.is_stopped = False
        # Not at once: the socket's transport is in the middle of a write, and must not be closed there.
        asyncio.get_running_loop().call_soon(self._outbound.deliver)

    # --- called by the API's protocol -------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self.is_closing():
            return
        if self._door.slowing or self._outbound.size:
            self._hold(self._outbound, bytes(data))
        else:
            self._socket.write(data)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._hold(self._outbound, b"")

    def close(self) -> None:
        if not self.is_closing():
            self._is_closing = True
            self._hold(self._outbound, b"")

    def abort(self) -> None:
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._is_closing or bool(self._socket.is_closing())

    def pause_reading(self) -> None:
        self._inbound.is_stopped = True
        self._pace_client()

    def resume_reading(self) -> None:
        self._inbound.is_stopped = False
        asyncio.get_running_loop().call_soon(self._inbound.deliver)

    def is_reading(self) -> bool:
        return not self._inbound.is_stopped and not self.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._outbound.size + int(self._socket.get_write_buffer_size())

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket.get_extra_info(name, default)

    def get_protocol(self) -> Any:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol
