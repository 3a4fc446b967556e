"""ZeroMQ between nodes: one ROUTER per channel to receive, one DEALER per peer and channel to send.

    control channel    votes, heartbeats, acks: small frames, several messages each
    data channel       Appends, Parcels and Relays: one per frame, batches as uncopied parts
    snapshot channel   parts of snapshots: one per frame

The channels are separate connections. So entries never delay a vote, and snapshots delay neither. Sends
never block: a full queue drops the message and counts it, and Raft sends again. IMMEDIATE keeps a
DEALER from queueing for a dead peer and delivering to its next incarnation. Frames of foreign
clusters, of older incarnations, and those that were received before, are dropped and counted as
well (see `incarnations`). On a link that may be narrow, large frames travel in pieces (see `paced`).
On an emulated machine, every frame and piece then passes the NIC (see `metered`).
Each DEALER has a `Dialer`. The end of a control connection means that the peer is lost: over ipc the
kernel closes a dead process's sockets at once.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Final, get_args

import zmq

from node.faults.rules import FaultRules
from node.limits import (
    DRAIN_BYTES_MAX,
    DRAIN_CONTROL_BYTES_MAX,
    MESSAGES_PER_FRAME_MAX,
    PEER_HIGH_WATER_MARK,
)
from node.ports import Flow, IsCrossing, Unsent
from node.raft.messages import Append, Message
from node.raft.types import FOREVER, NO_NODE, Buffer, NodeId
from node.system.channels import PeerChannel
from node.tracing.messages import NO_ROUTE
from node.tracing.writes import WriteTracer
from node.transport.faulty import FaultyLinks
from node.transport.incarnations import Freshness, PeerIncarnations
from node.transport.metered import STAMP, MeteredLinks
from node.transport.nic import EmulatedNic
from node.transport.paced import PacedLinks
from node.transport.sockets import Dialer, Socket, drain, has_room, send_parts
from node.transport.tcp import UnknownHostError
from node.wire.codec import (
    Sender,
    WireError,
    decode_peer_frame,
    encode_alone,
    encode_bulk,
    encode_control,
)
from node.wire.messages import MESSAGE_TYPES, Bulk, Parcel, Relay, RelayReply, SnapshotPart

_RECONNECT_MS = 10
_RECONNECT_MS_MAX = 100
"""The pause doubles up to this. It is below the default election timeout, so a restarted node hears its leader in time."""
_CHANNEL_OF: Final[dict[type[Message], PeerChannel]] = {
    **dict.fromkeys(MESSAGE_TYPES.values(), "control"),
    **dict.fromkeys((Append, Parcel, Relay, RelayReply), "data"),
    SnapshotPart: "snapshot",
}
PEERS_MAX: Final = 64
"""Nodes that may send to us: 15 members, and those that replaced each other in one change of the members."""
PEER_CHANNELS: Final[tuple[PeerChannel, ...]] = get_args(PeerChannel)


@dataclass(slots=True)
class ChannelCounters:
    """Traffic on one channel since the start of the process. The last four count dropped frames."""

    bytes_in: int = 0
    bytes_out: int = 0
    frames_in: int = 0
    frames_out: int = 0
    malformed: int = 0
    foreign: int = 0
    """From another cluster."""
    stale: int = 0
    """From an earlier incarnation of their sender."""
    replayed: int = 0
    """Received before."""


class _Channel:
    """One channel: where it receives, and its connections to the peers."""

    __slots__ = ("budget", "counters", "out", "router")

    def __init__(self, router: Socket, budget: int) -> None:
        """`budget`: bytes to read per turn."""
        self.router = router
        self.budget = budget
        self.counters = ChannelCounters()
        self.out: dict[NodeId, Socket] = {}


class PeerTransport:
    """The node's end of all peer channels. Main thread only."""

    def __init__(
        self,
        context: zmq.Context[Any],
        me: Sender,
        routers: Mapping[PeerChannel, Socket],
        endpoint_of: Callable[[PeerChannel, NodeId], str],
        *,
        credentials: Mapping[int, bytes | int] | None = None,
        now_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        """Take the bound ROUTER of each channel. `endpoint_of` says where a peer listens.

        `set_peers` opens the connections. `credentials` are options for sockets over TCP. `now_ns` measures
        for how long a peer has been silent.
        """
        self.dropped = 0
        """Messages that found a full queue."""
        self.unread: list[str] = []
        """The channels on which the last `receive` reached a limit, and may have left messages."""
        self.dialers: dict[tuple[NodeId, PeerChannel], Dialer] = {}
        """The caller waits for their monitors, and then calls `lost_peer`."""
        self.redial_at = FOREVER
        """When `redial` is due, on the machine's clock."""
        rules = FaultRules(me.node, time.monotonic_ns)
        self.nic = EmulatedNic(me.node, time.monotonic_ns)
        self.metered = MeteredLinks(self.nic, rules, self._send_metered)
        self.paced = PacedLinks(me, rules, self._send, paces_all=bool(credentials))
        self.faulty = FaultyLinks(
            rules, self._send_frame_of, can_send=self._can_send, is_paced=self._is_paced
        )
        self.is_crossing: IsCrossing = self._is_crossing
        self.message_trace = self.faulty.message_trace
        self.tracer = WriteTracer()
        self._credentials = credentials or {}
        self._now_ns = now_ns
        self._context = context
        self._me = me
        self._endpoint_of = endpoint_of
        self._channels: dict[PeerChannel, _Channel] = {
            "control": _Channel(routers["control"], DRAIN_CONTROL_BYTES_MAX),
            "data": _Channel(routers["data"], DRAIN_BYTES_MAX),
            "snapshot": _Channel(routers["snapshot"], DRAIN_BYTES_MAX),
        }
        self._incarnations = PeerIncarnations()
        self._numbers = count(1)

    @property
    def next_ns(self) -> int:
        """When a fault or a pacer has something to do, on the machine's clock."""
        due = self.faulty.next_ns
        return min(due, self.paced.next_ns) if self.paced.is_used else due

    def release(self) -> int:
        """Send the frames and pieces whose time has come. Return when to call this again."""
        if not (self.faulty.queue or self.faulty.is_holding or self.paced.is_used):
            return self.metered.release() if self.nic.is_used else FOREVER
        self.faulty.release()
        if self.paced.is_used:
            self.paced.release()
        return min(self.next_ns, self.metered.release()) if self.nic.is_used else self.next_ns

    def crossing_appends(self, peer: int) -> tuple[int, ...]:
        """Return the groups whose Appends to a peer are slow, but move."""
        paced = self.paced.crossing_appends(peer) if self.paced.is_used else ()
        if not self.nic.is_used:
            return paced
        return tuple(sorted(self.metered.crossing_appends(peer).union(paced)))

    def unsent(self) -> Unsent:
        """Return what waits for our NIC or for a narrow link."""
        unsent = Unsent()
        self.paced.add_unsent(unsent)
        self.metered.add_unsent(unsent)
        return unsent

    def _is_crossing(self, peer: int, flow: Flow) -> bool:
        if self.nic.is_used and self.metered.is_crossing(peer, flow):
            return True
        return self.paced.is_crossing(peer, flow)

    def counters(self, channel: PeerChannel) -> ChannelCounters:
        """Return the traffic of a channel."""
        return self._channels[channel].counters

    def set_peers(self, peers: Collection[NodeId]) -> None:
        """Open connections to `peers`, and close those to all other nodes.

        `send` opens one to another node if it has to: a new node must answer before it knows the members.
        """
        for peer, name in [link for link in self.dialers if link[0] not in peers]:
            self.dialers.pop((peer, name)).close()
            del self._channels[name].out[peer]
            self.paced.forget(peer)
            self.metered.forget(peer)
        for peer in [peer for peer in self._incarnations.current if peer not in peers]:
            del self._incarnations.current[peer]
        for peer in peers:
            if peer not in self._channels["control"].out:
                with contextlib.suppress(UnknownHostError):  # `send` tries again
                    self._connect(peer)

    def _connect(self, peer: NodeId) -> None:
        """Open the connections to a peer, one per channel. The peer need not be up."""
        for name, channel in self._channels.items():
            if peer not in channel.out:  # an earlier call may have failed halfway
                self.dialers[peer, name] = self._dial(self._endpoint_of(name, peer))
                channel.out[peer] = self.dialers[peer, name].socket

    def reaches(self, peer: NodeId) -> bool:
        """Tell whether the data channel to a peer is connected and has room. A fault does not show here."""
        socket = self._channels["data"].out.get(peer)
        return socket is not None and has_room(socket)

    def send(self, messages: Sequence[Message]) -> None:
        """Send each message to its peer. The module text explains the channels."""
        control: dict[NodeId, list[Message]] = {}
        disturbed, takes_all = self.faulty.rules.links, self.faulty.takes_all
        message_trace = self.message_trace
        if self.tracer.open:
            self.tracer.handed(messages)
        chosen = () if takes_all else message_trace.chosen(messages)
        noted = (
            {id(m): message_trace.sent(m) for m in chosen if m.to not in disturbed}
            if chosen
            else {}
        )
        for message in messages:
            if takes_all or message.to in disturbed:
                # The frame has no number, so that duplicates and late frames reach Raft itself.
                self.faulty.take(message, encode_alone(self._me, message))
            elif isinstance(message, Bulk):
                parts = encode_bulk(self._me, message, next(self._numbers))
                if not self._send_frame_of(message, parts):
                    message_trace.update(noted.get(id(message), 0), "lost", NO_ROUTE)
            else:
                control.setdefault(message.to, []).append(message)
        for peer, queued in control.items():
            for start in range(0, len(queued), MESSAGES_PER_FRAME_MAX):
                some = queued[start : start + MESSAGES_PER_FRAME_MAX]
                frame = encode_control(self._me, some, next(self._numbers))
                if self.tracer.open:
                    for message in some:
                        is_far = bool(self._credentials) or self.nic.is_used
                        self.tracer.left(message, is_far=is_far)
                if not self._send("control", peer, [frame]):
                    for message in some:
                        message_trace.update(noted.get(id(message), 0), "lost", NO_ROUTE)

    def receive(self, channels: Collection[str] = PEER_CHANNELS) -> list[Message]:
        """Receive from the named channels, control first, up to a limit of frames and bytes for each."""
        messages: list[Message] = []
        self.unread, arrived = [], self.metered.arrived
        while arrived:
            messages += self._decode(*arrived.popleft())
        for name in PEER_CHANNELS:
            if name in channels:
                channel = self._channels[name]
                inbox = drain(channel.router, channel.budget)
                channel.counters.frames_in += inbox.frames
                channel.counters.bytes_in += inbox.size
                for _, parts in inbox.messages:
                    messages += self._decode(parts, name)
                    while arrived:  # before the next frame, which may have met no NIC
                        messages += self._decode(*arrived.popleft())
                if inbox.has_more:
                    self.unread.append(name)
        if messages:
            self.message_trace.received(messages)
            if self.tracer.stride:
                self.tracer.received(messages)
        return messages

    def lost_peer(self, peer: NodeId, channel: PeerChannel) -> bool:
        """Read all events of one connection. Tell whether it is the control connection, and broke."""
        dialer = self.dialers[peer, channel]
        is_lost = dialer.read_events() and channel == "control"
        self.redial_at = min(self.redial_at, dialer.due_ns)
        if is_lost:
            self.paced.forget(peer)
            self.metered.forget(peer)
        return is_lost

    def redial(self) -> None:
        """Connect anew where that is due. This uses the monitors: see `node.transport.waiter`."""
        for dialer in self.dialers.values():
            dialer.redial()
        self.redial_at = min((x.due_ns for x in self.dialers.values()), default=FOREVER)

    def close(self) -> None:
        """Close all sending sockets and monitors. Unsent messages are dropped."""
        for dialer in self.dialers.values():
            dialer.close()

    def _decode(self, parts: Sequence[Buffer], name: PeerChannel) -> list[Message]:
        """Decode a frame of one channel. A frame that is not valid is counted and gives no messages."""
        counters = self._channels[name].counters
        is_piece = bool(parts) and not parts[0]
        try:
            if is_piece and not (parts := self._joined(parts, name)):
                return []
            sender, messages = decode_peer_frame(self._me.node, parts)
        except WireError:
            counters.malformed += 1
            return []
        is_peer = sender.node in self._incarnations.current or self._may_send_to_us(sender.node)
        if sender.cluster_id != self._me.cluster_id or not is_peer:
            counters.foreign += 1
            return []
        channels = {*map(_CHANNEL_OF.get, map(type, messages))} or {"control"}
        if is_piece:
            sender.number = 0  # the flows take turns, so their frames overtake each other
        elif channels != {name}:
            counters.malformed += 1  # the same number may be used on another channel
            return []
        freshness = self._incarnations.admit(sender, name, self._now_ns())
        if freshness is Freshness.FRESH:
            return messages
        if freshness is Freshness.STALE:
            counters.stale += 1
        else:
            counters.replayed += 1
        return []

    def _may_send_to_us(self, node: NodeId) -> bool:
        heard = self._incarnations.current
        return (node in heard or len(heard) < PEERS_MAX) and node not in (NO_NODE, self._me.node)

    def _joined(self, parts: Sequence[Buffer], channel: PeerChannel) -> Sequence[Buffer]:
        """Take a piece, a receipt or a stamped frame. Return the frame that a piece completes. Raises `WireError`."""
        if len(parts) > 2 and len(parts[1]) == STAMP.size:
            self.metered.receive(channel, parts)
            return ()
        header = self.paced.header_of(parts)
        connected = self._channels["control"].out  # a receipt opens a connection
        has_place = len(connected) < PEERS_MAX and self._may_send_to_us(header.sender)
        if not (header.sender in connected or has_place):
            raise WireError(f"piece: node {header.sender} is not a peer")
        return self.paced.receive(header, parts)

    def _is_paced(self, message: Message) -> bool:
        return isinstance(message, Bulk) and self.paced.takes(message)

    def _can_send(self, message: Message) -> bool:
        if message.to not in self._channels["control"].out:
            with contextlib.suppress(UnknownHostError):
                self._connect(message.to)
        socket = self._channels[_CHANNEL_OF[type(message)]].out.get(message.to)
        return socket is not None and has_room(socket)

    def _send_frame_of(self, message: Message, parts: Sequence[Buffer]) -> bool:
        channel = _CHANNEL_OF[type(message)]
        is_paced = bool(self.paced.is_used or self.faulty.rules.links) and self._is_paced(message)
        if self.tracer.open:
            is_far = bool(self._credentials) or is_paced or self.nic.is_used
            was_delayed = self.faulty.takes_all or message.to in self.faulty.rules.links
            self.tracer.left(message, is_far=is_far, was_delayed=was_delayed)
        if not is_paced:
            return self._send(channel, message.to, parts, message)
        is_sent = self._can_send(message) and self.paced.send(channel, message, parts)
        self.dropped += not is_sent
        return is_sent

    def _send(
        self, name: PeerChannel, peer: NodeId, parts: Sequence[Any], message: Message | None = None
    ) -> bool:
        """Send one frame, or count that it was dropped and return False."""
        channel = self._channels[name]
        try:
            if peer not in channel.out:
                self._connect(peer)
            if not self.nic.is_used:
                send_parts(channel.out[peer], parts)
            elif not (
                has_room(channel.out[peer]) and self.metered.send(name, peer, parts, message)
            ):
                self.dropped += 1
                return False
        except zmq.ZMQError:  # the queue is full, or no connection could be opened
            self.dropped += 1
            return False
        channel.counters.frames_out += 1
        channel.counters.bytes_out += sum(map(len, parts))
        return True

    def _send_metered(self, name: PeerChannel, peer: NodeId, parts: Sequence[Buffer]) -> None:
        try:
            send_parts(self._channels[name].out[peer], parts)
        except KeyError, zmq.ZMQError:  # the peer has left meanwhile, or its queue is full
            self.dropped += 1

    def _dial(self, endpoint: str) -> Dialer:
        socket: Socket = self._context.socket(zmq.DEALER)
        socket.setsockopt(zmq.IMMEDIATE, 1)
        socket.setsockopt(zmq.LINGER, 0)
        socket.setsockopt(zmq.SNDHWM, PEER_HIGH_WATER_MARK)
        socket.setsockopt(zmq.RECONNECT_IVL, _RECONNECT_MS)
        socket.setsockopt(zmq.RECONNECT_IVL_MAX, _RECONNECT_MS_MAX)
        for option, value in self._credentials.items():
            socket.setsockopt(option, value)
        return Dialer(socket, endpoint)
