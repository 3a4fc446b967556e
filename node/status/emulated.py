"""Adds the counters of an emulated disk to the status of a node or a host."""

from __future__ import annotations

from dataclasses import replace

from node.hardware.use import HardwareUse
from node.status.metrics import NodeSnapshot
from wal.faults.emulated_disk import EmulatedDisk


def with_disk_use(snapshot: NodeSnapshot, disk: EmulatedDisk) -> NodeSnapshot:
    """Fill `hardware.disk`, and keep the counters of the NIC."""
    if not disk.is_on:
        return snapshot
    return replace(snapshot, hardware=replace(snapshot.hardware or HardwareUse(), disk=disk.use()))
