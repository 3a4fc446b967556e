"""The one model of emulated disks and wires: a size and `now` go in, the time of completion comes out. Pure; in ns.

Theory of operation. A `Device` serves one request at a time, in order. It keeps its own clock of when it is free,
so a caller that wakes late delays only its own request, and errors do not add up. Distance and the time of a sync
are latencies: they are added to the result, and delay no other request. A disk still counts as busy during a sync, as in
`iostat`.

Nodes, the simulator, the packet switch, the proxy and the tracer all wait for the times computed here.
Connections share a NIC in two ways. One process divides it among whole messages (`node.hardware.wires`). A real server's
NIC is used by several processes, which take turns at booking packets or slices on it.
"""

from dataclasses import dataclass
from typing import Final

from wal.common.quantities import SECOND

OPERATION_BYTES: Final = 256 << 10
"""A larger request counts as several operations, as on a cloud volume."""


def transfer_ns(size: int, rate: int) -> int:
    """Return the time for `size` units at `rate` units per second. A rate of 0 is unlimited."""
    return size * SECOND // rate if rate else 0


@dataclass(frozen=True, slots=True)
class Disk:
    """What a disk can do. 0 is no limit."""

    bytes_per_s: int = 0
    iops: int = 0
    sync_ns: int = 0

    def __bool__(self) -> bool:
        return bool(self.bytes_per_s or self.iops or self.sync_ns)

    @property
    def is_limited(self) -> bool:
        """Whether more bytes take more time."""
        return bool(self.bytes_per_s or self.iops)

    def busy_ns(self, size: int, operations: float | None = None) -> int:
        """Return for how many ns a request of `size` bytes occupies the disk.

        The limits on bytes and on operations per second each give a time, and the longer one counts. By default,
        the request takes one operation for each `OPERATION_BYTES` or part.
        """
        if operations is None:
            # The two negations make the division round up.
            operations = -(-size // OPERATION_BYTES)
        bytes_ns = transfer_ns(size, self.bytes_per_s)
        operations_ns = round(operations * transfer_ns(1, self.iops))
        return max(bytes_ns, operations_ns)


@dataclass(frozen=True, slots=True)
class Card:
    """The limits of an emulated NIC. 0 is no limit."""

    out_bytes_per_s: int = 0
    in_bytes_per_s: int = 0

    def __bool__(self) -> bool:
        return bool(self.out_bytes_per_s or self.in_bytes_per_s)


@dataclass(frozen=True, slots=True)
class DeviceUse:
    """The counters of a `Device`, since the start of its process."""

    bytes: int = 0
    busy_ns: int = 0
    """The time in which at least one request was under way."""
    waits: int = 0
    """Requests that were delivered after an emulated wait."""
    waited_ns: int = 0
    """How long the model made them wait, together."""
    late_ns: int = 0
    """How much later than that this computer delivered them, together."""
    syncing_ns: int = 0
    """The part of `busy_ns` in which a disk moved no data, and only waited for a sync."""

    @property
    def moving_ns(self) -> int:
        """The time in which it moved data."""
        return self.busy_ns - self.syncing_ns


class Device:
    """A disk, or one direction of a NIC or a link. The caller provides any lock."""

    __slots__ = (
        "_busy_ns",
        "_busy_until_ns",
        "_bytes",
        "_late_ns",
        "_moving_ns",
        "_waited_ns",
        "_waits",
        "free_ns",
    )

    def __init__(self) -> None:
        self.free_ns = 0
        """When the data of all requests so far has been moved."""
        self._busy_until_ns = 0
        """The end of the last busy interval. It is after `free_ns` while a disk only waits for a sync."""
        self._busy_ns = 0
        """The total time of moving data or waiting for a sync. `_moving_ns` is only the first of these."""
        self._moving_ns = 0
        self._bytes = 0
        self._waits = 0
        """How many requests were `delivered`. `_waited_ns` is the total delay that the model gave them, and `_late_ns`
        is what the real machine added to that."""
        self._waited_ns = 0
        self._late_ns = 0

    def occupy(self, now: int, size: int, duration_ns: int) -> int:
        """Queue a request of `size` bytes that takes `duration_ns`, after all earlier ones. Return when it ends."""
        self.free_ns = self.keep_busy(max(now, self.free_ns), duration_ns)
        self._bytes += size
        self._moving_ns += duration_ns
        return self.free_ns

    def keep_busy(self, begin_ns: int, duration_ns: int) -> int:
        """Add an interval to the busy time, without delaying other requests. Return the end of the interval.

        Only the part after the end of all earlier intervals is added, so that an overlap does not count twice.
        """
        end_ns = begin_ns + duration_ns
        if end_ns > self._busy_until_ns:
            self._busy_ns += end_ns - max(begin_ns, self._busy_until_ns)
            self._busy_until_ns = end_ns
        return end_ns

    def carry(self, now: int, size: int, rate: int) -> int:
        """Queue bytes on a wire. Return when the last one has left."""
        return self.occupy(now, size, transfer_ns(size, rate))

    def delivered(self, asked_ns: int, due_ns: int, now: int) -> None:
        """Record a completed request: how long the model made it wait, and how late the real machine delivered it.

        The request was made at `asked_ns`, should have completed at `due_ns`, and really completed at `now`.
        """
        self._waits += 1
        self._waited_ns += max(0, due_ns - asked_ns)
        self._late_ns += max(0, now - due_ns)

    def use(self, now: int) -> DeviceUse:
        """Return the counters. Time that is still queued does not count as busy yet."""
        # Both totals grow when a request is queued, so subtract the part that lies in the future.
        moving_ns = self._moving_ns - max(0, self.free_ns - now)
        # Moving data is part of being busy, so `max` keeps the difference, `syncing_ns`, from being negative.
        busy_ns = max(moving_ns, self._busy_ns - max(0, self._busy_until_ns - now))
        return DeviceUse(
            bytes=self._bytes,
            busy_ns=busy_ns,
            waits=self._waits,
            waited_ns=self._waited_ns,
            late_ns=self._late_ns,
            syncing_ns=busy_ns - moving_ns,
        )
