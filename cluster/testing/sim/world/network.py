"""Simulated links, one per direction, that lose, delay, duplicate and reorder frames, or are cut.

A link that is cut drops every frame that is sent or would arrive meanwhile. Some profiles keep the order of
frames on a lane, as ZeroMQ does. In the others every frame has its own delay, which is worse than any real
transport.

Clients have negative addresses. Their links lose and delay, but never reorder or duplicate: a refusal can be
definite only because a request arrives at most once, and ZeroMQ guarantees that.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from cluster.testing.sim.world.devices import HeapCards
from cluster.testing.sim.world.heap import EventHeap
from node.ports import Flow, Unsent
from node.raft.messages import Message
from node.transport.faulty import with_flipped_bit
from node.transport.paced import HEADER_BYTES
from node.transport.pacer import Pacer, Piece
from node.wire.messages import Bulk, SnapshotPart
from wal.common.devices import Device
from wal.common.quantities import SECOND
from wal.faults.draws import Stream

Deliver = Callable[[int, int, object], None]
"""Called with (source, target, frame)."""

LOST = "the link loses messages"
LATE_NS_MAX = 4 * SECOND
"""Several terms of a usual Raft. Most late frames take one or two election timeouts, and none is only a little
late: then the news of a later term would always overtake a stale reply."""
_SLOW_ONE_IN = 64
"""One frame in so many waits in a queue and takes `delay_tail` longer."""
_QUEUE_NS = SECOND
"""A narrow link drops a frame that would wait longer, as `net bandwidth` does."""
_Wire = tuple[int, int, bool]
"""A narrow link: source, target, and whether it is for snapshots."""


@dataclass(frozen=True, slots=True)
class LinkProfile:
    """How all links of a world behave without faults. Delays in ns, loss in permille."""

    delay_min: int = 50_000
    delay_spread: int = 200_000
    delay_tail: int = 5_000_000
    loss: int = 0
    duplication: int = 0
    in_order: bool = False
    rate: int = field(default=0, kw_only=True)
    """Bytes per second from one node to another, until the faults heal; 0: unlimited."""
    snapshot_rate: int = field(default=0, kw_only=True)
    """If not 0, snapshots have a link of their own with this rate. It stays narrow after healing."""


class Link:
    """One direction between two endpoints. Faults change `cuts`, `loss` and `extra_delay`."""

    __slots__ = (
        "corruption",
        "cuts",
        "duplicates",
        "extra_delay",
        "in_order",
        "last_arrival",
        "late",
        "loss",
        "source",
        "stream",
        "target",
    )

    def __init__(
        self, source: int, target: int, stream: Stream, duplicates: int, in_order: bool
    ) -> None:
        self.source = source
        self.target = target
        self.stream = stream
        self.duplicates = duplicates
        self.in_order = in_order
        self.cuts = 0
        """How many faults cut this link now."""
        self.loss = 0
        self.corruption = 0
        """Permille of the frames that arrive with one bit flipped."""
        self.extra_delay = 0
        self.late = 0
        """Permille of the frames that are late."""
        self.last_arrival = {False: 0, True: 0}
        """By lane: whether it is that of bulk frames."""


class Network:
    """All links of a world."""

    def __init__(self, heap: EventHeap, seed: int, profile: LinkProfile, deliver: Deliver) -> None:
        """Deliver frames through `deliver`, at their time."""
        self.sent = 0
        self.dropped = 0
        self.late = 0
        self.on_fault: Callable[[object, str], None] = lambda _frame, _why: None
        """Gets each frame that is dropped, with the reason, and each that is duplicated, with none."""
        self._heap = heap
        self._seed = seed
        self._profile = profile
        self._deliver = deliver
        self._links: dict[tuple[int, int], Link] = {}
        self._generation = 0
        self.cards: HeapCards | None = None
        """From the first emulated network on. The faults of links come on top."""
        self._narrow = defaultdict[_Wire, Device](Device)
        self._pacers: dict[_Wire, Pacer[Callable[[], None]]] = {}

    def link(self, source: int, target: int) -> Link:
        """Return the link from `source` to `target`."""
        link = self._links.get((source, target))
        if link is None:
            client = source < 0 or target < 0
            profile = self._profile
            link = Link(
                source,
                target,
                Stream(self._seed, "link", source, target),
                0 if client else profile.duplication,
                client or profile.in_order,
            )
            self._links[source, target] = link
        return link

    def is_slow(self, source: int, target: int) -> bool:
        """Tell whether a fault delays a link."""
        link = self._links.get((source, target))
        return link is not None and link.extra_delay > 0

    def heal(self) -> None:
        """End every fault of every link, and the normal loss too, so that all frames arrive."""
        for link in self._links.values():
            link.cuts = link.loss = link.extra_delay = link.duplicates = link.corruption = 0
            link.late = 0
        self._profile = replace(self._profile, loss=0, duplication=0, rate=0)

    def drop_all(self) -> None:
        """Lose all frames that are under way."""
        self._generation += 1
        self._pacers.clear()

    def send(self, source: int, target: int, frame: object, bulk: bool = False) -> None:
        """Send a frame. `bulk` frames have their own lane."""
        self.sent += 1
        link = self._links.get((source, target)) or self.link(source, target)
        if link.cuts:
            self._drop(frame, "the link is cut")
            return
        bits = link.stream.bits()
        loss = self._profile.loss + link.loss
        if loss and (bits & 0x3FF) < loss * 1024 // 1000:
            self._drop(frame, LOST)
            return
        if link.corruption and link.stream.chance(link.corruption):
            self.on_fault(frame, "a bit was flipped")
            frame = flipped(frame, link.stream)
            if frame is None:
                self.dropped += 1
                return
        self._schedule(link, frame, bits >> 10, bulk)
        if link.duplicates and (bits >> 54) < link.duplicates * 1024 // 1000:
            self.on_fault(frame, "")
            self._schedule(link, frame, link.stream.bits() >> 10, bulk)

    def send_at(self, at_ns: int, source: int, target: int, frame: object, bulk: bool) -> None:
        """Send a frame later, unless `drop_all` comes first."""
        generation = self._generation

        def leave() -> None:
            if generation == self._generation:
                self.send(source, target, frame, bulk)

        self._heap.at(at_ns, leave)

    def send_narrow(self, message: Message, frame: object, size: int) -> None:
        """Send a message's frame when its `size` bytes have passed the link and the NICs. A narrow link paces bulk frames."""
        now, generation, is_bulk = self._heap.now, self._generation, isinstance(message, Bulk)
        wire = self._wire(message.sender, message.to, type(message))

        def leave() -> None:
            if generation == self._generation:
                self.send(message.sender, message.to, frame, is_bulk)

        if not self._rate(wire):
            if self.cards is None:
                leave()
            else:
                self.cards.carry_message(message, size, leave)
            return
        if is_bulk and not (pacer := self._pacer(wire)).lets_pass(size, now):
            has_room = pacer.add(message, leave, size, now)
        elif has_room := self._narrow[wire].free_ns < now + _QUEUE_NS:
            self._pass(wire, "bulk" if is_bulk else "control", size, leave)
        if not has_room:
            self.sent += 1
            self._drop(frame, "the queue of the narrow link is full")

    def is_crossing(self, node: int, peer: int, flow: Flow) -> bool:
        """See `node.ports.IsCrossing`."""
        if self.cards is not None and self.cards.is_crossing(node, peer, flow):
            return True
        if not self._pacers:
            return False
        wires = self._wire(node, peer, flow[0]), self._wire(peer, node, flow[0])
        pacers = filter(None, map(self._pacers.get, wires))
        return any(pacer.is_crossing(flow, self._heap.now) for pacer in pacers)

    def unsent(self, node: int) -> Unsent:
        """Return what waits in a node's NIC. Narrow links do not count here."""
        return self.cards.unsent(node) if self.cards else Unsent()

    def disconnect(self, node: int) -> None:
        """Lose the frames that wait for a narrow link to or from a process that has ended."""
        self._pacers = {wire: x for wire, x in self._pacers.items() if node not in wire[:2]}
        if self.cards is not None:
            self.cards.clear(node)

    def _wire(self, source: int, target: int, kind: type[Message]) -> _Wire:
        return source, target, kind is SnapshotPart and self._profile.snapshot_rate > 0

    def _rate(self, wire: _Wire) -> int:
        return self._profile.snapshot_rate if wire[2] else self._profile.rate

    def _occupy(self, wire: _Wire, size: int) -> int:
        """Return when `size` further bytes have passed."""
        return self._narrow[wire].carry(self._heap.now, size, self._rate(wire))

    def _pass(self, wire: _Wire, lane: str, size: int, then: Callable[[], None]) -> None:
        if self.cards is None:
            self._heap.at(self._occupy(wire, size), then)
        else:
            self._heap.at(self._occupy(wire, size), self.cards.carry, *wire[:2], lane, size, then)

    def _pacer(self, wire: _Wire) -> Pacer[Callable[[], None]]:
        """Pieces and receipts are never lost, as in a connection. Faults strike the joined frame."""
        if wire in self._pacers:
            return self._pacers[wire]

        def answer(cards: HeapCards, piece: Piece[Callable[[], None]]) -> None:
            if piece.content is not None and piece.end == piece.size:
                piece.content()
            cards.carry(
                wire[1],
                wire[0],
                "control",
                HEADER_BYTES,
                lambda: pacer.confirm(piece.number, self._heap.now),
            )

        def send(piece: Piece[Callable[[], None]]) -> bool:
            if self._pacers.get(wire) is not pacer or self.link(*wire[:2]).cuts:
                return False
            size = HEADER_BYTES + piece.end - piece.start
            if self.cards is not None:
                self._pass(wire, "bulk", size, partial(answer, self.cards, piece))
                return True
            at = self._occupy(wire, size)
            if piece.content is not None and piece.end == piece.size:
                self._heap.at(at, piece.content)
            at += 2 * self._profile.delay_min
            self._heap.at(at, pacer.confirm, piece.number, at)
            return True

        pacer = self._pacers[wire] = Pacer(send)
        return pacer

    def _drop(self, frame: object, why: str) -> None:
        self.dropped += 1
        self.on_fault(frame, why)

    def _schedule(self, link: Link, frame: object, bits: int, bulk: bool) -> None:
        profile = self._profile
        delay = profile.delay_min + (bits & 0xFFFFF) * profile.delay_spread // 0xFFFFF
        if (bits >> 20) % _SLOW_ONE_IN == 0:
            delay += (bits >> 28 & 0xFFFF) * profile.delay_tail // 0xFFFF
        if link.extra_delay:
            delay += (bits >> 26 & 0xFFFF) * link.extra_delay // 0xFFFF
        if link.late and link.stream.chance(link.late):
            self.late += 1
            longest = LATE_NS_MAX // link.stream.pick((1, 2, 4, 4, 4, 6))
            delay += link.stream.between(longest // 2, longest)
        arrival = self._heap.now + delay
        if link.in_order:
            if arrival < link.last_arrival[bulk]:
                arrival = link.last_arrival[bulk]
            else:
                link.last_arrival[bulk] = arrival
        if self.cards is not None and min(link.source, link.target) < 0:
            assert isinstance(frame, list)
            size, then = sum(map(len, frame)), partial(self._arrive, self._generation, link, frame)
            self._heap.at(arrival, self.cards.carry, link.source, link.target, "client", size, then)
            return
        self._heap.at(arrival, self._arrive, self._generation, link, frame)

    def _arrive(self, generation: int, link: Link, frame: object) -> None:
        if link.cuts or generation != self._generation:
            self._drop(frame, "the link was cut while it was under way")
            return
        self._deliver(link.source, link.target, frame)


def flipped(frame: object, stream: Stream) -> object | None:
    """Return a frame with one flipped bit. None for a value without bytes: its CRC check fails."""
    if not isinstance(frame, list):
        return None
    return with_flipped_bit(frame, stream.below(max(1, sum(map(len, frame))) * 8))
