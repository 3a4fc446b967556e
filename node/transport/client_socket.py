"""Carries messages between the client channel and its ROUTER: directly, or through the emulated NIC. Main thread only."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from node.limits import REQUESTS_BYTES_PER_TURN_MAX
from node.ports import AddressedReply
from node.raft.types import FOREVER, LONG_AGO, Buffer
from node.transport.nic import EmulatedNic
from node.transport.replies import ReplyQueues
from node.transport.sockets import Socket, drain
from node.wire.client import ON_NODE, REGION_MARK, UNMETERED, ReadReply, WireError, decode_reply
from wal.common.devices import transfer_ns
from wal.common.quantities import MS

_UNMETERED: Final = REGION_MARK + UNMETERED.encode()
_SLOW_REPLY_NS: Final = 50 * MS
"""With a fifth of the NIC, such a reply takes as long as a client waits."""

type ClientMessage = tuple[bytes, Sequence[Buffer]]
"""The identity of a client, and the parts of a message from it."""


class ClientSocket:
    """The ROUTER to which clients connect."""

    def __init__(self, router: Socket, mark_used: Callable[[], object]) -> None:
        """`mark_used` makes the main loop check the ROUTER for messages before it sleeps.

        That is needed after a call on a ZeroMQ socket, because any call can clear the signal of a waiting message.
        """
        self.unsent = ReplyQueues(router)
        self.due_ns = FOREVER
        """When `receive` has work even if the ROUTER is not readable, on the machine's clock."""
        self.frames_in = 0
        self.bytes_in = 0
        self._router = router
        self._mark_used = mark_used
        self._put_back: list[ClientMessage] = []
        """Requests that were still in the emulated NIC's wrapper when the NIC was switched off."""

    def receive(self) -> Sequence[ClientMessage]:
        """Return the messages that `put_back` has kept, and then the new ones, up to the limits of one turn.

        The ROUTER also signals when a client's full queue has room again, so this also retries the unsent replies.
        """
        inbox = drain(self._router, REQUESTS_BYTES_PER_TURN_MAX)
        self.frames_in += inbox.frames
        self.bytes_in += inbox.size
        if inbox.has_more:
            self._mark_used()
        self.due_ns = FOREVER
        # `clients` holds only the clients with queued replies.
        if self.unsent.clients:
            self.send_unsent()
        if not self._put_back:
            return inbox.messages
        messages = [*self._put_back, *inbox.messages]
        self._put_back = []
        return messages

    def put_back(self, messages: Sequence[ClientMessage]) -> None:
        """Make the next `receive` return these messages before any newer ones."""
        self._put_back += messages
        # LONG_AGO lies in the past, so the main loop calls `receive` without waiting.
        self.due_ns = LONG_AGO

    def send(self, replies: Sequence[AddressedReply]) -> list[bytes]:
        """Send or queue each reply. Return the clients that have disconnected."""
        gone = self.unsent.send(replies)
        self._mark_used()
        if self.unsent.clients:
            self.due_ns = min(self.due_ns, self.unsent.retry_at)
        return gone

    def send_unsent(self) -> None:
        """Send the queued replies whose clients have room again, and schedule another attempt if some remain."""
        self.unsent.flush()
        self._mark_used()
        if self.unsent.clients:
            self.due_ns = min(self.due_ns, self.unsent.retry_at)


@dataclass(frozen=True, slots=True)
class _ReplyInNic:
    """A reply that waits in the NIC, which calls it when its last byte has passed."""

    client: bytes
    parts: list[bytes]
    deliver: Callable[[bytes, list[bytes]], None]

    def __call__(self, _took_ns: int) -> None:
        self.deliver(self.client, self.parts)


class MeteredClientSocket:
    """Wraps a `ClientSocket` while the node has an emulated NIC, and delays each message by that NIC."""

    def __init__(self, socket: ClientSocket, nic: EmulatedNic) -> None:
        self._socket = socket
        self._nic = nic
        self._arrived: list[ClientMessage] = []
        """The requests that have passed the NIC, and wait for `receive`."""

    @property
    def due_ns(self) -> int:
        """See `ClientSocket`. The peers share the NIC, and their port reports its deadline."""
        return LONG_AGO if self._arrived else self._socket.due_ns

    def receive(self) -> Sequence[ClientMessage]:
        """Put the new requests into the emulated NIC, and return those that have passed it.

        A client whose identity marks it as unmetered bypasses the NIC. A request is dropped if the NIC's queue is
        full.
        """
        for client, parts in self._socket.receive():
            if client.startswith(_UNMETERED):
                self._arrived.append((client, parts))
                continue
            arrive = partial(self._arrive, client, parts)
            size = sum(map(len, parts))
            if not self._nic.receive(client, size, arrive, distance_ns=self._distance_ns(client)):
                self._socket.unsent.dropped += 1
        arrived = self._arrived
        self._arrived = []
        return arrived

    def send(self, replies: Sequence[AddressedReply]) -> None:
        """Put each reply into the emulated NIC, which passes it to the socket later.

        Replies to unmetered clients bypass the NIC. A reply is dropped if the NIC's queue is full, or if it
        duplicates a large reply that is still in the NIC.
        """
        for client, parts in replies:
            if not self._nic.is_used or client.startswith(_UNMETERED):
                self._leave(client, parts)
                continue
            size = sum(map(len, parts))
            if self._repeats_slow_read(client, parts, size):
                continue
            reply = _ReplyInNic(client, [*map(bytes, parts)], self._leave)
            if not self._nic.send(client, size, reply, self._distance_ns(client)):
                self._socket.unsent.dropped += 1

    def unwrap(self) -> ClientSocket:
        """Return the plain socket after the NIC was switched off, and hand it the requests that still wait here."""
        assert not self._nic.is_used, "a NIC in use may still hold messages"
        self._socket.put_back(self._arrived)
        return self._socket

    def _repeats_slow_read(self, client: bytes, parts: Sequence[Buffer], size: int) -> bool:
        """Tell whether the same large answer to a read is still in the NIC, so that this copy can be dropped.

        A client repeats a read whose answer takes longer than its timeout. Each copy of the answer would then
        delay the next one further. The client accepts the first answer. If this copy belongs to another read
        with the same result, the client asks again.
        """
        rate = self._nic.hardware.card(self._nic.node).out_bytes_per_s
        if transfer_ns(size, rate) < _SLOW_REPLY_NS:
            return False
        waiting = self._nic.sent.waiting(client)
        # The last part of a reply is its result. Equal results count as copies, whatever their headers say.
        results = (reply.parts[-1] for reply in waiting if isinstance(reply, _ReplyInNic))
        try:
            return bytes(parts[-1]) in results and isinstance(decode_reply(parts), ReadReply)
        except WireError:  # a reply of the distributed log, whose clients take no late answer
            return False

    def _distance_ns(self, client: bytes) -> int:
        """Return the one-way delay to a client, whose identity may begin with `@region/`."""
        hardware = self._nic.hardware
        region = ""
        if client.startswith(REGION_MARK):
            # The region stands between the mark and the first slash.
            region = client[1:].partition(b"/")[0].decode(errors="replace")
        # This special region means that the client runs on the node's own machine.
        if region == ON_NODE:
            return 0
        if region not in hardware.regions:
            region = ""  # a client whose region was removed is where the other clients are
        return hardware.client_one_way_ns(self._nic.node, region)

    def _arrive(self, client: bytes, parts: Sequence[Buffer], _took_ns: int) -> None:
        self._arrived.append((client, parts))

    def _leave(self, client: bytes, parts: Sequence[Buffer]) -> None:
        """Pass a reply to the socket. If the client has disconnected, free the NIC of its other messages."""
        is_gone = bool(self._socket.send([(client, parts)]))
        if is_gone and self._nic.is_used:
            self._nic.sent.close(client, self._nic.clock())
            self._nic.received.close(client, self._nic.clock())
