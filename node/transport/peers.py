"""Turns the messages between nodes into frames, and frames into messages.

    control channel    votes, heartbeats, acks: small frames, several messages each
    data channel       Appends, Parcels and Relays: one per frame, batches as uncopied parts
    snapshot channel   parts of snapshots: one per frame

The channels are separate connections. So entries never delay a vote, and snapshots delay neither. Frames of foreign
clusters, of older incarnations, and those that were received before, are dropped and counted (see `incarnations`).

A message passes these stages on its way out. Each of the first three is there only while it is in use:

    faulty         drops, damages, delays or holds whole messages
    paced          cuts large frames into pieces, on a link that may be narrow
    metered        delays each frame and piece by the emulated NIC
    peer_sockets   sends it

A *bulk* message may be large, and has a frame of its own. A *piece* is a part of such a frame, and a *receipt*
confirms a piece. A *stamped* frame has passed the sender's emulated NIC, and carries a header for the receiver's.
"""

import time
from collections.abc import Callable, Collection, Sequence
from itertools import count
from typing import Final

from node.faults.rules import FaultRules
from node.limits import MESSAGES_PER_FRAME_MAX
from node.ports import Flow, IsCrossing, Unsent
from node.raft.messages import Append, Message
from node.raft.types import FOREVER, LONG_AGO, NO_NODE, Buffer, NodeId
from node.system.channels import PeerChannel
from node.tracing.messages import NO_ROUTE
from node.tracing.writes import WriteTracer
from node.transport.faulty import FaultyLinks
from node.transport.incarnations import Freshness, PeerIncarnations
from node.transport.metered import STAMP, MeteredLinks
from node.transport.nic import EmulatedNic
from node.transport.paced import PacedLinks
from node.transport.peer_sockets import PeerSockets
from node.transport.peer_wrappers import MeteredPeerSockets, SendMessages, through_faults
from node.wire.codec import Sender, WireError, decode_peer_frame, encode_bulk, encode_control
from node.wire.messages import MESSAGE_TYPES, Bulk, Parcel, Relay, RelayReply, SnapshotPart

_CHANNEL_OF: Final[dict[type[Message], PeerChannel]] = {
    **dict.fromkeys(MESSAGE_TYPES.values(), "control"),
    **dict.fromkeys((Append, Parcel, Relay, RelayReply), "data"),
    SnapshotPart: "snapshot",
}
PEERS_MAX: Final = 64
"""Nodes that may send to us: 15 members, and those that replaced each other in one membership change."""


class PeerTransport:
    """The node's end of all peer channels. Main thread only."""

    def __init__(
        self, sockets: PeerSockets, me: Sender, *, now_ns: Callable[[], int] = time.monotonic_ns
    ) -> None:
        """`now_ns` measures for how long a peer has been silent."""
        self.sockets = sockets
        rules = FaultRules(me.node, time.monotonic_ns)
        self.nic = EmulatedNic(me.node, time.monotonic_ns)
        self.metered = MeteredLinks(self.nic, rules, sockets.send_counted)
        self.paced = PacedLinks(me, rules, self._send_piece, paces_all=sockets.uses_tcp)
        self.faulty = FaultyLinks(
            rules, self._send_after_faults, can_send=self._can_send, is_paced=self._is_paced
        )
        self.is_crossing: IsCrossing = self._is_crossing
        self.message_trace = self.faulty.message_trace
        self.tracer = WriteTracer()
        self.has_stages = self.paced.is_used
        """Whether a frame may wait in this process. Then the caller calls `release` after each turn."""
        self._send_messages: SendMessages = self._encode_and_send
        """Encodes and sends messages. While faults are on, `follow_emulation` wraps it to apply them first."""
        self._wire: PeerSockets | MeteredPeerSockets = sockets
        """The last stage: the sockets themselves, or their wrapper while the node has an emulated NIC."""
        self._now_ns = now_ns
        self._me = me
        self._incarnations = PeerIncarnations()
        self._frame_numbers = count(1)
        """Each frame gets the next number, by which its receiver recognizes a duplicate."""

    # ---- the stages --------------------------------------------------------------------------

    def follow_emulation(self) -> None:
        """Route messages through the faults and the emulated NIC while those are in use, and otherwise around them."""
        self._send_messages = self._encode_and_send
        if self.faulty.is_used:
            self._send_messages = through_faults(self._encode_and_send, self.faulty, self._me)
        self._wire = self.sockets
        if self.nic.is_used:
            self._wire = MeteredPeerSockets(self.sockets, self.nic, self.metered)
        # A stage that was just switched off may still hold frames. `release` clears the flag when no stage is in use.
        self.has_stages = True

    def release(self) -> int:
        """Let each stage send the delayed frames that are due. Return when to call `receive` and this method again.

        The result is LONG_AGO, which lies in the past, if received frames are ready for `receive`. `has_stages` stays
        True only while some stage is in use.
        """
        due_ns = FOREVER
        self.has_stages = False
        if self.faulty.is_used:
            self.faulty.release()
            due_ns = self.faulty.next_ns
            self.has_stages = True
        if self.paced.is_used:
            self.paced.release()
            due_ns = min(due_ns, self.paced.next_ns)
            self.has_stages = True
        if self.nic.is_used:
            due_ns = min(due_ns, self.metered.release())
            self.has_stages = True
        return LONG_AGO if self.metered.arrived else due_ns

    def crossing_appends(self, peer: int) -> tuple[int, ...]:
        """Return the groups whose Appends to a peer are slow but still moving, in the pacer or in the emulated NIC."""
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
        """Tell whether messages of one type and group, to or from a peer, are slow but still moving."""
        if self.nic.is_used and self.metered.is_crossing(peer, flow):
            return True
        return self.paced.is_crossing(peer, flow)

    # ---- the peers ---------------------------------------------------------------------------

    def set_peers(self, peers: Collection[NodeId]) -> None:
        """Connect to `peers`, and forget all other nodes."""
        for peer in self.sockets.connected:
            if peer not in peers:
                self._drop_frames_of(peer)
        for peer in list(self._incarnations.current):
            if peer not in peers:
                del self._incarnations.current[peer]
        self.sockets.set_peers(peers)

    def reaches(self, peer: NodeId) -> bool:
        """Tell whether the data channel to a peer is connected and has room. A fault does not show here."""
        return self.sockets.has_room("data", peer)

    def lost_peer(self, peer: NodeId, channel: PeerChannel) -> bool:
        """Read the events of one connection, and tell whether the peer is lost: its control connection has broken.

        In that case, also drop the frames that wait on their way to or from the peer.
        """
        has_ended = self.sockets.read_monitor(peer, channel)
        is_lost = has_ended and channel == "control"
        if is_lost:
            self._drop_frames_of(peer)
        return is_lost

    def _drop_frames_of(self, peer: NodeId) -> None:
        """Drop what waits in the pacer and in the NIC, on the way to or from a peer."""
        self.paced.forget(peer)
        self.metered.forget(peer)

    # ---- sending -----------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """Send each message to its peer. The module text explains the channels."""
        # `open` holds the sampled writes that are being timed. Tell the tracer that their messages have got this far.
        if self.tracer.open:
            self.tracer.handed(messages)
        self._send_messages(messages)

    def _encode_and_send(self, messages: Sequence[Message]) -> None:
        """Send each bulk message in a frame of its own, and then the control messages for each peer together.

        The message trace records the messages before they leave, and afterwards those that could not be sent.
        """
        trace = self.message_trace
        # Record the messages that the trace wants, and keep their numbers, to mark those that are lost below.
        note_numbers = {id(message): trace.sent(message) for message in trace.chosen(messages)}
        lost: list[Message] = []
        control: dict[NodeId, list[Message]] = {}
        for message in messages:
            if isinstance(message, Bulk):
                parts = encode_bulk(self._me, message, next(self._frame_numbers))
                # Only a link that may be narrow cuts a frame into pieces.
                is_paced = self.paced.is_used and self.paced.takes(message)
                if not self._send_frame(message, parts, is_paced=is_paced):
                    lost.append(message)
            else:
                control.setdefault(message.to, []).append(message)
        for peer, queued in control.items():
            for start in range(0, len(queued), MESSAGES_PER_FRAME_MAX):
                together = queued[start : start + MESSAGES_PER_FRAME_MAX]
                frame = encode_control(self._me, together, next(self._frame_numbers))
                if self.tracer.open:
                    self._trace_leaving(together, is_paced=False)
                if not self._wire.send("control", peer, [frame]):
                    lost += together
        for message in lost:
            trace.update(note_numbers.get(id(message), 0), "lost", NO_ROUTE)

    def _send_after_faults(self, message: Message, parts: Sequence[Buffer]) -> bool:
        """Send a frame that `faulty` has let go."""
        return self._send_frame(message, parts, is_paced=self._is_paced(message))

    def _send_frame(self, message: Message, parts: Sequence[Buffer], *, is_paced: bool) -> bool:
        """Send the frame of one message, whole or in pieces. Return False if it is dropped."""
        channel = _CHANNEL_OF[type(message)]
        if self.tracer.open:
            self._trace_leaving([message], is_paced=is_paced)
        if not is_paced:
            return self._wire.send(channel, message.to, parts, message)
        if self._can_send(message) and self.paced.send(channel, message, parts):
            return True
        self.sockets.dropped += 1
        return False

    def _send_piece(self, channel: PeerChannel, peer: NodeId, parts: Sequence[Buffer]) -> bool:
        """Send a piece or a receipt for `paced`."""
        return self._wire.send(channel, peer, parts)

    def _trace_leaving(self, messages: Sequence[Message], *, is_paced: bool) -> None:
        """Tell the write tracer that messages leave, and what kind of link they take."""
        # On such a link, the time that a message spends in the socket counts as network time.
        is_far = self.sockets.uses_tcp or is_paced or self.nic.is_used
        for message in messages:
            self.tracer.left(message, is_far=is_far, was_delayed=self.faulty.affects(message.to))

    def _is_paced(self, message: Message) -> bool:
        return isinstance(message, Bulk) and self.paced.takes(message)

    def _can_send(self, message: Message) -> bool:
        return self.sockets.can_send(_CHANNEL_OF[type(message)], message.to)

    # ---- receiving ---------------------------------------------------------------------------

    def receive(self, ready: Collection[str]) -> list[Message]:
        """Return the messages that have passed the NIC, and those on the channels that `ready` names."""
        frames = self._wire.receive(ready)
        messages: list[Message] = []
        arrived = self.metered.arrived
        while arrived:
            messages += self._decode(*arrived.popleft())
        for parts, channel in frames:
            messages += self._decode(parts, channel)
            # A stamped frame may have passed the NIC at once. The next frame must not overtake it.
            while arrived:
                messages += self._decode(*arrived.popleft())
        if messages:
            self.message_trace.received(messages)
            # A stride other than 0 means that a sample of the writes is being timed.
            if self.tracer.stride:
                self.tracer.received(messages)
        return messages

    def _decode(self, parts: Sequence[Buffer], channel: PeerChannel) -> list[Message]:
        """Return the messages of a received frame.

        A frame that is malformed, from another cluster, from an old process or a duplicate is counted, and yields
        nothing. A piece yields messages only when it completes its frame. A stamped frame comes back later, from the
        NIC.
        """
        counters = self.sockets.counters[channel]
        is_wrapped = bool(parts) and not parts[0]  # a piece, a receipt or a stamped frame
        try:
            if is_wrapped:
                parts = self._unwrap(parts, channel)
                if not parts:
                    return []
            sender, messages = decode_peer_frame(self._me.node, parts)
        except WireError:
            counters.malformed += 1
            return []
        is_peer = sender.node in self._incarnations.current or self._may_send_to_us(sender.node)
        if sender.cluster_id != self._me.cluster_id or not is_peer:
            counters.foreign += 1
            return []
        # The channels on which these types of message belong. A frame without messages belongs on "control".
        proper_channels = {*map(_CHANNEL_OF.get, map(type, messages))} or {"control"}
        if is_wrapped:
            # Paced flows take turns, so their frames overtake each other. Number 0 is never taken for a replay.
            sender.number = 0
        elif proper_channels != {channel}:
            # Replays are recognized per channel, so a frame on the wrong channel could count twice.
            counters.malformed += 1
            return []
        freshness = self._incarnations.admit(sender, channel, self._now_ns())
        if freshness is Freshness.FRESH:
            return messages
        if freshness is Freshness.STALE:
            counters.stale += 1
        else:
            counters.replayed += 1
        return []

    def _may_send_to_us(self, node: NodeId) -> bool:
        """Tell whether to accept frames from `node`: another node that is known, or for which there is still room.

        The limit `PEERS_MAX` bounds the memory for the state of senders.
        """
        if node in (NO_NODE, self._me.node):
            return False
        known = self._incarnations.current
        return node in known or len(known) < PEERS_MAX

    def _unwrap(self, parts: Sequence[Buffer], channel: PeerChannel) -> Sequence[Buffer]:
        """Give a stamped frame to the emulated NIC, and a piece or a receipt to the pacer. Raises `WireError`.

        Return the parts of the original frame if a piece completes it, and otherwise nothing.
        """
        # All three kinds have a header as their second part. A stamp differs from the others in its size.
        is_stamped = len(parts) > 2 and len(parts[1]) == STAMP.size
        if is_stamped:
            self.metered.receive(channel, parts)
            return ()
        header = self.paced.header_of(parts)
        connected = self.sockets.connected
        # The receipt for a piece opens a connection to its sender, and their number must stay bounded.
        may_connect = len(connected) < PEERS_MAX and self._may_send_to_us(header.sender)
        if header.sender not in connected and not may_connect:
            raise WireError(f"piece: node {header.sender} is not a peer")
        return self.paced.receive(header, parts)
