"""What the standing faults do to packets. The rules are those of raftdeck's own nodes (`node.faults.rules`). No I/O."""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from typing import Final, NamedTuple

from cluster.external.proxy.client_rules import ClientRule
from cluster.external.switch.entry import CLIENTS
from cluster.external.switch.packets import IP, flipped
from node.faults.rules import FaultRules, Link, LinkEffect, Rule, Transit
from node.limits import MIB
from node.raft.types import FOREVER

LINK_BYTES_MAX: Final = 8 * MIB
"""What waits on one link. It exceeds the largest window of TCP, 6 MiB, so that a delay alone loses nothing."""
WAITING_BYTES_MAX: Final = 128 * MIB
"""On all links together."""
PACKET_BYTES: Final = 512
"""What a waiting packet needs besides its bytes."""
_OF_CLIENTS: Final[dict[str, LinkEffect]] = {
    "hang": "jam",
    "delay": "delay",
    "bandwidth": "bandwidth",
}


class _Waiting(NamedTuple):
    due_ns: int
    order: int
    link: Link
    transit: Transit
    packet: bytes


class Links:
    """All links. Times are monotonic ns."""

    def __init__(
        self,
        nodes: Iterable[int],
        clock: Callable[[], int],
        *,
        strike: Callable[[int], None],
        drop: Callable[[int], None],
    ) -> None:
        """`strike` gets the fault that has hit a packet, and `drop` the sender of a lost packet."""
        self._senders = {node: FaultRules(node, clock) for node in nodes}
        self._clock, self._strike, self._drop = clock, strike, drop
        self._waiting: list[_Waiting] = []
        self._bytes, self._total_bytes = Counter[Link](), 0
        self._order = count()

    @property
    def next_ns(self) -> int:
        """When `due` has the next packet."""
        return self._waiting[0].due_ns if self._waiting else FOREVER

    def has_fault(self, link: Link) -> bool:
        """Tell whether a link has a rule."""
        return link[1] in self._senders[link[0]].links

    def is_cut(self, link: Link) -> bool:
        """Tell whether a link drops everything now."""
        return self._senders[link[0]].is_cut(link)

    def replace(self, rules: Sequence[Rule]) -> None:
        """Take new rules. What waits is no longer delayed by those that have ended."""
        for sender in self._senders.values():
            sender.replace(rules)
        self._waiting = sorted(
            one._replace(due_ns=self._senders[one.link[0]].leaves_at(one.transit))
            for one in self._waiting
        )

    def send(self, link: Link, packet: bytes) -> None:
        """Apply the rules to a packet. `due` returns what is left of it."""
        fate = self._senders[link[0]].fate(link[1], "", len(packet) - IP)
        for fault in fate.faults:
            self._strike(fault)
        # A packet from just before the fault has no checksum yet, which would have exposed the flip.
        if not fate.leaves or (fate.bit is not None and packet[0]):
            self._drop(link[0])
            return
        packet = packet if fate.bit is None else flipped(packet, fate.bit)
        for due_ns, transit in zip(fate.leaves, fate.transits, strict=True):
            if self._bytes[link] >= LINK_BYTES_MAX or self._total_bytes >= WAITING_BYTES_MAX:
                self._drop(link[0])
            else:
                self._book(link, len(packet) + PACKET_BYTES)
                waiting = _Waiting(due_ns, next(self._order), link, transit, packet)
                heapq.heappush(self._waiting, waiting)

    def due(self) -> Iterator[tuple[Link, bytes]]:
        """Yield the packets that arrive now."""
        now = self._clock()
        while self.next_ns <= now:
            _, _, link, transit, packet = heapq.heappop(self._waiting)
            self._book(link, -len(packet) - PACKET_BYTES)
            if cuts := self._senders[link[0]].late_cuts(link[1], "", transit):
                for fault in cuts:
                    self._strike(fault)
                self._drop(link[0])
            else:
                yield link, packet

    def _book(self, link: Link, size: int) -> None:
        self._bytes[link] += size
        self._total_bytes += size


def rules_of_clients(rules: Iterable[ClientRule]) -> Iterator[Rule]:
    """Yield the faults that slow clients down, as rules for the links of their namespace."""
    for rule in rules:
        if effect := _OF_CLIENTS.get(rule.effect):
            links = [(CLIENTS, node) for node in rule.nodes if rule.only != "replies"]
            links += [(node, CLIENTS) for node in rule.nodes if rule.only != "requests"]
            by_ns = rule.delay_ms * 1_000_000
            yield Rule(rule.fault, effect, 0, FOREVER, tuple(links), by_ns=by_ns, rate=rule.rate)
