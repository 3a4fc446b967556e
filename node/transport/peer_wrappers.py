"""The wrappers that `node.transport.peers` puts in the way of messages while faults or an emulated NIC are on.

A wrapper holds no message itself. Messages wait in `FaultyLinks` and in the NIC, which outlive it.
"""

from collections.abc import Callable, Collection, Sequence

from node.raft.messages import Message
from node.raft.types import Buffer, NodeId
from node.system.channels import PeerChannel
from node.transport.faulty import FaultyLinks
from node.transport.metered import MeteredLinks
from node.transport.nic import EmulatedNic
from node.transport.peer_sockets import PeerSockets, ReceivedFrame
from node.wire.codec import Sender, encode_alone

type SendMessages = Callable[[Sequence[Message]], None]


def through_faults(send: SendMessages, faulty: FaultyLinks, me: Sender) -> SendMessages:
    """Wrap `send`, so that the messages on slow, held or faulty links go to `faulty` instead."""

    def send_or_divert(messages: Sequence[Message]) -> None:
        """Send the messages on healthy links directly, and give each of the others to `faulty` as one frame."""
        unaffected: list[Message] = []
        affected: list[Message] = []
        for message in messages:
            (affected if faulty.affects(message.to) else unaffected).append(message)
        send(unaffected)
        for message in affected:
            # The frame has no number, so that duplicates and late frames reach Raft itself.
            faulty.take(message, encode_alone(me, message))

    return send_or_divert


class MeteredPeerSockets:
    """Wraps `PeerSockets` while the node has an emulated NIC, and sends each frame through that NIC."""

    def __init__(self, sockets: PeerSockets, nic: EmulatedNic, metered: MeteredLinks) -> None:
        self._sockets = sockets
        self._nic = nic
        self._metered = metered

    def receive(self, ready: Collection[str]) -> list[ReceivedFrame]:
        """Let the NIC pass on what is due, to `MeteredLinks.arrived` and to clients. Then read the sockets."""
        self._nic.release()
        return self._sockets.receive(ready)

    def send(
        self,
        name: PeerChannel,
        peer: NodeId,
        parts: Sequence[Buffer],
        message: Message | None = None,
    ) -> bool:
        """Put a frame into the NIC, or count it as dropped and return False."""
        sockets = self._sockets
        if not (sockets.can_send(name, peer) and self._metered.send(name, peer, parts, message)):
            sockets.dropped += 1
            return False
        sockets.counters[name].frames_out += 1
        sockets.counters[name].bytes_out += sum(map(len, parts))
        return True
