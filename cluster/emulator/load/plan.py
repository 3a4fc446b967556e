"""What a run of the load generator (`cluster.emulator.load.run`) is to do, and its limits."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cluster.client.types import ReadMode
    from cluster.emulator.load.arrivals import PoissonArrivals
    from cluster.emulator.load.workload import Workload

OUTSTANDING_MAX: Final = 16_384
"""A quarter of the operations that a client can hold (65,536)."""
OPEN_BYTES_MAX: Final = 16 << 20
"""An open loop submits no more while its pending puts have this size. A leader sends no more than this ahead."""
CLOSED_BYTES_MAX: Final = 256 << 20
"""The same for a closed loop, whose caller has chosen the concurrency: 64 of the largest values."""


@dataclass(frozen=True, slots=True)
class LoadPlan:
    """The workload, concurrency and length of a run. It ends when `seconds` or `operations` are reached."""

    workload: Workload
    outstanding: int = 64
    read_percent: int = 0
    seconds: float | None = None
    operations: int | None = None
    timeout_s: float = 5.0
    seed: int = 1
    bulk: int = 1
    """Operations that are submitted together (`put_many`, `get_many`); ≤ `outstanding`."""
    rate: float | None = None
    """Operations per second, in an open loop. None: a closed loop."""
    mode: ReadMode | None = None
    """What the reads promise. None: linearizable."""
    existing: Sequence[bytes] = ()
    """Keys that can be read before this run has written any."""
    is_ceiling: bool = field(default=False, kw_only=True)
    """Whether `rate` only limits a closed loop. Then a stall leaves no backlog, and latencies count from submission."""
    reads_apart: bool = field(default=False, kw_only=True)
    """Whether each read is a single get that only the observer times. It needs a `bulk` of 1."""
    arrivals: PoissonArrivals | None = field(default=None, kw_only=True)
    """Replaces the even intervals of `rate`. It needs a `bulk` of 1 too."""
    is_adaptive: bool = field(default=False, kw_only=True)
    """Whether to keep only as many operations pending as the cluster has acknowledged, on average, in half of the
    timeout. In an overload, further ones would time out in the client's queue."""

    def __post_init__(self) -> None:
        """Check that a bulk fits into `outstanding`, and that random arrivals have a `rate` and no bulks."""
        assert 1 <= self.bulk <= self.outstanding
        assert self.arrivals is None or (self.rate and self.bulk == 1)

    @property
    def pending_bytes_max(self) -> int:
        """The load submits no more while its pending puts have this size."""
        is_open = self.rate is not None and not self.is_ceiling
        return OPEN_BYTES_MAX if is_open else CLOSED_BYTES_MAX

    @property
    def fitting_bulk(self) -> int:
        """The bulk size to use: `bulk`, reduced so that a bulk of average values fits into `pending_bytes_max`."""
        fitting = self.pending_bytes_max * self.workload.items // max(1, self.workload.value_bytes)
        return max(1, min(self.bulk, fitting))
