"""What emulated hardware allows, by formula. Pure. The formulas count only the headers of packets, so a cluster stays a little below."""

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
    """The most bytes of users per second. Each of them passes the `device` that decides `copies` times."""

    bytes_per_s: float
    device: DeviceName
    copies: int = 1


def exceeds(measured: float | None, limit: float) -> bool:
    """Tell whether a measurement contradicts a limit. Such a limit is not shown."""
    return (measured or 0) > TOLERANCE * limit


def capacity(hardware: Hardware, node: int, device: DeviceName) -> float:
    """Return the payload per second of one device; infinity if it has no limit."""
    if device == "disk":
        disk = hardware.disk(node)
        return min(disk.bytes_per_s or inf, disk.iops * OPERATION_BYTES or inf)
    card = hardware.card(node)
    rate = card.out_bytes_per_s if device == "sent" else card.in_bytes_per_s
    return rate * SEGMENT_BYTES / with_headers(SEGMENT_BYTES) or inf


def group_limit(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> Limit:
    """Return the limit of one Raft group on its running `nodes`: min(D, C / (n - 1)) if they are equal.

    The leader sends to all followers, but only the fastest quorum must keep up. So must its own disk, in the long run.
    """
    own_disk = Limit(capacity(hardware, leader, "disk"), "disk")
    return min(quorum_limit(hardware, nodes, leader, quorum), own_disk)


def quorum_limit(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> Limit:
    """Return the limit of that group while the leader's own disk may fall behind, like that of a follower."""

    def intake(node: int) -> Limit:
        return min(Limit(capacity(hardware, node, x), x) for x in ("disk", "received"))

    limits = [
        sorted(map(intake, nodes))[-quorum],
        Limit(capacity(hardware, leader, "received"), "received"),
    ]
    if followers := len(nodes) - 1:
        limits.append(Limit(capacity(hardware, leader, "sent") / followers, "sent", followers))
    return min(limits)


def spread_limit(
    hardware: Hardware, nodes: Collection[int], leaders: Collection[int], copies: int
) -> Limit:
    """Return the limit of groups or partitions that share the load evenly: n × D / r, if the NICs allow it."""
    limits = [
        Limit(sum(capacity(hardware, node, device) for node in nodes) / copies, device, copies)
        for device in ("disk", "received")
    ]
    if sent := copies - any(node in nodes for node in leaders):
        limits.append(
            Limit(sum(capacity(hardware, x, "sent") for x in leaders) / sent, "sent", sent)
        )
    return min(limits)


def commit_ns(hardware: Hardware, nodes: Collection[int], leader: int, quorum: int) -> int:
    """Return the least time of a write at its leader: the round trip to the nearest quorum, and one sync."""
    copies = (2 * hardware.one_way_ns(leader, node) + hardware.disk(node).sync_ns for node in nodes)
    return sorted(copies)[quorum - 1]
