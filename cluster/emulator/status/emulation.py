"""What a frame says about emulated machines. `cluster.emulator.status.device_watch` measures it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DeviceLoad:
    """The use of one emulated device in the last two seconds."""

    node: int
    device: str
    """"disk", or a direction of the NIC: "sent" or "received"."""
    busy: float
    """The share of the time in which a request was under way, from 0 to 1. It is `%util` of `iostat`."""
    bytes_per_s: float
    syncing: float = 0
    """The part of `busy` in which a disk only waited for a sync."""

    @property
    def moving(self) -> float:
        """The share of the time in which it moved data. At 1, it has reached its rate or its operations per second."""
        return round(self.busy - self.syncing, 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Emulation:
    """What the hardware allows, what limits the cluster now, and whether this computer keeps up. None is unknown."""

    devices: tuple[DeviceLoad, ...] = ()
    busiest: DeviceLoad | None = None
    """The busiest of the devices for which writes wait."""
    full: DeviceLoad | None = None
    """The one of them that has reached its rate or its operations per second."""
    copies: int | None = None
    """How often each write passes that device."""
    allowed_bytes_per_s: float | None = None
    """The most keys and values that this hardware can take, by formula."""
    least_write_ms: float | None = None
    """What a write takes at the client for distances and one sync, by formula."""
    late_ms: float = 0
    """By how much this computer overruns the emulated waits of a write."""
    host_problem: str = ""
    """Why this computer limits the results; empty if it keeps up."""

    def busy(self, node: int, *devices: str) -> float | None:
        """Return the utilization of the busiest of these devices of a node, from 0 to 1; None if unknown."""
        shares = (use.busy for use in self.devices if use.node == node and use.device in devices)
        return max(shares, default=None)
