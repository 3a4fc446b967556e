"""Packs the messages of one turn into one parcel for each peer."""

from typing import Final

from node.dlog.messages import Reply, Request, encode
from node.limits import MIB
from node.ports import Transport
from node.raft.types import Buffer, GroupId, NodeId, Term
from node.wire.messages import Parcel

_PARCEL_PARTS_MAX: Final = 2_048
_PARCEL_BYTES: Final = MIB


class Outbox:
    """The messages that one node has not sent yet."""

    def __init__(self, node: int, transport: Transport) -> None:
        self._node = NodeId(node)
        self._transport = transport
        self._parts: dict[int, list[Buffer]] = {}
        """By receiver. Each message has two parts."""
        self._bytes = 0

    def add(self, receiver: int, number: int, message: Request | Reply) -> None:
        """Queue a message. Send all queued messages if they fill a parcel."""
        header, payload = encode(number, message)
        parts = self._parts.setdefault(receiver, [])
        parts += (header, payload)
        self._bytes += len(header) + len(payload)
        if self._bytes >= _PARCEL_BYTES or len(parts) >= _PARCEL_PARTS_MAX:
            self.flush()

    def flush(self) -> None:
        """Send all queued messages."""
        for receiver, parts in self._parts.items():
            # A parcel belongs to no Raft group or term, so both fields are 0.
            parcel = Parcel(GroupId(0), self._node, NodeId(receiver), Term(0), tuple(parts))
            self._transport.send([parcel])
        self._parts = {}
        self._bytes = 0
