"""The NICs of real servers, in shared memory.

A server's traffic passes several processes: its own proxy and those of its peers, or its listeners and the switch. All of
them book time on the same `Device`. A connection books one packet or slice at a time, so connections take turns.
It books the NICs of both ends at once, so idle NICs cost one transfer time.

There is no lock, because a node may be frozen. A lost update lets a slice pass early.
"""

import mmap
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Final

from cluster.common.files.network import read_network
from cluster.common.names import NUMBERED
from node.hardware.use import HardwareUse
from node.status.metrics import NodeSnapshot
from wal.common.devices import Device, DeviceUse

CLIENT: Final = 0
"""In place of a node. A client's own NIC has no limit."""


class SharedDevice(Device):
    """A device whose fields are in a mapped file."""

    def __init__(self, path: Path) -> None:
        """Raises OSError."""
        with path.open("a+b") as file:
            file.truncate(8 * len(Device.__slots__))
            self.numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


def _mapped_field(place: int) -> property:
    return property(lambda x: x.numbers[place], lambda x, new: x.numbers.__setitem__(place, new))


for _place, _name in enumerate(Device.__slots__):
    setattr(SharedDevice, _name, _mapped_field(_place))


@dataclass(frozen=True, slots=True)
class Way:
    """From one machine to another: the distance, and each NIC with its bytes per second."""

    distance_ns: int
    cards: tuple[tuple[Device, int], ...] = ()

    @property
    def rate(self) -> int:
        """That of the slower NIC; 0: no limit."""
        return min((rate for _, rate in self.cards if rate), default=0)

    def book(self, ready_ns: int, size: int) -> int:
        """Return when these bytes have passed the NICs."""
        return max([ready_ns] + [card.carry(ready_ns, size, rate) for card, rate in self.cards])

    def delivered(self, asked_ns: int, due_ns: int, now: int) -> None:
        """See `Device.delivered`. The first NIC counts it."""
        if self.cards:
            self.cards[0][0].delivered(asked_ns, due_ns, now)


class SharedNics:
    """The NICs of all nodes, as one process uses them."""

    def __init__(self, run_dir: Path) -> None:
        self.hardware = read_network(run_dir)
        self._run_dir = run_dir
        self._devices: dict[str, Device] = {}
        self._ways: dict[tuple[int, int], Way] = {}
        self._reported: dict[str, DeviceUse] = {}

    def follow(self) -> None:
        """Read the hardware again."""
        self.hardware, self._ways = read_network(self._run_dir), {}

    def way(self, sender: int, receiver: int) -> Way | None:
        """Return None if nothing is emulated between the two. Raises OSError."""
        if (hardware := self.hardware) is None or sender == receiver:
            return None
        if (sender, receiver) not in self._ways:
            cards, distance_ns = [], hardware.client_one_way_ns(sender or receiver)
            if sender != CLIENT:
                cards.append(
                    (
                        self._device(f"{NUMBERED(sender)}.sent"),
                        hardware.card(sender).out_bytes_per_s,
                    )
                )
            if receiver != CLIENT:
                rate = hardware.card(receiver).in_bytes_per_s
                cards.append((self._device(f"{NUMBERED(receiver)}.received"), rate))
            if CLIENT not in (sender, receiver):
                distance_ns = hardware.one_way_ns(sender, receiver)
            self._ways[sender, receiver] = Way(distance_ns, tuple(cards))
        return self._ways[sender, receiver]

    def report(self, snapshot: NodeSnapshot, now: int) -> NodeSnapshot:
        """Add the counters of a node's NIC to its status."""
        if self.hardware is None:
            return snapshot
        sent, received = (
            self._use(f"{NUMBERED(snapshot.node)}.{x}", now) for x in ("sent", "received")
        )
        use = replace(snapshot.hardware or HardwareUse(), sent=sent, received=received)
        return replace(snapshot, hardware=use)

    def _use(self, name: str, now: int) -> DeviceUse:
        """A lost update must not let a counter fall."""
        before, use = self._reported.get(name, DeviceUse()), self._device(name).use(now)
        self._reported[name] = DeviceUse(*map(max, astuple(before), astuple(use), strict=False))
        return self._reported[name]

    def _device(self, name: str) -> Device:
        if name not in self._devices:
            self._devices[name] = SharedDevice(self._run_dir / name)
        return self._devices[name]
