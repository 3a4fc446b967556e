"""What a node reports about its emulated machine."""

from dataclasses import dataclass

from wal.common.devices import DeviceUse


@dataclass(frozen=True, slots=True)
class HardwareUse:
    """The counters of a node's devices. None: that device is not emulated."""

    disk: DeviceUse | None = None
    sent: DeviceUse | None = None
    """Its waits include the distance to the receiver, so a node with a region but no emulated NIC has it too."""
    received: DeviceUse | None = None
