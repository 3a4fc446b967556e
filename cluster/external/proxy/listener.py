"""Listens on a TCP port, hands each connection to a protocol, and applies the faults of connections.

Theory of operation. A `Connection` stands between the socket and the protocol of the API, and looks like the one
to the other. While no fault stands, it only passes calls on. Under `hang`, `delay` and `bandwidth`, the bytes
of each direction wait in a `_Queue`. A full queue stops its sender, so no byte is lost, and their order stays.
When the fault ends, all that waits is delivered. On emulated hardware, bytes also wait there for their `Way`.

A caller whom the `Guard` refuses is reset before any fault or protocol sees it.

Under `cut`, the listener still accepts a connection, and resets it at once. The kernel could refuse it instead, but
then nobody could count it as the proof of the fault. A cut of one direction lets connections live until bytes come
in that direction. So under a cut of replies, the server applies a request, and its client sees a reset.

The proxy of a real server (`cluster.kinds.server.host.proxy`) uses the same listener. Other nodes call there too,
so the proxy chooses the `Shaper` of each queue itself.
"""

import asyncio
import contextlib
import socket
import struct
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, override

from cluster.common.files.endpoints import HOST
from cluster.common.files.nics import Way
from cluster.external.proxy.client_rules import ClientRule
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.guard import Guard
from node.hardware.wires import EARLY_NS, SEGMENT_BYTES, with_headers
from node.limits import MIB
from node.system.sockets import peer_has_closed
from wal import checksum
from wal.common.devices import Device

QUEUED_BYTES_MAX: Final = 1 * MIB
"""For each direction of a connection, plus the one read or write that exceeds it. Like the window of TCP,
it limits a delayed connection: to 20 MiB/s at 50 ms."""
BACKLOG: Final = 1_024
_PIECE_BYTES: Final = 128
"""What a queue needs for each piece, besides its bytes."""
_SLICES_PER_S: Final = 50
"""A narrow connection delivers its bytes in so many steps."""
_TURNS_PER_S: Final = 200
"""Of an emulated NIC. A heartbeat waits for one turn of each busy connection."""
_SLOWING: Final = ("hang", "delay", "bandwidth")
_NO_LINGER: Final = struct.pack("ii", 1, 0)
"""With this, closing a socket sends RST."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Shaper:
    """What the standing faults do to one direction of a connection."""

    is_closed: bool = False
    delay_s: float = 0.0
    jitter_s: Callable[[], float] = float
    """Draws a further delay for a piece."""
    rate: int = 0
    """Bytes per second; 0: no limit."""
    busy_until_s: memoryview[float] | None = None
    """One number, common to the connections that share the rate. None: each has the whole rate."""
    count: Callable[[], None] = lambda: None
    """Called when bytes meet the shaper, for the proof. It may reset the connection."""


_NO_SHAPER: Final = Shaper()
_NO_WAY: Final = Way(0)


class _Scratch(threading.local):
    def __init__(self) -> None:
        self.view = memoryview(bytearray(MIB // 4))


class Receiver(asyncio.BufferedProtocol):
    """Reads into the buffer of its thread. For a plain protocol, asyncio allocates 256 KiB at each read."""

    _scratch: Final = _Scratch()

    def __init__(self) -> None:
        self.buffer = self._scratch.view

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        """See `asyncio.BufferedProtocol`."""
        return self.buffer


class Listener:
    """The listening socket of one port. For one event loop."""

    def __init__(
        self,
        faults: PortFaults,
        guard: Guard,
        make_protocol: Callable[[], asyncio.Protocol],
        *,
        steer: Callable[[Connection], None] | None = None,
    ) -> None:
        """`make_protocol` is called for each connection that is admitted.

        `steer` applies the faults to a connection, when it is new and when they change. By default, every
        caller is a client.
        """
        self.faults, self.guard, self.make_protocol = faults, guard, make_protocol
        self.connections: set[Connection] = set()
        self.steer = steer or Connection.treat_as_client
        self._server: asyncio.Server | None = None
        faults.listeners.append(self.follow_rules)
        faults.verbs.setdefault("reset", self._reset)

    async def serve(self, listener: socket.socket) -> None:
        """Accept the connections of a bound socket."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(
            lambda: Connection(self), sock=listener, backlog=BACKLOG
        )

    async def adopt(self, connection: socket.socket) -> None:
        """Take a connection that was made elsewhere, as if it had been accepted."""
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: Connection(self), connection
        )

    async def open(self, port: int) -> int:
        """Listen on a port (0: any), and return it. Raises OSError."""
        checksum.load()  # later, clients may have taken the descriptors that an import needs
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(
            lambda: Connection(self), HOST, port, backlog=BACKLOG
        )
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        """Stop listening, and break all connections."""
        if self._server is not None:
            self._server.close()
        for connection in list(self.connections):
            connection.abort()

    def follow_rules(self) -> None:
        """Apply the present faults to all connections."""
        for connection in list(self.connections):
            self.steer(connection)

    def reset_caller(self, port: int) -> None:
        """Break the connection that comes from this port."""
        for connection in [x for x in self.connections if x.port == port]:
            reset(connection)

    def _reset(self, rule: ClientRule) -> None:
        for connection in list(self.connections):
            if rule in self.faults.rules_for(connection.port):
                connection.interrupt([rule])


def caller_of(connection: asyncio.BaseTransport | asyncio.StreamWriter | None) -> int:
    """Return the client's port, which identifies a connection; 0 if the connection is gone."""
    address = connection and connection.get_extra_info("peername")
    return int(address[1]) if address else 0


def has_hung_up(connection: asyncio.BaseTransport | asyncio.StreamWriter) -> bool:
    """Tell whether the client has closed a connection, even if its last bytes are still unread."""
    return connection.is_closing() or peer_has_closed(connection.get_extra_info("socket"))


def reset(connection: asyncio.Transport) -> None:
    """Break a connection with RST."""
    with contextlib.suppress(OSError):  # the other side may have reset it already
        connection.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER
        )
    connection.abort()


def _slice_bytes(link_rate: int, card_rate: int) -> int | None:
    """Return how much a connection sends in one turn; None: everything."""
    sizes = [max(1, link_rate // _SLICES_PER_S)] if link_rate else []
    if card_rate:
        sizes.append(SEGMENT_BYTES * max(1, card_rate // _TURNS_PER_S // SEGMENT_BYTES))
    return min(sizes, default=None)


class _Queue:
    """The bytes that wait in one direction. An empty piece is the end of the stream."""

    def __init__(self, send: Callable[[bytes], None], moved: Callable[[], None]) -> None:
        self.size = 0
        self.is_stopped = False
        """Whether the receiver wants nothing now."""
        self.shaper: Shaper | None = None
        self.way: Way | None = None
        self._send, self._moved = send, moved
        self._pieces: deque[tuple[float, memoryview]] = deque()
        self._link = Device()
        self._booked: tuple[int, Way] | None = None
        """The rate and the way for which the next slice has booked its time."""
        self._passed_ns = 0
        """When the last booked slice has passed."""
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    @property
    def stops_sender(self) -> bool:
        return self.is_stopped or self.size >= QUEUED_BYTES_MAX

    @property
    def is_stalled(self) -> bool:
        return bool(self.size and self.shaper and self.shaper.is_closed)

    def set_shaper(self, shaper: Shaper | None) -> None:
        if shaper and shaper is not self.shaper and self._pieces and self._pieces[0][1]:
            shaper.count()
        if (shaper or self.way) and shaper is not self.shaper:  # a jitter may have ended
            latest_s = self._loop.time() + (shaper or _NO_SHAPER).jitter_s()
            self._pieces = deque((min(came_s, latest_s), piece) for came_s, piece in self._pieces)
        self.shaper = shaper

    def put(self, piece: bytes) -> None:
        came_s = self._loop.time()
        if self.shaper and piece:
            self.shaper.count()
            came_s += self.shaper.jitter_s()
        self._pieces.append((came_s, memoryview(piece)))
        self.size += len(piece) + _PIECE_BYTES
        self.deliver()

    def deliver(self) -> None:
        """Send what is due, and set a timer for the rest."""
        self._cancel_timer()
        while self._pieces and not self.is_stalled and not self.is_stopped:
            came_s, piece = self._pieces[0]
            shaper, way = self.shaper or _NO_SHAPER, self.way or _NO_WAY
            part, due_s = piece, 0.0
            if self.shaper or self.way:
                due_s = came_s + shaper.delay_s + way.distance_ns / 1e9
            if (shaper.rate or way.cards) and due_s <= self._loop.time():
                part = piece[: _slice_bytes(shaper.rate, way.rate)]
                due_s = self._book(shaper, way, len(part), due_s)
            if due_s > self._loop.time():
                self._cancel_timer()  # the receiver may have called us meanwhile
                self._timer = self._loop.call_at(due_s, self.deliver)
                break
            if way.cards and not self.shaper:
                way.delivered(int(came_s * 1e9), self._passed_ns, int(self._loop.time() * 1e9))
            self._booked = None
            self.size -= len(part)
            if len(part) < len(piece):
                self._pieces[0] = came_s, piece[len(part) :]
            else:
                self._pieces.popleft()
                self.size -= _PIECE_BYTES
            self._send(bytes(part))
        self._moved()

    def _book(self, shaper: Shaper, way: Way, size: int, ready_s: float) -> float:
        """Return when the next slice arrives. It books its time once, so that connections take turns."""
        if self._booked != (shaper.rate, way):
            # A connection that stood still has saved up no more than two slices.
            begins_ns = int(1e9 * max(ready_s, self._loop.time() - 2 / _SLICES_PER_S))
            begins_ns = begins_ns if self._booked else max(begins_ns, self._passed_ns)
            self._booked, self._passed_ns = (
                (shaper.rate, way),
                way.book(begins_ns, with_headers(size)),
            )
            if shaper.rate:
                busy_until_s = shaper.busy_until_s or [0.0]
                begins_ns = max(begins_ns, int(1e9 * busy_until_s[0]))
                ends_ns = self._link.carry(begins_ns, size, shaper.rate)
                busy_until_s[0] = ends_ns / 1e9
                self._passed_ns = max(self._passed_ns, ends_ns)
        return (self._passed_ns if shaper.rate else self._passed_ns - EARLY_NS) / 1e9

    def clear(self) -> None:
        self._cancel_timer()
        self._pieces.clear()
        self.size = 0

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class Connection(Receiver, asyncio.Transport):
    """One connection: the protocol of the socket, and the transport of the API's protocol."""

    def __init__(self, listener: Listener) -> None:
        super().__init__()
        self.is_admitted = False
        self.port = 0
        """The client's."""
        self._listener = listener
        self._socket: Any = None
        self._protocol: Any = asyncio.Protocol()
        self.inbound = _Queue(self._to_protocol, self._pace_client)
        self.outbound = _Queue(self._to_client, self._pace_protocol)
        self._counted: set[int] = set()
        """The faults that have counted this connection."""
        self._is_closing = self._protocol_waits = self._has_ended = False

    def treat_as_client(self, *, is_proof: bool = True) -> None:
        """Apply the faults of the group `client`. A caller that may be no client is no proof of them."""
        faults = self._listener.faults
        if is_proof and not self.is_admitted:
            faults.first_client.announce()
        rules = faults.rules_for(self.port)
        cuts = [rule for rule in rules if rule.effect == "cut" and not rule.only]
        if cuts and not is_proof:
            reset(self)
        elif cuts and self.is_admitted:
            self.interrupt(cuts)
        elif cuts and self.reset_by(cuts):
            faults.note_stopped()
        self.inbound.way, self.outbound.way = faults.ways
        self.admit()
        self.set_shapers(
            self._shaper(rules, "requests", is_proof=is_proof),
            self._shaper(rules, "replies", is_proof=is_proof),
        )

    def _shaper(
        self, standing: tuple[ClientRule, ...], direction: str, *, is_proof: bool
    ) -> Shaper | None:
        faults = self._listener.faults
        rules = [x for x in standing if x.effect in _SLOWING and x.only in ("", direction)]
        cuts = [x for x in standing if x.effect == "cut" and x.only == direction]
        is_closed = any(rule.effect == "hang" for rule in rules)

        def on_bytes() -> None:
            if is_proof:
                if is_closed or cuts:
                    faults.note_stopped()
                self._count(rules)
                self.reset_by(cuts)
            elif cuts:
                reset(self)

        if not (rules or cuts):
            return None
        return Shaper(
            is_closed=is_closed,
            delay_s=sum(rule.delay_ms for rule in rules) / 1_000,
            rate=min((rule.rate for rule in rules if rule.rate), default=0),
            count=on_bytes,
        )

    def admit(self) -> None:
        """Hand the connection to its protocol, once. Until then, the inbound shaper must be closed."""
        if not self.is_admitted and not self._socket.is_closing():
            self.is_admitted = True
            self._protocol = self._listener.make_protocol()
            self._protocol.connection_made(self)

    def set_shapers(self, inbound: Shaper | None, outbound: Shaper | None) -> None:
        """Replace the shapers, and deliver what is due now."""
        self.inbound.set_shaper(inbound)
        self.outbound.set_shaper(outbound)
        self.inbound.deliver()
        self.outbound.deliver()

    def interrupt(self, rules: list[ClientRule]) -> None:
        """Break an open connection. If its client has hung up, that is no proof of a fault."""
        if has_hung_up(self._socket):
            self.abort()
        else:
            self.reset_by(rules)

    def reset_by(self, rules: list[ClientRule]) -> bool:
        """Break the connection with RST, if one of these faults strikes."""
        if self._socket.is_closing() or not sum(map(self._listener.faults.strike, rules)):
            return False
        reset(self)
        return True

    def _count(self, rules: list[ClientRule]) -> None:
        for rule in rules:
            if rule.fault not in self._counted:
                self._counted.add(rule.fault)
                self._listener.faults.strike(rule)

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
        elif self._is_closing and not self.outbound.size:
            self._socket.close()
        else:
            try:
                self._socket.write_eof()
            except OSError:  # the client has reset the connection
                self.abort()

    def _pace_client(self) -> None:
        if self.inbound.stops_sender:
            self._socket.pause_reading()
        elif not self._has_ended:
            self._socket.resume_reading()

    def _pace_protocol(self) -> None:
        if self.outbound.stops_sender != self._protocol_waits and not self._socket.is_closing():
            self._protocol_waits = not self._protocol_waits
            if self._protocol_waits:
                self._protocol.pause_writing()
            else:
                self._protocol.resume_writing()

    # --- called by the socket's transport ---------------------------------------------------

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.BufferedProtocol`."""
        self._socket = transport
        self.port = caller_of(transport)
        if self._listener.guard.admits(connection := transport.get_extra_info("socket")):
            self._listener.faults.callers.admit(connection, self.port)
            self._listener.connections.add(self)
            self._listener.steer(self)
        else:
            reset(self)

    @override
    def buffer_updated(self, nbytes: int) -> None:
        """See `asyncio.BufferedProtocol`."""
        piece = self.buffer[:nbytes].tobytes()
        if self.inbound.shaper or self.inbound.way or self.inbound.size:
            self.inbound.put(piece)
        elif not self._is_closing:
            self._protocol.data_received(piece)

    @override
    def eof_received(self) -> bool:
        """See `asyncio.BufferedProtocol`."""
        self._has_ended = True
        self.inbound.put(b"")
        return True

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """See `asyncio.BufferedProtocol`."""
        self._listener.connections.discard(self)
        self._listener.faults.callers.forget(self.port)
        self.inbound.clear()
        self.outbound.clear()
        self._protocol.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        """See `asyncio.BufferedProtocol`."""
        self.outbound.is_stopped = True
        self._pace_protocol()

    @override
    def resume_writing(self) -> None:
        """See `asyncio.BufferedProtocol`."""
        self.outbound.is_stopped = False
        # Not at once: the socket's transport is in the middle of a write, and must not be closed there.
        asyncio.get_running_loop().call_soon(self.outbound.deliver)

    # --- called by the API's protocol -------------------------------------------------------

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        """See `asyncio.Transport`."""
        if not data or self.is_closing():
            return
        if self.outbound.shaper or self.outbound.way or self.outbound.size:
            self.outbound.put(bytes(data))
        else:
            self._socket.write(data)

    @override
    def can_write_eof(self) -> bool:
        """See `asyncio.Transport`."""
        return True

    @override
    def write_eof(self) -> None:
        """See `asyncio.Transport`."""
        self.outbound.put(b"")

    @override
    def close(self) -> None:
        """See `asyncio.Transport`."""
        if not self.is_closing():
            self._is_closing = True
            self.outbound.put(b"")

    @override
    def abort(self) -> None:
        """See `asyncio.Transport`."""
        self._socket.abort()

    @override
    def is_closing(self) -> bool:
        """See `asyncio.Transport`."""
        return self._is_closing or bool(self._socket.is_closing())

    @override
    def pause_reading(self) -> None:
        """See `asyncio.Transport`."""
        self.inbound.is_stopped = True
        self._pace_client()

    @override
    def resume_reading(self) -> None:
        """See `asyncio.Transport`."""
        self.inbound.is_stopped = False
        asyncio.get_running_loop().call_soon(self.inbound.deliver)

    @override
    def is_reading(self) -> bool:
        """See `asyncio.Transport`."""
        return not self.inbound.is_stopped and not self.is_closing()

    @override
    def get_write_buffer_size(self) -> int:
        """See `asyncio.Transport`."""
        return self.outbound.size + int(self._socket.get_write_buffer_size())

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See `asyncio.Transport`."""
        self._socket.set_write_buffer_limits(high, low)

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """See `asyncio.Transport`."""
        return self._socket.get_extra_info(name, default)

    @override
    def get_protocol(self) -> Any:
        """See `asyncio.Transport`."""
        return self._protocol

    @override
    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """See `asyncio.Transport`."""
        self._protocol = protocol
