"""The throughput and latency that emulated hardware allows, by formula. Pure.

The only overhead in the formulas is that of packet headers, so a real cluster stays a little below these limits.
A *device* is a node's disk, or one direction of its NIC: "sent" or "received".
"""

from collections.abc import Collection
from math import inf
from typing import Final, Literal, NamedTuple

from node.hardware.machines import Hardware
from node.hardware.wires import SEGMENT_BYTES, with_headers
from wal.common.devices import OPERATION_BYTES

DeviceName = Literal["disk", "sent", "received"]
TOLERANCE: Final = 1.1
"""A measured rate counts whole batches, so it varies by about this factor around a true limit."""


class Limit(NamedTuple):
    """The highest rate of user data, and the `device` that sets it. Each byte passes that device `copies` times.

    Limits compare by their rate, so `min` finds the bottleneck.
    """

    bytes_per_s: float
    device: DeviceName
    copies: int = 1


def exceeds(measured: float | None, limit: float) -> bool:
    """Tell whether a measurement is above a limit by more than `TOLERANCE`. An unknown measurement is not."""
    return (measured or 0) > TOLERANCE * limit


def capacity(hardware: Hardware, node: int, device: DeviceName) -> float:
    """Return the payload bytes per second of one device; infinity if it has no limit, which the hardware writes as 0."""
    if device == "disk":
        disk = hardware.disk(node)
        return min(disk.bytes_per_s or inf, disk.iops * OPERATION_BYTES or inf)
    nic = hardware.card(node)
    rate = nic.out_bytes_per_s if device == "sent" else nic.in_bytes_per_s
    # Packet headers use a part of the NIC's rate.
    return rate * SEGMENT_BYTES / with_headers(SEGMENT_BYTES) or inf


def group_limit(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> Limit:
    """Return the write throughput that one Raft group can reach on its running `nodes`.

    The leader sends to all followers, but only the fastest quorum must keep up. So must the leader's own disk, in the
    long run. With n equal nodes, this is min(disk rate, NIC rate / (n - 1)).
    """
    own_disk = Limit(capacity(hardware, leader, "disk"), "disk")
    return min(quorum_limit(hardware, nodes, leader, quorum), own_disk)


def quorum_limit(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> Limit:
    """Return the write throughput of one Raft group, if the leader's own disk may fall behind like a follower's."""

    def intake(node: int) -> Limit:
        """Return how fast a node can receive and store data."""
        return min(
            Limit(capacity(hardware, node, device), device) for device in ("disk", "received")
        )

    limits = [
        sorted(map(intake, nodes))[-quorum],  # the slowest node of the fastest quorum
        Limit(capacity(hardware, leader, "received"), "received"),  # the clients' writes
    ]
    if followers := len(nodes) - 1:
        limits.append(Limit(capacity(hardware, leader, "sent") / followers, "sent", followers))
    return min(limits)


def spread_limit(
    hardware: Hardware, nodes: Collection[int], leaders: Collection[int], copies: int
) -> Limit:
    """Return the write throughput of groups or partitions that share the load evenly.

    Each write is stored on `copies` of the `nodes`, so their total disk or NIC rate is divided by that. The `leaders`
    must also send every copy that they do not store themselves.
    """
    limits = []
    for device in ("disk", "received"):
        total_rate = sum(capacity(hardware, node, device) for node in nodes)
        limits.append(Limit(total_rate / copies, device, copies))
    leader_stores_a_copy = any(leader in nodes for leader in leaders)
    sent_copies = copies - 1 if leader_stores_a_copy else copies
    if sent_copies:
        total_rate = sum(capacity(hardware, leader, "sent") for leader in leaders)
        limits.append(Limit(total_rate / sent_copies, "sent", sent_copies))
    return min(limits)


def commit_ns(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> int:
    """Return the least time of a write at its leader: the round trip to the nearest quorum, and one sync."""
    copy_times_ns = (
        2 * hardware.one_way_ns(leader, node) + hardware.disk(node).sync_ns for node in nodes
    )
    return sorted(copy_times_ns)[quorum - 1]
