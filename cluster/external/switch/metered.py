"""Takes packets through the emulated NICs of both ends, and over the distance between them.

Each flow has a queue of its own, and the flows take turns. A real sender's TCP waits while its own NIC is busy, and
loses nothing there. So the queue of a TCP flow holds a whole window. Other packets are dropped when theirs is full.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from cluster.common.files.nics import SharedNics, Way
from cluster.external.switch.links import LINK_BYTES_MAX, PACKET_BYTES, WAITING_BYTES_MAX
from cluster.external.switch.packets import IP, PROTOCOL, TCP, count_of
from node.faults.rules import Link
from node.hardware.wires import EARLY_NS, HEADERS_BYTES
from node.raft.types import FOREVER

_DATAGRAMS_BYTES_MAX: Final = 256 << 10
"""About the send buffer of a socket."""
_PORTS: Final = slice(IP + 20, IP + 24)
_FREE: Final = Way(0)

_Key = tuple[Link, bytes]


@dataclass(slots=True)
class _Flow:
    packets: deque[tuple[int, bytes]] = field(default_factory=deque)
    """Each with the time at which it came."""
    size: int = 0


class MeteredPackets:
    """All flows. Times are monotonic ns."""

    def __init__(self, cards: SharedNics) -> None:
        self._cards = cards
        self._flows: dict[_Key, _Flow] = {}
        self._booked: list[tuple[int, int, _Key]] = []
        self._flying: list[tuple[int, int, int, Link, bytes]] = []
        self.bytes = 0
        """Of all packets under way."""
        self._order = count()

    @property
    def next_ns(self) -> int:
        """When `due` has something to do."""
        due = self._flying[0][0] if self._flying else FOREVER
        return min(due, self._booked[0][0] - EARLY_NS) if self._booked else due

    def send(self, link: Link, packet: bytes, now: int) -> bool:
        """Queue a packet. Return False if it is dropped."""
        self._advance(now)  # flows that waited have the earlier turns
        is_tcp = packet[PROTOCOL] == TCP
        key = link, packet[_PORTS] if is_tcp else b""
        flow = self._flows.get(key) or _Flow()
        is_full = flow.size >= (LINK_BYTES_MAX if is_tcp else _DATAGRAMS_BYTES_MAX)
        if is_full or self.bytes >= WAITING_BYTES_MAX:
            return False
        flow.packets.append((now, packet))
        flow.size += len(packet)
        self.bytes += len(packet) + PACKET_BYTES
        if key not in self._flows:
            self._flows[key] = flow
            self._book(key, now)
        return True

    def due(self, now: int) -> Iterator[tuple[Link, bytes]]:
        """Yield the packets that arrive now."""
        self._advance(now)
        while self._flying and self._flying[0][0] <= now:
            due_ns, _, came_ns, link, packet = heapq.heappop(self._flying)
            self.bytes -= len(packet) + PACKET_BYTES
            way = self._way(link)
            way.delivered(came_ns, due_ns if way.distance_ns else due_ns + EARLY_NS, now)
            yield link, packet

    def discard(self, is_lost: Callable[[Link], bool]) -> None:
        """Drop the packets that wait for a NIC on such links."""
        for key in [key for key in self._flows if is_lost(key[0])]:
            flow = self._flows.pop(key)
            self.bytes -= flow.size + PACKET_BYTES * len(flow.packets)
        self._booked = sorted(one for one in self._booked if one[2] in self._flows)

    def _advance(self, now: int) -> None:
        while self._booked and self._booked[0][0] <= now + EARLY_NS:
            passed_ns, order, key = heapq.heappop(self._booked)
            flow, link = self._flows[key], key[0]
            came_ns, packet = flow.packets.popleft()
            flow.size -= len(packet)
            due_ns = passed_ns + (self._way(link).distance_ns or -EARLY_NS)
            heapq.heappush(self._flying, (due_ns, order, came_ns, link, packet))
            if flow.packets:
                self._book(key, passed_ns)
            else:
                del self._flows[key]

    def _book(self, key: _Key, ready_ns: int) -> None:
        came_ns, packet = self._flows[key].packets[0]
        size = len(packet) - IP + HEADERS_BYTES * (count_of(packet) - 1)
        passed_ns = self._way(key[0]).book(max(came_ns, ready_ns), size)
        heapq.heappush(self._booked, (passed_ns, next(self._order), key))

    def _way(self, link: Link) -> Way:
        return self._cards.way(*link) or _FREE
