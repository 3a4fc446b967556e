"""Carries the messages of a user's nodes over the simulated network, and to clients and services.

As on real time, a message uses the link of the node that really sends it, and no fault strikes the way to a
client or a service. The draws of a link depend on the time, and not on the number of earlier messages. So a
plan with one request less still loses and delays mostly the same messages, and can shrink.
"""

import zlib
from collections.abc import Callable, Mapping
from typing import Final, Protocol

import msgspec

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.services import ErrorCode, Services, error_body
from cluster.external.maelstrom.wire import Envelope, Head, envelope_of, is_client
from cluster.testing.sim.guests.context import Run
from cluster.testing.sim.guests.exercised import count
from cluster.testing.sim.guests.forwarding import Forwarding
from cluster.testing.sim.guests.schedule import ALL_TYPES, NEMESIS_OF, GuestFault
from cluster.testing.sim.world.network import LOST, Link, Network
from cluster.testing.sim.world.schedule import FaultKind
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream, draw

OPERATOR: Final = "c1000"
"""The client that changes the members. Its number is above those of any workload."""
_SLOT_NS: Final = 10 * MS
_CLIENT_NS: Final = MS // 10
_RETRY_NS: Final = 200 * MS
_COPY_MS_MAX: Final = (50, 1000, 3000, 8000, 8000)
"""The delays of a late copy: from one round trip to many terms."""
_ACKNOWLEDGEMENTS: Final = ("write_ok", "cas_ok", "read_ok", "txn_ok")
_HEADS: Final = msgspec.json.Decoder(Head)


class Receiver(Protocol):
    """A node."""

    node: NodeId
    name: str
    life: int
    up: bool
    paused: bool

    def receive(self, sent: Sent, origin: str) -> None:
        """Take a message of a "peer", a "client" or a "service"."""


class GuestNetwork:
    """All messages of one run."""

    def __init__(self, run: Run) -> None:
        self.network = Network(run.heap, run.plan.seed, run.plan.links, self._arrive)
        self.network.on_fault = self._note_fault
        self.nodes: Mapping[NodeId, Receiver] = {}
        self.to_client: Callable[[Sent], None] = lambda _: None
        self.to_operator: Callable[[Sent], None] = lambda _: None
        self.requests: set[str] = set()
        """The types of the clients' requests so far."""
        self.forwarding = Forwarding(run, self.requests)
        self.faults: list[GuestFault] = []
        """The faults that are in effect. This class performs those that hit only some types of messages."""
        self._copy_slots: dict[Link, int] = {}
        self._run, self._heap, self._seed = run, run.heap, run.plan.seed
        self._guesses = run.guesses
        self._services = Services(self._seed)
        self._slots: dict[object, int] = {}

    def to_node(self, source: NodeId, sent: Sent) -> None:
        """Send a message from one node to another, or to itself."""
        target = self._run.numbers[sent.dest]
        if target == source:
            self._heap.after(self._latency(source), self._arrive, source, target, sent)
            return
        link, slot = self.network.link(source, target), self._heap.now // _SLOT_NS
        self._run.outcome.exercised.sent += 1
        noise = link.duplicates, link.loss, link.late
        # Copies of copies would multiply in any exchange of requests and replies, so a slot has one at most.
        if link.duplicates and (
            self._slots.get(link) == slot or not self.forwarding.may_duplicate(source, sent)
        ):
            link.duplicates = 0
        if self._slots.get(link) != slot:
            self._slots[link], link.stream = slot, Stream(self._seed, f"{source}>{target}@{slot}")
        for fault in self.faults:
            if fault.types < ALL_TYPES and self._selects(fault, link, sent):
                self._disturb(fault, link, sent)
        self.network.send(source, target, sent)
        link.duplicates, link.loss, link.late = noise

    def _selects(self, fault: GuestFault, link: Link, sent: Sent) -> bool:
        if link.cuts or not (link.source in fault.nodes or link.target in fault.nodes):
            return False
        bits = draw(self._seed, fault.number, zlib.crc32(sent.kind.encode()))
        return bits % ALL_TYPES < fault.types

    def _disturb(self, fault: GuestFault, link: Link, sent: Sent) -> None:
        slot = self._slots[link]
        if fault.kind is FaultKind.LOSS:
            link.loss += fault.amount
        elif fault.kind is FaultKind.LATE:
            link.late += fault.amount
        elif self._copy_slots.get(link) != slot:
            self._copy_slots[link] = slot
            stream = Stream(self._seed, f"copy {link.source}>{link.target}@{slot}")
            if stream.chance(fault.amount) and self.forwarding.may_duplicate(link.source, sent):
                delay_ns = stream.between(MS, stream.pick(_COPY_MS_MAX) * MS)
                self._heap.after(delay_ns, self._deliver_copy, link, sent)

    def _deliver_copy(self, link: Link, sent: Sent) -> None:
        """A copy waits for the end of a cut, as a retransmission does."""
        if self._heap.now >= self._run.plan.safety_ns:
            return
        if link.cuts:
            self._heap.after(_RETRY_NS, self._deliver_copy, link, sent)
        else:
            self._note_fault(sent, "")
            self._arrive(link.source, link.target, sent)

    def to_outside(self, node: Receiver, sent: Sent) -> None:
        """Send a message to a client or a service."""
        if is_client(sent.dest):
            if self._guesses.aims and sent.sender and sent.kind in _ACKNOWLEDGEMENTS:
                self._guesses.acknowledged(sent.sender)
            receive = self.to_operator if sent.dest == OPERATOR else self.to_client
            self._heap.after(_CLIENT_NS, receive, sent)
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
        node = self.nodes[NodeId(target)]
        if sent.purpose and node.up and not node.paused:
            self._guesses.received(sent, target)
        node.receive(sent, "peer")

    def _note_fault(self, sent: object, why: str) -> None:
        """See `Network.on_fault`. If cuts overlap, a dropped message counts for each kind of them."""
        assert isinstance(sent, Sent)
        sent.dropped = why or sent.dropped
        if why in ("", LOST):
            names = ["loss" if why else "duplicate"]
        else:
            active = {NEMESIS_OF[fault.kind] for fault in self.faults}
            names = [name for name in ("partition", "one-way") if name in active]
        for name in names:
            count(self._run.outcome.exercised.effects, name)
