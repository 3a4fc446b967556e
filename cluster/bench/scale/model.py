"""What a put costs, as a function of nodes, batch and value size.

Every cost has the same form. It has a part per batch, a part per put and a part per KiB, and each follower
adds such parts too:

    cost = a / batch + b + c × KiB + followers × (d / batch + e × KiB)

The weights are fitted so that the squares of the relative errors are smallest. None may be negative.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import mul
from typing import Final

from cluster.bench.replication.bare_pipe import KEY_BYTES
from node.kv.commands import VIEW_BYTES_MIN
from node.limits import KIB

TERMS: Final = ("per batch", "per put", "per KiB", "per batch and follower", "per KiB and follower")
COSTS: Final[Mapping[str, Sequence[int]]] = {
    "leader_us": (0, 1, 2, 3, 4),
    "follower_us": (0, 1, 2),
    "client_us": (0, 1, 2),
    "written_bytes": (0, 1, 2),
    "messages": (3,),
}
"""The fitted costs, each with the places of its terms. Written bytes are those of one node's log."""
_SWEEPS: Final = 2_000


@dataclass(frozen=True, slots=True)
class LoadCase:
    """A load. `batch`: puts in a request."""

    nodes: int
    batch: int
    value_bytes: int

    @property
    def terms(self) -> tuple[float, ...]:
        """What each weight is multiplied by."""
        followers, kib = self.nodes - 1, self.value_bytes / KIB
        return 1 / self.batch, 1, kib, followers / self.batch, followers * kib

    @property
    def copied_bytes(self) -> int:
        """Bytes that processors copy for one put. They are counted from the code, and not measured.

        The client joins a request, and copies it for ZeroMQ. For each node, the kernel copies it
        into and out of a socket, and into the page cache. A small value is copied twice when it is applied.
        """
        per_node = 5 if self.value_bytes < VIEW_BYTES_MIN else 3
        return (2 + self.nodes * per_node) * (KEY_BYTES + self.value_bytes)


def cost_of(weights: Sequence[float], shape: LoadCase) -> float:
    """Return the cost of one put."""
    return float(sum(map(mul, weights, shape.terms, strict=False)))


def fit(points: Sequence[tuple[LoadCase, float]], places: Sequence[int]) -> list[float]:
    """Return a weight for each term, from measured costs above 0. Those outside of `places` stay 0.

    This is least squares by coordinate descent: each step makes one weight best for the others.
    """
    columns = {place: [shape.terms[place] / cost for shape, cost in points] for place in places}
    weights, missing = [0.0] * len(TERMS), [1.0] * len(points)
    for _ in range(_SWEEPS):
        for place, column in columns.items():
            best = sum(map(mul, column, missing, strict=False)) / (
                sum(map(mul, column, column, strict=False)) or 1
            )
            step = max(best, -weights[place])
            weights[place] += step
            missing = [left - step * x for left, x in zip(missing, column, strict=True)]
    return weights
