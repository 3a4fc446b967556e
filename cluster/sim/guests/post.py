"""Carries the messages of a user's nodes over the simulated network, and to clients and services.

As on real time, a message uses the link of the node that really sends it, and no fault strikes the way to a
client or a service. The draws of a link depend on the time, and not on the number of earlier messages. So a
plan with one request less still loses and delays mostly the same messages, and can shrink.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

import msgspec

from cluster.sim.guests.context import Run
from cluster.sim.guests.outcome import Sent
from cluster.sim.world.network import Network
from node.guest.services import ErrorCode, Services, error_body
from node.guest.wire import Envelope, Head, envelope_of, is_client
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream, draw

_SLOT_NS: Final = 10 * MS
_CLIENT_NS: Final = MS // 10
_HEADS: Final = msgspec.json.Decoder(Head)


class Receiver(Protocol):
    """A node."""

    node: NodeId
    name: str
    life: int
    up: bool

    def receive(self, sent: Sent, origin: str) -> None:
        """Take a message of a "peer", a "client" or a "service"."""


class Post:
    """All messages of one run."""

    def __init__(self, run: Run) -> None:
        self.network = Network(run.heap, run.plan.seed, run.plan.links, self._arrive)
        self.network.on_fault = _note_fault
        self.nodes: Mapping[NodeId, Receiver] = {}
        self.to_client: Callable[[Sent], None] = lambda _: None
        self.requests: set[str] = set()
        """The types of the clients' requests so far."""
        self._run, self._heap, self._seed = run, run.heap, run.plan.seed
        self._services = Services(self._seed)
        self._slots: dict[object, int] = {}

    def to_node(self, source: NodeId, sent: Sent) -> None:
        """Send a message from one node to another, or to itself."""
        target = self._run.numbers[sent.dest]
        if target == source:
            self._heap.after(self._latency(source), self._arrive, source, target, sent)
            return
        link, slot = self.network.link(source, target), self._heap.now // _SLOT_NS
        duplicates = link.duplicates
        # Copies of copies would multiply in any exchange of requests and replies, so a slot has one at most.
        # A forwarded request has none: the protocol promises that a client's request arrives at most once.
        if self._slots.get(link) == slot or (duplicates and self._is_forwarded(source, sent)):
            link.duplicates = 0
        if self._slots.get(link) != slot:
            self._slots[link], link.stream = slot, Stream(self._seed, f"{source}>{target}@{slot}")
        self.network.send(source, target, sent)
        link.duplicates = duplicates

    def _is_forwarded(self, source: NodeId, sent: Sent) -> bool:
        """A request may be wrapped in another message. In lin-kv, only a leader has other reasons to send a key."""
        claim = self._run.rules.latest.get(source)
        may_wrap = self._run.plan.traffic.kind == "lin-kv" and not (
            claim and claim.role == "leader"
        )
        return sent.kind in self.requests or (may_wrap and b'"key"' in sent.body.lower())

    def to_outside(self, node: Receiver, sent: Sent) -> None:
        """Send a message to a client or a service."""
        if is_client(sent.dest):
            self._heap.after(_CLIENT_NS, self.to_client, sent)
        else:
            self._heap.after(self._latency(node.node), self._serve, node, node.life, sent)

    def reply(self, node: Receiver, life: int, message: Envelope, delay_ns: int) -> None:
        """Send the reply of a service through the node that asked. A later life does not get it."""
        sent = self._run.enter(message, _HEADS.decode(message.body).kind)
        self._heap.after(delay_ns, self._pass_reply, node, life, sent)

    def _pass_reply(self, node: Receiver, life: int, sent: Sent) -> None:
        if node.life != life or not node.up:
            sent.dropped = f"{node.name} has ended since it asked"
        elif sent.dest == node.name:
            node.receive(sent, "service")
        elif sent.dest in self._run.numbers:
            self.to_node(node.node, sent)
        elif is_client(sent.dest):
            self.to_outside(node, sent)

    def _serve(self, node: Receiver, life: int, sent: Sent) -> None:
        sent.arrivals.append(self._heap.now)
        try:
            body = self._services.answer(sent.dest, sent.src, msgspec.json.decode(sent.body))
        except msgspec.DecodeError as error:  # 1e999, for example
            body = error_body(ErrorCode.MALFORMED_REQUEST, str(error))
            body["in_reply_to"] = _HEADS.decode(sent.body).msg_id
        self.reply(node, life, envelope_of(sent.dest, sent.src, body), self._latency(node.node))

    def _latency(self, node: int) -> int:
        """The messages of one step get the same latency, and so keep their order."""
        links = self._run.plan.links
        return links.delay_min + draw(self._seed, node, self._heap.now) % (links.delay_spread + 1)

    def _arrive(self, _source: int, target: int, sent: object) -> None:
        assert isinstance(sent, Sent)
        self.nodes[NodeId(target)].receive(sent, "peer")


def _note_fault(sent: object, why: str) -> None:
    assert isinstance(sent, Sent)
    sent.dropped = why or sent.dropped
