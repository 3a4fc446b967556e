"""One direction of a NIC that connections share, and the distance behind it. Pure; in ns.

Theory of operation. All connections with waiting messages get equal shares of the `Device`, as under fq_codel. So a
heartbeat does not wait behind another connection's megabyte. Messages are not cut into packets: `_share` counts the
bytes that each waiting connection has got, and a message is complete when that count reaches its mark. The work per
message therefore does not depend on its size.

A receiver learns of a message only when its last byte has left the sender. Real packets would have arrived all the
while. So a message may use the time in which the receiving NIC was idle since its first byte left.

A message first *waits* in its connection's queue until its last byte has *passed* the NIC. It is then *in flight*
for the time that the distance takes. Only the first message of each queue is being sent, and its *mark* is the
value of `_share` at which it is complete. `_device.free_ns` is the time up to which the NIC's work is accounted
for.
"""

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
    packets = (size + SEGMENT_BYTES - 1) // SEGMENT_BYTES
    return size + HEADERS_BYTES * packets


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
    """One direction of a NIC whose rate all connections share. It delivers each connection's messages in order."""

    def __init__(self) -> None:
        self._device = Device()
        self._rate = 0
        self._share = 0
        """The bytes that a connection would have sent so far if it had always been waiting."""
        self._bytes = 0
        """The memory of all messages that are waiting or in flight."""
        self._queues: dict[Hashable, deque[Transfer[T]]] = {}
        self._queued = Counter[Hashable]()
        """The memory of each connection's waiting messages."""
        self._marks: list[tuple[int, int, Hashable]] = []
        """A heap with the first message of each queue: the `_share` that completes it, its order, its connection."""
        self._flying: list[tuple[int, int, Transfer[T]]] = []
        """A heap of the messages that have passed the NIC: time of arrival, order, message."""
        self._lands_ns: dict[Hashable, int] = {}
        """When the last message in flight arrives, by connection."""
        self._gaps: deque[tuple[int, int]] = deque(maxlen=_GAPS_MAX)
        """The beginning and the end of each recent period in which the NIC was idle."""
        self._order = count()
        """Numbers the entries of both heaps, so that ties keep the order of their insertion."""

    @property
    def next_ns(self) -> int:
        """The earliest time at which `due` may return a message; IDLE if the wire is empty."""
        arrival_ns = self._flying[0][0] if self._flying else IDLE
        if not self._marks:
            return arrival_ns
        return min(arrival_ns, self._first_done_ns() - EARLY_NS)

    def set_rate(self, rate: int, now: int) -> None:
        """Change the bytes per second, also for what waits. 0 is no limit."""
        self._advance(now)
        self._rate = rate

    def put(self, transfer: Transfer[T], now: int, ahead_ns: int = 0) -> bool:
        """Queue a message on its connection. Return False if the wire or the connection has reached its memory limit.

        On a receiving NIC, `ahead_ns` says how long ago the message's first byte would have arrived. If the
        connection has nothing else waiting, the message may use the time in which the NIC was idle since then.
        """
        self._advance(now)
        queue = self._queues.get(transfer.connection)
        # A connection with nothing waiting gets extra room, so that a flood cannot shut out heartbeats.
        bytes_max = WAITING_BYTES_MAX if queue else WAITING_BYTES_MAX + _SMALL_BYTES_MAX
        if self._bytes >= bytes_max:
            return False
        if queue and self._queued[transfer.connection] >= CONNECTION_BYTES_MAX:
            return False
        self._bytes += transfer.size + _MESSAGE_BYTES
        self._queued[transfer.connection] += transfer.size + _MESSAGE_BYTES
        transfer.asked_ns = now
        if queue:
            queue.append(transfer)
            return True
        if not self._marks and self._device.free_ns < now:  # the NIC was idle until now
            self._gaps.append((self._device.free_ns, now))
            self._device.free_ns = now
        self._queues[transfer.connection] = deque((transfer,))
        passed_bytes = self._fill_gaps(transfer.size, now - ahead_ns) if ahead_ns else 0
        self._begin(transfer, passed_bytes)
        return True

    def due(self, now: int) -> list[Transfer[T]]:
        """Advance the wire to `now`, and remove and return the messages that have arrived at the receiver."""
        self._advance(now, EARLY_NS)
        arrived = []
        while self._flying and self._flying[0][0] <= now:
            at_ns, _, transfer = heapq.heappop(self._flying)
            # Forget the connection's latest arrival time once it has been reached.
            if self._lands_ns.get(transfer.connection) == at_ns:
                del self._lands_ns[transfer.connection]
            self._bytes -= transfer.size + _MESSAGE_BYTES
            # For the statistics, record the emulated delay and how much later than planned the delivery is.
            if transfer.asked_ns < now:
                self._device.delivered(
                    transfer.asked_ns, transfer.last_ns + transfer.distance_ns, now
                )
            arrived.append(transfer)
        return arrived

    def hurry(self, now: int) -> None:
        """Remove the rate limit, and let all waiting and in-flight messages arrive at `now`, in their order."""
        self.set_rate(0, now)
        # IDLE serves as an endless time here, so every waiting message passes the NIC.
        self._advance(now, IDLE)
        self._flying = [
            (now, next(self._order), transfer) for _, _, transfer in sorted(self._flying)
        ]
        self._lands_ns.clear()

    def discard(self, is_unwanted: Callable[[T], bool], now: int) -> list[Transfer[T]]:
        """Remove and return the waiting messages for which `is_unwanted` is true. Those in flight stay."""
        self._advance(now)
        removed: list[Transfer[T]] = []
        # Rebuild the heap, which has one mark for each connection with waiting messages.
        old_marks = self._marks
        self._marks = []
        for mark in old_marks:
            _, _, connection = mark
            queue = self._queues.pop(connection)
            kept: deque[Transfer[T]] = deque()
            for transfer in queue:
                if is_unwanted(transfer.content):
                    removed.append(transfer)
                else:
                    kept.append(transfer)
            if not kept:
                continue
            self._queues[connection] = kept
            if kept[0] is queue[0]:  # the message that is passing keeps its progress
                heapq.heappush(self._marks, mark)
            else:
                self._begin(kept[0])
        for transfer in removed:
            self._bytes -= transfer.size + _MESSAGE_BYTES
            self._dequeued(transfer)
        return removed

    def waiting(self, connection: Hashable) -> list[T]:
        """Return the messages of a connection that have not passed the NIC."""
        return [transfer.content for transfer in self._queues.get(connection, ())]

    def queued(self) -> list[Transfer[T]]:
        """Return the messages of all connections that have not passed the NIC."""
        return [transfer for queue in self._queues.values() for transfer in queue]

    def close(self, connection: Hashable, now: int) -> None:
        """Discard the waiting messages of a connection."""
        waiting_ids = {id(content) for content in self.waiting(connection)}
        if waiting_ids:
            self.discard(lambda content: id(content) in waiting_ids, now)

    def use(self, now: int) -> DeviceUse:
        """Return the counters. A large message counts while it passes."""
        self._advance(now)
        return self._device.use(now)

    def _first_done_ns(self) -> int:
        """Return when the next message will have passed the NIC.

        The connections share the NIC equally, so each of them sends as many bytes as that message still lacks.
        """
        mark, _, _ = self._marks[0]
        total_bytes = (mark - self._share) * len(self._marks)
        return self._device.free_ns + transfer_ns(total_bytes, self._rate)

    def _begin(self, transfer: Transfer[T], passed: int = 0) -> None:
        """Start sending the first message of a queue, of which `passed` bytes are already through."""
        transfer.first_ns = self._device.free_ns
        mark = self._share + transfer.size - passed
        heapq.heappush(self._marks, (mark, next(self._order), transfer.connection))

    def _advance(self, now: int, early_ns: int = 0) -> None:
        """Let the NIC send until `now`. It also completes the messages that would end within `early_ns` after that.

        Each completed message goes in flight, and the next one of its connection begins.
        """
        while self._marks and self._first_done_ns() <= now + early_ns:
            mark, _, connection = self._marks[0]
            self._serve(mark - self._share)
            heapq.heappop(self._marks)
            queue = self._queues[connection]
            self._take_off(queue.popleft())
            if queue:
                self._begin(queue[0])
            else:
                del self._queues[connection]
        if self._marks and now > self._device.free_ns:  # the rest of the time completes no message
            total_bytes = (now - self._device.free_ns) * self._rate // SECOND
            self._serve(total_bytes // len(self._marks))

    def _serve(self, share: int) -> None:
        """Send `share` bytes of every waiting connection."""
        self._share += share
        self._device.carry(0, share * len(self._marks), self._rate)

    def _dequeued(self, transfer: Transfer[T]) -> None:
        """Subtract a message that has left its queue from its connection's memory."""
        self._queued[transfer.connection] -= transfer.size + _MESSAGE_BYTES
        if not self._queued[transfer.connection]:
            self._queued.pop(transfer.connection)

    def _take_off(self, transfer: Transfer[T]) -> None:
        """Put a message that has passed the NIC in flight, until it has travelled its distance."""
        self._dequeued(transfer)
        transfer.last_ns = self._device.free_ns
        # Without a distance, the message is due slightly early, to offset epoll's rounding up of waits.
        at_ns = transfer.last_ns + (transfer.distance_ns or -EARLY_NS)
        # If the distance has shrunk, the message must still not overtake an earlier one of its connection.
        at_ns = max(at_ns, self._lands_ns.get(transfer.connection, at_ns))
        self._lands_ns[transfer.connection] = at_ns
        heapq.heappush(self._flying, (at_ns, next(self._order), transfer))

    def _fill_gaps(self, size: int, since_ns: int) -> int:
        """Count a message as partly sent during the NIC's idle periods after `since_ns`, the newest period first.

        The idle time that the message uses is removed from `_gaps`. Return how many of its `size` bytes fit into
        it.
        """
        needed_ns = transfer_ns(size, self._rate)
        found_ns = 0
        while found_ns < needed_ns and self._gaps and self._gaps[-1][1] > since_ns:
            begin, end = self._gaps.pop()
            taken_ns = min(needed_ns - found_ns, end - max(begin, since_ns))
            found_ns += taken_ns
            # The message uses the end of the idle period. Put the unused beginning back.
            if begin < end - taken_ns:
                self._gaps.append((begin, end - taken_ns))
        passed = found_ns * self._rate // SECOND
        # Count the used idle time as busy in the device's statistics. `occupy` also adds it to `free_ns`, which must
        # not move for work in the past, so subtract it first.
        self._device.free_ns -= found_ns
        self._device.occupy(self._device.free_ns, passed, found_ns)
        return passed
