"""The hardware of a plan, and how a seed draws it."""

from dataclasses import dataclass
from typing import Final, override

from node.hardware.machines import Hardware
from node.hardware.notation import read_hardware, texts_of
from wal.faults.draws import Stream

_DISKS: Final = ("", "5ms", "1MB/s", "100iops,10ms", "2MB/s,500iops,2ms", "1ms;n1=500kB/s,20ms")
_CARDS: Final = ("", "1MB/s", "250kB/s", "out:250kB/s,in:2MB/s", "10MB/s;n1=200kB/s")
_REGIONS: Final = ("", "us,eu", "us,eu,asia", "us,eu,asia", "us:2,eu:2,asia:1", "us:3,eu:1")
_ROUND_TRIPS: Final = ("", "10ms", "40ms,us:us=2ms")


@dataclass(frozen=True, slots=True)
class Machines:
    """From `at_ns` on, the nodes have the hardware of these texts (`node.hardware.notation`). Healing keeps it."""

    at_ns: int = 0
    disk: str = ""
    nic: str = ""
    regions: str = ""
    round_trips: str = ""
    client_region: str = ""

    @override
    def __str__(self) -> str:
        return ", ".join(f"{name} {x}" for name, x in texts_of(self).items() if x) or "the host's"

    @property
    def hardware(self) -> Hardware:
        """What the texts describe. Raises ValueError."""
        return read_hardware(**texts_of(self))


def draw_machines(seed: int, safety_ns: int) -> tuple[Machines, ...]:
    """Draw the first hardware, and up to two changes of it."""
    stream, drawn = Stream(seed, "machines"), []
    changes = sorted(stream.between(1, safety_ns) for _ in range(stream.pick((0, 0, 1, 2))))
    for at_ns in (0, *changes):
        disk, card, regions = map(stream.pick, (_DISKS, _CARDS, _REGIONS))
        trips, client = (regions and stream.pick(x) for x in (_ROUND_TRIPS, ("", "eu")))
        drawn.append(Machines(at_ns, disk, card, regions, trips, client))
    return tuple(drawn)
