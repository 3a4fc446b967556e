"""`Hardware`: the disk, the NIC and the region of every node. `node.hardware.notation` makes it from settings."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from wal.common.devices import Card, Disk, transfer_ns

ALL: Final = "all"
REGION: Final = "region:"
"""Begins the selector of a region."""


@dataclass(frozen=True, slots=True)
class Hardware:
    """The machines of a cluster, also those of nodes that have not joined yet. It is false if nothing is emulated."""

    disks: Mapping[str, Disk] = field(default_factory=dict)
    cards: Mapping[str, Card] = field(default_factory=dict)
    """Both by selector. "n3" overrides "region:eu", which overrides "all"."""
    seats: tuple[str, ...] = ()
    """The regions of n1, n2 and so on. The sequence repeats."""
    placed: Mapping[int, str] = field(default_factory=dict)
    """The nodes that are elsewhere than `seats` says."""
    regions: tuple[str, ...] = ()
    """All regions, in the order in which they were named. One may have only clients."""
    round_trips: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """In ns, for every ordered pair of `regions`."""
    client_region: str = ""
    """Where the load is, and every client that names no region."""

    def __bool__(self) -> bool:
        return self.has_disks or self.has_network

    @property
    def has_disks(self) -> bool:
        """Whether any disk is emulated."""
        return any(self.disks.values())

    @property
    def has_network(self) -> bool:
        """Whether there is any emulated NIC or region."""
        return bool(self.regions) or any(self.cards.values())

    def disk(self, node: int) -> Disk:
        """Return a node's disk. It is false if the node uses the real disk without limits."""
        return self._of(node, self.disks, Disk())

    def card(self, node: int) -> Card:
        """Return a node's NIC. It is false if it has no limit."""
        return self._of(node, self.cards, Card())

    def region(self, node: int) -> str:
        """Return a node's region; "" in a cluster without regions."""
        if not self.seats:
            return ""
        # An explicit placement wins. Otherwise the nodes, numbered from 1, take the listed regions in a cycle.
        return self.placed.get(node) or self.seats[(node - 1) % len(self.seats)]

    def regions_of(self, nodes: Iterable[int]) -> dict[int, str]:
        """Return the region of each node; nothing in a cluster without regions."""
        return {node: self.region(node) for node in nodes} if self.seats else {}

    def by_region(self, nodes: Iterable[int]) -> dict[str, tuple[int, ...]]:
        """Group nodes by region. A region that has none of them is left out."""
        ordered = sorted(nodes)
        groups = {}
        for region in self.regions:
            if members := tuple(node for node in ordered if self.region(node) == region):
                groups[region] = members
        return groups

    def round_trip_ns(self, one: str, other: str) -> int:
        """Return the round trip between two regions."""
        return self.round_trips.get((one, other), 0)

    def one_way_ns(self, sender: int, receiver: int) -> int:
        """Return how long a byte travels from one node to another."""
        if sender == receiver:
            return 0
        return self.round_trip_ns(self.region(sender), self.region(receiver)) // 2

    def client_one_way_ns(self, node: int, region: str = "") -> int:
        """Return how long a byte travels between a client and a node."""
        return self.round_trip_ns(region or self.client_region, self.region(node)) // 2

    def _of[Device: (Disk, Card)](
        self, node: int, devices: Mapping[str, Device], unlimited: Device
    ) -> Device:
        """Return a node's device by the most specific selector: the node, then its region, then all.

        If no selector matches, return `unlimited`, the device without any limit.
        """
        for selector in (f"n{node}", REGION + self.region(node), ALL):
            if selector in devices:
                return devices[selector]
        return unlimited


def hardware_allowance_ns(hardware: Hardware, nodes: int, size: int) -> int:
    """Return how much time the slowest emulated hardware may add to a write of `size` bytes.

    The estimate adds up the worst case of three parts: two round trips (client to leader, and leader to followers),
    one copy of the write per node through the slowest NIC, and the same bytes plus two syncs on the slowest disk.
    """
    total_bytes = nodes * size
    nic_rates = [
        rate
        for nic in hardware.cards.values()
        for rate in (nic.out_bytes_per_s, nic.in_bytes_per_s)
        if rate
    ]
    nic_ns = transfer_ns(total_bytes, min(nic_rates, default=0))
    disk_ns = max(
        (disk.busy_ns(total_bytes) + 2 * disk.sync_ns for disk in hardware.disks.values()),
        default=0,
    )
    round_trip_ns = max(hardware.round_trips.values(), default=0)
    return 2 * round_trip_ns + nic_ns + disk_ns
