"""Carries the messages of a user's nodes over the simulated network, and to clients and services.

As on real time, a message uses the link of the node that really sends it, and no fault strikes the way to a
client or a service. The draws of a link depend on the time, and not on the number of earlier messages. So a
plan with one request less still loses and delays mostly the same messages, and can shrink.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from cluster.sim.guests.outcome import Sent, Step
from cluster.sim.world.network import Network
from node.guest.services import ErrorCode, Services, error_body
from node.guest.wire import Envelope, Head, envelope_of, is_client
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream, draw

if TYPE_CHECKING:
    from cluster.sim.guests.node import GuestNode
    from cluster.sim.guests.world import GuestWorld

_SLOT_NS: Final = 10 * MS
_CLIENT_NS: Final = MS // 10
_HEADS: Final = msgspec.json.Decoder(Head)


class Post:
    """All messages of one run."""

    def __init__(self, world: GuestWorld) -> None:
        self.network = Network(world.heap, world.plan.seed, world.plan.links, self._arrive)
        self.network.on_fault = _note_fault
        self._world, self._heap, self._seed = world, world.heap, world.plan.seed
        self._services = Services(self._seed)
        self._slots: dict[object, int] = {}
        self._count = 0

    def enter(
        self, message: Envelope, kind: str, sender: int = 0, step: Step | None = None
    ) -> Sent:
        """Give a new message its number."""
        self._count += 1
        body = bytes(message.body)
        sent = Sent(
            self._count, self._heap.now, sender, message.src, message.dest, kind, body, step
        )
        if step is not None:
            step.sent.append(sent)
        return sent

    def to_node(self, source: NodeId, sent: Sent) -> None:
        """Send a message from one node to another, or to itself."""
        target = self._world.numbers[sent.dest]
        if target == source:
            self._heap.after(self._latency(source), self._arrive, source, target, sent)
            return
        link, slot = self.network.link(source, target), self._heap.now // _SLOT_NS
        duplicates = link.duplicates
        # Copies of copies would multiply in any exchange of requests and replies, so a slot has one at most.
        # A forwarded request has none: the protocol promises that a client's request arrives at most once.
        if self._slots.get(link) == slot or sent.kind in self._world.clients.kinds:
            link.duplicates = 0
        if self._slots.get(link) != slot:
            self._slots[link], link.stream = slot, Stream(self._seed, f"{source}>{target}@{slot}")
        self.network.send(source, target, sent)
        link.duplicates = duplicates

    def to_outside(self, node: GuestNode, sent: Sent) -> None:
        """Send a message to a client or a service."""
        if is_client(sent.dest):
            self._heap.after(_CLIENT_NS, self._world.clients.receive, sent)
        else:
            self._heap.after(self._latency(node.node), self._serve, node, node.life, sent)

    def reply(self, node: GuestNode, life: int, message: Envelope, delay_ns: int) -> None:
        """Send the reply of a service through the node that asked. A later life does not get it."""
        sent = self.enter(message, _HEADS.decode(message.body).kind)
        self._heap.after(delay_ns, self._pass_reply, node, life, sent)

    def _pass_reply(self, node: GuestNode, life: int, sent: Sent) -> None:
        if node.life != life or not node.up:
            sent.dropped = f"{node.name} has ended since it asked"
        elif sent.dest == node.name:
            node.receive(sent, "service")
        elif sent.dest in self._world.numbers:
            self.to_node(node.node, sent)
        elif is_client(sent.dest):
            self.to_outside(node, sent)

    def _serve(self, node: GuestNode, life: int, sent: Sent) -> None:
        sent.arrivals.append(self._heap.now)
        try:
            body = self._services.answer(sent.dest, sent.src, msgspec.json.decode(sent.body))
        except msgspec.DecodeError as error:  # 1e999, for example
            body = error_body(ErrorCode.MALFORMED_REQUEST, str(error))
            body["in_reply_to"] = _HEADS.decode(sent.body).msg_id
        self.reply(node, life, envelope_of(sent.dest, sent.src, body), self._latency(node.node))

    def _latency(self, node: int) -> int:
        """The messages of one step get the same latency, and so keep their order."""
        links = self._world.plan.links
        return links.delay_min + draw(self._seed, node, self._heap.now) % (links.delay_spread + 1)

    def _arrive(self, _source: int, target: int, sent: object) -> None:
        assert isinstance(sent, Sent)
        self._world.nodes[NodeId(target)].receive(sent, "peer")


def _note_fault(sent: object, why: str) -> None:
    assert isinstance(sent, Sent)
    sent.dropped = why or sent.dropped
