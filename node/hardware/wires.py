"""One direction of a NIC that connections share, and the distance behind it. Pure; in ns.

Theory of operation. All connections with waiting messages get equal shares of the `Device`, as under fq_codel. So a
heartbeat does not wait behind another connection's megabyte. Messages are not cut into packets: `_share` counts the
bytes that each waiting connection has got, and a message is complete when that count reaches its mark. The work per
message therefore does not depend on its size.

A receiver learns of a message only when its last byte has left the sender. Real packets would have arrived all the
while. So a message may use the time in which the receiving NIC was idle since its first byte left.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from itertools import count
from typing import Final

from wal.common.devices import Device, DeviceUse, transfer_ns
from wal.common.quantities import MS, SECOND

IDLE: Final = 1 << 62
"""The `next_ns` of an empty wire."""
SEGMENT_BYTES: Final = 1_448
HEADERS_BYTES: Final = 52
"""Of IP and TCP with timestamps. With a segment, they fill a packet of 1,500 bytes."""
EARLY_NS: Final = MS // 2
"""epoll rounds a wait up to whole ms. A NIC finishes this much early, so that the mean error is 0."""
WAITING_BYTES_MAX: Final = 256 << 20
"""The windows of Appends to 14 followers, at 16 MiB each, and some more."""
CONNECTION_BYTES_MAX: Final = 64 << 20
"""Four of the largest replies. One client cannot take the room of all others."""
_SMALL_BYTES_MAX: Final = 16 << 20
"""Further room, only for connections with nothing waiting: a flood must not shut out heartbeats."""
_MESSAGE_BYTES: Final = 512
"""The Python objects of one waiting message."""
_GAPS_MAX: Final = 1_024


def with_headers(size: int) -> int:
    """Return the bytes of the packets that carry `size` bytes over TCP."""
    return size + HEADERS_BYTES * -(-size // SEGMENT_BYTES)


@dataclass(slots=True)
class Transfer[T]:
    """A message on a wire."""

    connection: Hashable
    content: T
    size: int
    distance_ns: int = 0
    asked_ns: int = 0
    first_ns: int = 0
    last_ns: int = 0
    """When its first and its last byte passed the NIC."""


class SharedWire[T]:
    """Delivers the messages of each connection in order."""

    def __init__(self) -> None:
        self._device = Device()
        self._rate = self._share = self._bytes = 0
        self._queues: dict[Hashable, deque[Transfer[T]]] = {}
        self._queued = Counter[Hashable]()
        self._marks: list[tuple[int, int, Hashable]] = []
        """A heap with the first message of each queue."""
        self._flying: list[tuple[int, int, Transfer[T]]] = []
        self._lands_ns: dict[Hashable, int] = {}
        self._gaps: deque[tuple[int, int]] = deque(maxlen=_GAPS_MAX)
        self._order = count()

    @property
    def next_ns(self) -> int:
        """When `due` may have something."""
        due = self._flying[0][0] if self._flying else IDLE
        return min(due, self._first_done_ns() - EARLY_NS) if self._marks else due

    def set_rate(self, rate: int, now: int) -> None:
        """Change the bytes per second, also for what waits. 0 is no limit."""
        self._advance(now)
        self._rate = rate

    def put(self, transfer: Transfer[T], now: int, ahead_ns: int = 0) -> bool:
        """Queue a message whose first byte came `ahead_ns` ago. Return False if too much waits."""
        self._advance(now)
        queue = self._queues.get(transfer.connection)
        if self._bytes >= WAITING_BYTES_MAX + (0 if queue else _SMALL_BYTES_MAX):
            return False
        if queue and self._queued[transfer.connection] >= CONNECTION_BYTES_MAX:
            return False
        self._bytes += transfer.size + _MESSAGE_BYTES
        self._queued[transfer.connection] += transfer.size + _MESSAGE_BYTES
        transfer.asked_ns = now
        if queue:
            queue.append(transfer)
            return True
        if not self._marks and self._device.free_ns < now:
            self._gaps.append((self._device.free_ns, now))
            self._device.free_ns = now
        self._queues[transfer.connection] = deque((transfer,))
        self._begin(transfer, self._fill_gaps(transfer.size, now - ahead_ns) if ahead_ns else 0)
        return True

    def due(self, now: int) -> list[Transfer[T]]:
        """Remove and return the messages that have arrived."""
        self._advance(now, EARLY_NS)
        arrived = []
        while self._flying and self._flying[0][0] <= now:
            at_ns, _, one = heapq.heappop(self._flying)
            if self._lands_ns.get(one.connection) == at_ns:
                del self._lands_ns[one.connection]
            self._bytes -= one.size + _MESSAGE_BYTES
            if one.asked_ns < now:
                self._device.delivered(one.asked_ns, one.last_ns + one.distance_ns, now)
            arrived.append(one)
        return arrived

    def hurry(self, now: int) -> None:
        """Remove the limit, and make all messages due."""
        self.set_rate(0, now)
        self._advance(now, IDLE)
        self._flying = [(now, next(self._order), one) for _, _, one in sorted(self._flying)]
        self._lands_ns.clear()

    def discard(self, is_unwanted: Callable[[T], bool], now: int) -> list[Transfer[T]]:
        """Remove and return such messages, unless they have passed the NIC."""
        self._advance(now)
        marks, self._marks, removed = self._marks, [], list[Transfer[T]]()
        for mark in marks:
            queue, kept = self._queues.pop(mark[2]), deque[Transfer[T]]()
            for one in queue:
                (removed if is_unwanted(one.content) else kept).append(one)
            if kept:
                self._queues[mark[2]] = kept
                if kept[0] is queue[0]:
                    heapq.heappush(self._marks, mark)
                else:
                    self._begin(kept[0])
        for one in removed:
            self._bytes -= one.size + _MESSAGE_BYTES
            self._dequeued(one)
        return removed

    def waiting(self, connection: Hashable) -> list[T]:
        """Return the messages of a connection that have not passed the NIC."""
        return [one.content for one in self._queues.get(connection, ())]

    def queued(self) -> list[Transfer[T]]:
        """Return those of all connections."""
        return [one for queue in self._queues.values() for one in queue]

    def close(self, connection: Hashable, now: int) -> None:
        """Discard the waiting messages of a connection."""
        if own := {id(content) for content in self.waiting(connection)}:
            self.discard(lambda content: id(content) in own, now)

    def use(self, now: int) -> DeviceUse:
        """Return the counters. A large message counts while it passes."""
        self._advance(now)
        return self._device.use(now)

    def _first_done_ns(self) -> int:
        left = (self._marks[0][0] - self._share) * len(self._marks)
        return self._device.free_ns + transfer_ns(left, self._rate)

    def _begin(self, transfer: Transfer[T], passed: int = 0) -> None:
        transfer.first_ns = self._device.free_ns
        mark = self._share + transfer.size - passed
        heapq.heappush(self._marks, (mark, next(self._order), transfer.connection))

    def _advance(self, now: int, early_ns: int = 0) -> None:
        while self._marks and self._first_done_ns() <= now + early_ns:
            self._serve(self._marks[0][0] - self._share)
            connection = heapq.heappop(self._marks)[2]
            queue = self._queues[connection]
            self._take_off(queue.popleft())
            if queue:
                self._begin(queue[0])
            else:
                del self._queues[connection]
        if self._marks and now > self._device.free_ns:
            self._serve((now - self._device.free_ns) * self._rate // SECOND // len(self._marks))

    def _serve(self, share: int) -> None:
        self._share += share
        self._device.carry(0, share * len(self._marks), self._rate)

    def _dequeued(self, one: Transfer[T]) -> None:
        self._queued[one.connection] -= one.size + _MESSAGE_BYTES
        if not self._queued[one.connection]:
            self._queued.pop(one.connection)

    def _take_off(self, one: Transfer[T]) -> None:
        self._dequeued(one)
        one.last_ns = self._device.free_ns
        at_ns = one.last_ns + (one.distance_ns or -EARLY_NS)
        at_ns = max(at_ns, self._lands_ns.get(one.connection, at_ns))  # a distance may shrink
        self._lands_ns[one.connection] = at_ns
        heapq.heappush(self._flying, (at_ns, next(self._order), one))

    def _fill_gaps(self, size: int, since_ns: int) -> int:
        """Spend idle time after `since_ns` on a message. Return the bytes that have passed in it."""
        needed_ns, found_ns = transfer_ns(size, self._rate), 0
        while found_ns < needed_ns and self._gaps and self._gaps[-1][1] > since_ns:
            begin, end = self._gaps.pop()
            taken_ns = min(needed_ns - found_ns, end - max(begin, since_ns))
            found_ns += taken_ns
            if begin < end - taken_ns:
                self._gaps.append((begin, end - taken_ns))
        passed = found_ns * self._rate // SECOND
        self._device.free_ns -= found_ns  # the time counts as busy, but is over
        self._device.occupy(self._device.free_ns, passed, found_ns)
        return passed
