"""Adds the counters of an emulated disk to the status of a node or a host."""

from dataclasses import replace

from node.hardware.use import HardwareUse
from node.status.metrics import NodeSnapshot
from wal.faults.emulated_disk import EmulatedDisk


def with_disk_use(snapshot: NodeSnapshot, disk: EmulatedDisk) -> NodeSnapshot:
    """Return `snapshot` with the counters of the emulated disk added, or unchanged if no disk is emulated."""
    if not disk.is_on:
        return snapshot
    return replace(snapshot, hardware=replace(snapshot.hardware or HardwareUse(), disk=disk.use()))
