"""Carries the pieces of `node.transport.pacer` between processes, and joins them again.

    piece     data channel      an empty part, a header, some bytes of the frame (its parts as a msgpack array)
    receipt   control channel   an empty part, a header in which only sender, number and lag count
    header    36 bytes       u32 CRC-32C of the cluster id and the rest · u32 sender · u64 number
                             · u8 message type · u8 late · u64 group · u32 start · u32 size of the frame
                             · u16 loop lag of the sender in ms

Links over TCP are always paced. A local socket is never narrow by itself, so it is paced only under
`net bandwidth`. That fault delays the pieces, as a wire does. All other faults act on whole messages before.

To *pace* a link is to send its large frames in small pieces, so that heartbeats can pass between them. The receiver
confirms each piece with a *receipt*, and the *window* limits the unconfirmed bytes. A *flow* is the messages of one
type and group. A link is *narrow* if it has little bandwidth. A piece is *late* if its frame has had to queue.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from struct import Struct
from typing import Final, NamedTuple

import msgspec

from node.faults.rules import FaultRules, Transit
from node.ports import Flow, Unsent
from node.raft.messages import Append, Message
from node.raft.types import FOREVER, LONG_AGO, Buffer, NodeId
from node.system.channels import PeerChannel
from node.transport.pacer import SILENCE_NS, WAITING_BYTES_MAX, Pacer, Piece, flow_of
from node.wire.codec import Sender, WireError
from node.wire.messages import MESSAGE_TYPES
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

_FIELDS: Final = Struct("<IQB?QIIH")
_CRC_BYTES: Final = 4
HEADER_BYTES: Final = _CRC_BYTES + _FIELDS.size
_TYPE_NUMBERS: Final = {kind: number for number, kind in MESSAGE_TYPES.items()}
_PARTS: Final = msgspec.msgpack.Decoder(list[memoryview])
_OWN_LAG_NS_MAX: Final = 20 * MS
"""Our own lag does not stretch the peer's election timeout, so it may widen the window only a little."""
_EQUAL_SHARE: Final = 0.85
"""Links that share a full NIC differ by less."""
_FLOWS_MAX: Final = 8_192
"""Of one peer: Appends and snapshots of 2,048 groups, twice."""
_JOINING_BYTES_MAX: Final = 4 * WAITING_BYTES_MAX
"""Of one peer. A frame that its sender has dropped stays until the next one of its flow, or until this limit."""


class Header(NamedTuple):
    """See the module text."""

    sender: NodeId
    number: int
    kind: int = 0
    is_late: bool = False
    group: int = 0
    start: int = 0
    size: int = 0
    lag_ms: int = 0


@dataclass(slots=True)
class _Outgoing:
    pacer: Pacer[bytes]
    wire: deque[tuple[Transit, str, PeerChannel, Sequence[Buffer]]] = field(default_factory=deque)
    """What `net bandwidth` delays. The window limits it."""


@dataclass(slots=True)
class _Incoming:
    frames: dict[Flow, bytearray] = field(default_factory=dict)
    size: int = 0
    late_at: dict[Flow, int] = field(default_factory=dict)

    def join(self, flow: Flow, header: Header, content: Buffer) -> bytearray | None:
        """Append a piece to the incomplete frame of its flow. Return the frame if it is complete now, or else None.

        A piece with offset 0 begins a new frame. If a piece is missing, the incomplete frame is dropped.
        """
        frame = self.frames.pop(flow, bytearray())
        self.size -= len(frame)
        if not header.start:
            frame.clear()
        if header.start != len(frame):
            return None
        frame += content
        if len(frame) >= header.size:
            return frame
        self.frames[flow] = frame
        self.size += len(frame)
        return None


class PacedLinks:
    """Both ends of the paced links of one node. Main thread."""

    def __init__(
        self,
        me: Sender,
        rules: FaultRules,
        send: Callable[[PeerChannel, NodeId, Sequence[Buffer]], bool],
        *,
        paces_all: bool,
    ) -> None:
        """`send` puts a frame on a socket, or returns False. `paces_all` paces every link, even without a fault."""
        self._paces_all = paces_all
        self.is_used = paces_all
        """False: only a message on a link with a fault may need `takes`."""
        self.lag_ns: Callable[[], int] = lambda: 0
        """Returns the loop lag by which this node stretches its election timeout."""
        self._me = me
        self._rules = rules
        self._send = send
        self._out: dict[int, _Outgoing] = {}
        """For each peer, the pacer that sends to it, and the pieces that a bandwidth fault delays."""
        self._in: dict[int, _Incoming] = {}
        """For each peer, its incomplete frames, and when each of its flows last had a late piece."""
        self._crc = crc32c(me.cluster_id)
        """Each header's CRC continues from this value, so a header from another cluster fails its check."""

    @property
    def next_ns(self) -> int:
        """When `release` must next run, on the machine's clock: to send a delayed piece, or to ask for a receipt."""
        due = FOREVER
        for link in self._out.values():
            # While a bandwidth fault delays pieces, the oldest one is due next. Otherwise the pacer decides.
            own = self._rules.leaves_at(link.wire[0][0]) if link.wire else link.pacer.next_ns
            due = min(due, own)
        return due

    def is_crossing(self, peer: int, flow: Flow) -> bool:
        """Tell whether a flow to or from a peer is slow but still moving, so that its messages need not be repeated.

        For an outgoing flow, the pacer knows this. An incoming flow counts if a late piece of it has arrived
        recently.
        """
        if peer in self._out and self._out[peer].pacer.is_crossing(flow, self._rules.true_ns()):
            return True
        if peer not in self._in:
            return False
        silent_ns = self._rules.true_ns() - self._in[peer].late_at.get(flow, LONG_AGO)
        # The sender's pacer takes `SILENCE_NS` without progress for a stopped link. Allow twice that, with our lag.
        return silent_ns < 2 * (SILENCE_NS + self.lag_ns())

    def crossing_appends(self, peer: int) -> tuple[int, ...]:
        """Return the groups whose Appends to a peer are slow, but move."""
        flows = self._out[peer].pacer.crossing(self._rules.true_ns()) if peer in self._out else ()
        return tuple(sorted(group for kind, group in flows if kind is Append))

    def add_unsent(self, unsent: Unsent) -> None:
        """Add to `unsent` the bytes that wait in the pacers, by peer and flow.

        Also mark a peer as slow if bytes wait for it and its link has lately carried clearly less than the busiest
        link.
        """
        now = self._rules.true_ns()
        most = max((link.pacer.carried(now) for link in self._out.values()), default=0)
        for peer, link in self._out.items():
            for flow, size in link.pacer.unsent(now).items():
                unsent.sizes[peer, flow] += size
                if link.pacer.carried(now) < _EQUAL_SHARE * most:
                    unsent.slow_peers.add(peer)

    def forget(self, peer: NodeId) -> None:
        """Drop what is under way to and from a peer whose connection has ended."""
        self._out.pop(peer, None)
        self._in.pop(peer, None)

    # ---- sending -------------------------------------------------------------------------

    def takes(self, message: Message) -> bool:
        """Tell whether a large message must be paced, and so must leave through `send`.

        It must if all links are paced, if a fault limits its bandwidth, or if it would overtake waiting frames of its
        flow.
        """
        if self._paces_all or self._rules.narrows(message.to, type(message).__name__):
            return True
        link = self._out.get(message.to)
        return link is not None and link.pacer.holds(flow_of(message))

    def send(self, channel: PeerChannel, message: Message, parts: Sequence[Buffer]) -> bool:
        """Send the frame of a message at the pace of its link. Return False if it is dropped."""
        peer = message.to
        now = self._rules.true_ns()
        if peer not in self._out:
            # The pieces are numbered from `now` on. Sending one takes more than a nanosecond, so an earlier pacer
            # has not reached this number, and its late receipts cannot confirm the new pieces.
            self._out[peer] = _Outgoing(
                Pacer(partial(self._send_piece, peer), now, siblings=self._pacers)
            )
            self.is_used = True
        pacer = self._out[peer].pacer
        # On a lightly used link, the frame leaves whole. Otherwise the pacer cuts it into pieces.
        if pacer.lets_pass(sum(map(len, parts)), now):
            return self._cross(channel, peer, type(message), parts)
        frame = msgspec.msgpack.encode(parts)
        return pacer.add(message, frame, len(frame), now)

    def release(self) -> None:
        """Send the delayed pieces that are due, and let each pacer send more.

        Forget the pacer of a local link once it is idle and no fault limits the link's bandwidth.
        """
        now = self._rules.true_ns()
        for peer, link in list(self._out.items()):
            # `wire` holds what a bandwidth fault delays. A piece is dropped if its link was cut while it waited.
            while link.wire and self._rules.leaves_at(link.wire[0][0]) <= now:
                transit, kind, channel, parts = link.wire.popleft()
                if not self._rules.late_cuts(peer, kind, transit):
                    self._send(channel, NodeId(peer), parts)
            # While a fault still delays pieces here, do not let the pacer ask for their receipts.
            if not link.wire:
                link.pacer.pump(now)
            is_idle = not link.wire and link.pacer.next_ns == FOREVER
            if is_idle and not self._paces_all and self._is_wide(peer):
                del self._out[peer]
        self.is_used = self._paces_all or bool(self._out)

    def _pacers(self) -> list[Pacer[bytes]]:
        return [link.pacer for link in self._out.values()]

    def _is_wide(self, peer: int) -> bool:
        """Tell whether no fault limits the bandwidth to a peer."""
        return all(rule.effect != "bandwidth" for rule in self._rules.links.get(peer, ()))

    def _send_piece(self, peer: NodeId, piece: Piece[bytes]) -> bool:
        """Send one piece for the pacer, with its header, on the data channel. Return False if it cannot leave."""
        kind, group = piece.flow
        place = group, piece.start, piece.size
        header = Header(self._me.node, piece.number, _TYPE_NUMBERS[kind], piece.is_late, *place)
        # A piece that only asks for a receipt has no content. The empty first part marks the frame as wrapped.
        content = memoryview(piece.content or b"")[piece.start : piece.end]
        return self._cross("data", peer, kind, [b"", self._packed(header), content])

    def _cross(
        self, channel: PeerChannel, peer: NodeId, kind: type[Message], parts: Sequence[Buffer]
    ) -> bool:
        """Send a frame or a piece now, or queue it for as long as a bandwidth fault delays it. False: it is dropped."""
        wire = self._out[peer].wire
        crossed_at = self._rules.crossed_at(peer, kind.__name__, sum(map(len, parts)))
        if crossed_at is None:  # the link is cut
            return False
        # 0 means that no fault delays it. It must still queue behind any earlier pieces that wait in `wire`.
        if not crossed_at and not wire:
            return self._send(channel, peer, parts)
        wire.append((self._rules.last_piece(peer, kind.__name__), kind.__name__, channel, parts))
        return True

    def _packed(self, header: Header) -> bytes:
        """Encode a header, with its CRC in front."""
        fields = _FIELDS.pack(*header)
        return crc32c(fields, self._crc).to_bytes(_CRC_BYTES, "little") + fields

    # ---- receiving -----------------------------------------------------------------------

    def header_of(self, parts: Sequence[Buffer]) -> Header:
        """Validate a piece (three parts) or a receipt (two parts), and return its header. Raises `WireError`."""
        if len(parts) not in (2, 3) or len(parts[1]) != HEADER_BYTES:
            raise WireError("neither a piece nor a receipt")
        header = Header(*_FIELDS.unpack_from(parts[1], _CRC_BYTES))
        # Encoding the fields again computes their CRC, so this comparison checks it.
        has_right_crc = self._packed(header) == parts[1]
        is_piece = len(parts) == 3
        if not has_right_crc or (is_piece and header.kind not in MESSAGE_TYPES):
            raise WireError("piece: its header is damaged")
        return header

    def receive(self, header: Header, parts: Sequence[Buffer]) -> Sequence[Buffer]:
        """Pass a receipt to the pacer, or confirm a piece with a receipt and add it to its frame.

        Return the parts of the frame if the piece completes it, and otherwise nothing. Raises `WireError`.
        """
        peer = header.sender
        now = self._rules.true_ns()
        is_receipt = len(parts) == 2
        if is_receipt:
            if peer in self._out:
                # A slow main loop at either end delays receipts. The pacer must not take that for a full link.
                lag_ns = max(header.lag_ms * MS, min(self.lag_ns(), _OWN_LAG_NS_MAX))
                self._out[peer].pacer.confirm(header.number, now, lag_ns)
            return ()
        # The receipt repeats the piece's number, and reports our loop lag, capped at a second.
        receipt = Header(self._me.node, header.number, lag_ms=min(self.lag_ns(), SECOND) // MS)
        self._send("control", peer, [b"", self._packed(receipt)])
        if not header.size:  # the piece only asks for a receipt
            return ()
        link = self._in.get(peer)
        flow = (MESSAGE_TYPES[header.kind], header.group)
        if link is None or link.size > _JOINING_BYTES_MAX or len(link.late_at) > _FLOWS_MAX:
            link = _Incoming()  # forgets the incomplete frames; their senders repeat them
            self._in[peer] = link
        # Remember when this flow last had a late piece, for `is_crossing`.
        link.late_at[flow] = now if header.is_late else link.late_at.get(flow, LONG_AGO)
        frame = link.join(flow, header, parts[2])
        try:
            return () if frame is None else _PARTS.decode(bytes(frame))
        except msgspec.DecodeError as error:
            raise WireError(f"joined frame: {error}") from None
