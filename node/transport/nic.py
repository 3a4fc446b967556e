"""The emulated NIC of a node or a guest, and its distance to peers and clients. Main thread.

The sender keeps a message for its own NIC and for the distance, and the receiver for its NIC. For a client, the
node does both. Only durations travel between processes, so their clocks may differ.
"""

import time
from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Final

from node.hardware.machines import Hardware
from node.hardware.use import HardwareUse
from node.hardware.wires import SharedWire, Transfer, with_headers
from wal.common.quantities import MS

_LINGER_NS: Final = 100 * MS
_SOCKET_S: Final = 0.005
"""For the thread of ZeroMQ to write a frame. Closing the socket would drop it."""

Delivery = Callable[[int], object]
"""Passes a message on. It gets the ns from the message's first byte to its last."""


class EmulatedNic:
    """Delays messages in both directions by their size and distance. Callers go around it unless it `is_used`."""

    def __init__(self, node: int, clock: Callable[[], int]) -> None:
        self.node = node
        self.clock = clock
        self.hardware = Hardware()
        self.is_used = False
        self.sent = SharedWire[Delivery]()
        """The outgoing direction: a queue in which all connections share the bandwidth. `received` is the other one."""
        self.received = SharedWire[Delivery]()

    @property
    def next_ns(self) -> int:
        """When `release` has something to do."""
        return min(self.sent.next_ns, self.received.next_ns)

    def follow(self, hardware: Hardware) -> None:
        """Apply new hardware settings, which may switch the NIC on or off. New rates also apply to queued messages."""
        self.hardware = hardware
        nic = hardware.card(self.node)
        now = self.clock()
        if hardware.has_network:
            self.sent.set_rate(nic.out_bytes_per_s, now)
            self.received.set_rate(nic.in_bytes_per_s, now)
        elif self.is_used:  # the NIC is switched off, so everything in it passes now, in order
            self.sent.hurry(now)
            self.received.hurry(now)
            self.release()
        self.is_used = hardware.has_network

    def send(self, connection: Hashable, size: int, deliver: Delivery, distance_ns: int) -> bool:
        """Queue a message. Return False if too much waits."""
        transfer = Transfer(connection, deliver, with_headers(size), distance_ns)
        return self.sent.put(transfer, self.clock())

    def receive(
        self,
        connection: Hashable,
        size: int,
        deliver: Delivery,
        *,
        distance_ns: int = 0,
        took_ns: int = 0,
    ) -> bool:
        """Queue an incoming message, and deliver all that are due. Return False if the queue is full.

        `deliver` is called when the message has passed. It has already spent `took_ns` in its sender's NIC, and has
        yet to travel for `distance_ns`.
        """
        now = self.clock()
        transfer = Transfer(connection, deliver, with_headers(size), distance_ns)
        is_queued = self.received.put(transfer, now, took_ns)
        _deliver(self.received, now)
        return is_queued

    def release(self) -> None:
        """Pass on the messages whose time has come."""
        now = self.clock()
        _deliver(self.sent, now)
        _deliver(self.received, now)

    def finish(self) -> None:
        """Before a clean stop, deliver the outgoing messages that are due soon, such as that of a leadership transfer.

        This blocks for at most about the longest one-way latency plus `_LINGER_NS`.
        """
        # Half of the longest round trip is the longest one-way latency.
        distance_ns = max(self.hardware.round_trips.values(), default=0) // 2
        deadline = self.clock() + distance_ns + _LINGER_NS
        while (due_ns := self.sent.next_ns) <= deadline:
            time.sleep(max(0, due_ns - self.clock()) / 1e9)
            _deliver(self.sent, self.clock())
            # Give ZeroMQ's thread time to write the frames, before the caller closes the sockets.
            time.sleep(_SOCKET_S)

    def added_to(self, use: HardwareUse | None) -> HardwareUse:
        """Return the hardware counters `use` with the NIC's counters of sent and received traffic filled in."""
        now = self.clock()
        return replace(
            use or HardwareUse(), sent=self.sent.use(now), received=self.received.use(now)
        )


def _deliver(wire: SharedWire[Delivery], now: int) -> None:
    """Pass on the messages that have crossed one direction of the NIC."""
    for transfer in wire.due(now):
        transfer.content(transfer.last_ns - transfer.first_ns)
