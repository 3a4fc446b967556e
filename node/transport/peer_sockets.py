"""The ZeroMQ sockets between nodes: one ROUTER per channel to receive, one DEALER per peer and channel to send.

Sends never block: a full queue drops the frame and counts it, and Raft sends again. IMMEDIATE keeps a DEALER from
queueing for a dead peer and delivering to its next incarnation. Each DEALER has a `Dialer`. The end of a control
connection means that the peer is lost: over ipc the kernel closes a dead process's sockets at once.

A frame is one ZeroMQ message. A connection's *monitor* is a socket on which ZeroMQ reports that it broke or was made.
"""

import contextlib
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, get_args

import zmq

from node.limits import DRAIN_BYTES_MAX, DRAIN_CONTROL_BYTES_MAX, PEER_HIGH_WATER_MARK
from node.raft.messages import Message
from node.raft.types import FOREVER, Buffer, NodeId
from node.system.channels import PeerChannel
from node.transport.sockets import Dialer, Socket, drain, has_room, send_parts
from node.transport.tcp import UnknownHostError

PEER_CHANNELS: Final[tuple[PeerChannel, ...]] = get_args(PeerChannel)
_RECONNECT_MS: Final = 10
_RECONNECT_MS_MAX: Final = 100
"""The pause doubles up to this. It is below the default election timeout, so a restarted node hears its leader in time."""

type ReceivedFrame = tuple[Sequence[Buffer], PeerChannel]
"""The parts of a frame, and the channel on which it arrived."""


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


@dataclass(slots=True)
class _Channel:
    """One channel: where it receives, and its connections to the peers."""

    router: Socket
    bytes_per_turn_max: int
    dealers: dict[NodeId, Socket] = field(default_factory=dict)


class PeerSockets:
    """Sends and receives frames, and keeps the connections to the peers. Main thread only."""

    def __init__(
        self,
        context: zmq.Context[Any],
        routers: Mapping[PeerChannel, Socket],
        endpoint_of: Callable[[PeerChannel, NodeId], str],
        credentials: Mapping[int, bytes | int] | None = None,
    ) -> None:
        """Take the bound ROUTER of each channel. `endpoint_of` says where a peer listens.

        `set_peers` opens the connections. `credentials` are options for sockets over TCP.
        """
        self.counters = {name: ChannelCounters() for name in PEER_CHANNELS}
        self.dropped = 0
        """Frames that found a full queue."""
        self.unread: list[str] = []
        """The channels on which the last `receive` reached a limit, and may have left frames."""
        self.peers: tuple[NodeId, ...] = ()
        """The argument of the last `set_peers`."""
        self.dialers: dict[tuple[NodeId, PeerChannel], Dialer] = {}
        """The caller waits for their monitors, and then calls `read_monitor`."""
        self.redial_at = FOREVER
        """When `redial` is due, on the machine's clock."""
        # Only connections over TCP are encrypted, so only they have credentials.
        self.uses_tcp = bool(credentials)
        self._credentials = credentials or {}
        self._context = context
        self._endpoint_of = endpoint_of
        self._channels: dict[PeerChannel, _Channel] = {
            "control": _Channel(routers["control"], DRAIN_CONTROL_BYTES_MAX),
            "data": _Channel(routers["data"], DRAIN_BYTES_MAX),
            "snapshot": _Channel(routers["snapshot"], DRAIN_BYTES_MAX),
        }

    @property
    def connected(self) -> Collection[NodeId]:
        """The nodes for which a connection was opened. They need not be up."""
        return self._channels["control"].dealers.keys()

    # ---- frames ------------------------------------------------------------------------------

    def receive(self, ready: Collection[str]) -> list[ReceivedFrame]:
        """Read the channels that `ready` names, control first, up to a limit of frames and bytes for each."""
        frames: list[ReceivedFrame] = []
        self.unread = []
        for name in PEER_CHANNELS:
            if name not in ready:
                continue
            channel = self._channels[name]
            inbox = drain(channel.router, channel.bytes_per_turn_max)
            self.counters[name].frames_in += inbox.frames
            self.counters[name].bytes_in += inbox.size
            frames += [(parts, name) for _, parts in inbox.messages]
            if inbox.has_more:
                self.unread.append(name)
        return frames

    def send(
        self,
        name: PeerChannel,
        peer: NodeId,
        parts: Sequence[Buffer],
        _message: Message | None = None,
    ) -> bool:
        """Send one frame to a peer, connecting first if necessary. On failure, count it as dropped and return False.

        `_message` is unused. It is there because `MeteredPeerSockets.send`, which can replace this method, needs it.
        """
        dealers = self._channels[name].dealers
        try:
            if peer not in dealers:
                self._connect(peer)
            send_parts(dealers[peer], parts)
        except zmq.ZMQError:  # the queue is full, or no connection could be opened
            self.dropped += 1
            return False
        counters = self.counters[name]
        counters.frames_out += 1
        counters.bytes_out += sum(map(len, parts))
        return True

    def send_counted(self, name: PeerChannel, peer: NodeId, parts: Sequence[Buffer]) -> None:
        """Send a frame that has passed the emulated NIC. It was counted on entering the NIC, so count only a drop."""
        try:
            send_parts(self._channels[name].dealers[peer], parts)
        except KeyError, zmq.ZMQError:  # the peer has left meanwhile, or its queue is full
            self.dropped += 1

    def has_room(self, name: PeerChannel, peer: NodeId) -> bool:
        """Tell whether a channel to a peer is connected and has room."""
        socket = self._channels[name].dealers.get(peer)
        return socket is not None and has_room(socket)

    def can_send(self, name: PeerChannel, peer: NodeId) -> bool:
        """Predict whether `send` would succeed. Like `send`, this opens a missing connection."""
        if peer not in self._channels[name].dealers:
            with contextlib.suppress(
                zmq.ZMQError
            ):  # the host is not known yet, or descriptors ran out
                self._connect(peer)
        return self.has_room(name, peer)

    # ---- connections -------------------------------------------------------------------------

    def set_peers(self, peers: Collection[NodeId]) -> None:
        """Open connections to `peers`, and close those to all other nodes.

        `send` opens one to another node if it has to: a new node must answer before it knows the members.
        """
        self.peers = tuple(peers)
        for peer, name in list(self.dialers):
            if peer not in peers:
                self.dialers.pop((peer, name)).close()
                del self._channels[name].dealers[peer]
        for peer in peers:
            if peer not in self.connected:
                with contextlib.suppress(UnknownHostError):  # `send` tries again
                    self._connect(peer)

    def read_monitor(self, peer: NodeId, name: PeerChannel) -> bool:
        """Read the events of one connection's monitor, and tell whether the connection broke. Update `redial_at`."""
        dialer = self.dialers[peer, name]
        has_ended = dialer.read_events()
        self.redial_at = min(self.redial_at, dialer.due_ns)
        return has_ended

    def redial(self) -> None:
        """Reopen the connections that have stayed broken for too long, and update `redial_at`.

        This touches the monitors, so the caller must report them to its waiter (`node.transport.waiter`).
        """
        for dialer in self.dialers.values():
            dialer.redial()
        self.redial_at = min((dialer.due_ns for dialer in self.dialers.values()), default=FOREVER)

    def close(self) -> None:
        """Close all sending sockets and monitors. Unsent messages are dropped."""
        for dialer in self.dialers.values():
            dialer.close()

    def _connect(self, peer: NodeId) -> None:
        """Open the connections to a peer, one per channel. The peer need not be up."""
        for name, channel in self._channels.items():
            if peer not in channel.dealers:  # an earlier call may have failed halfway
                dialer = self._dial(self._endpoint_of(name, peer))
                self.dialers[peer, name] = dialer
                channel.dealers[peer] = dialer.socket

    def _dial(self, endpoint: str) -> Dialer:
        """Open a DEALER to `endpoint` that queues messages only while it is connected, and reconnects quickly."""
        socket: Socket = self._context.socket(zmq.DEALER)
        socket.setsockopt(zmq.IMMEDIATE, 1)
        socket.setsockopt(zmq.LINGER, 0)
        socket.setsockopt(zmq.SNDHWM, PEER_HIGH_WATER_MARK)
        socket.setsockopt(zmq.RECONNECT_IVL, _RECONNECT_MS)
        socket.setsockopt(zmq.RECONNECT_IVL_MAX, _RECONNECT_MS_MAX)
        for option, value in self._credentials.items():
            socket.setsockopt(option, value)
        return Dialer(socket, endpoint)
