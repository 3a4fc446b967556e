"""The flags of a workload, checked before a cluster starts."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from cluster.testing.chaos.workloads.catalog import CLIENT_API, FOLDERS, Catalog
from cluster.testing.check.data_types.cycles import Consistency

_WORKLOADS: Final[Catalog[Any]] = Catalog(*FOLDERS)  # their base class imports this module
_OF_CLIENTS: Final[Catalog[Any]] = Catalog(CLIENT_API)
TOPOLOGIES: Final = ("grid", "line", "total", "tree", "tree2", "tree3", "tree4")
_DEFAULT_MODELS: Final = (Consistency.STRICT.value,)


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The settings of one run of a workload. A wrong one raises ValueError, which names its flag."""

    workload: str
    nodes: tuple[str, ...]
    concurrency: int | None = None
    """Clients in all; by default one for each node."""
    seed: int = 1
    topology: str = "grid"
    latency_ms: float = 0.0
    """The mean latency between nodes, on which the timeout of lin-kv depends."""
    timeout_s: float | None = None
    consistency_models: tuple[str, ...] = _DEFAULT_MODELS
    availability: float | None = None
    """The share of the operations that must be served."""
    key_count: int | None = None
    """Keys in use at one time."""
    max_txn_length: int = 4
    max_writes_per_key: int = 16
    retries: bool = False
    keys: int = 5
    skew: float = 0
    value_bytes: tuple[int, ...] = (100,)
    input: str = ""
    api: str = "raftdeck"
    prefix: bytes = b"test/"
    """All keys in raftdeck's own store begin with this."""
    answer_s: float = 0
    """What emulated hardware adds to a request."""

    def __post_init__(self) -> None:
        """Check every setting."""
        if self.workload not in self._known:
            _one_of("--workload", self.workload, list(self._known))
        _one_of("--topology", self.topology, TOPOLOGIES)
        if not self.nodes:
            raise ValueError("--node-count 0: a workload needs at least one node")
        for name in ("concurrency", "key_count", "max_txn_length", "max_writes_per_key"):
            if (value := getattr(self, name)) is not None and value < 1:
                raise ValueError(f"--{name.replace('_', '-')} {value}: it must be at least 1")
        if self.availability is not None and not 0 <= self.availability <= 1:
            raise ValueError(f"--availability {self.availability}: give `total`, or 0 to 1")
        if self.consistency_models != _DEFAULT_MODELS:
            self._check_models()

    @property
    def _known(self) -> Catalog[Any]:
        return _OF_CLIENTS if self.api == CLIENT_API else _WORKLOADS

    def _check_models(self) -> None:
        known = [level.value for level in self._known[self.workload].levels]
        for name in self.consistency_models or ("",):
            if name not in known:
                others = (other for other, workload in _WORKLOADS.items() if workload.levels)
                choice = f"choose from {', '.join(known)}"
                raise ValueError(
                    f"--consistency-models: raftdeck cannot check {name!r} for {self.workload};"
                    f" {choice if known else 'the flag applies to ' + ' and '.join(others)}"
                )

    @property
    def model(self) -> str:
        """The model of `raftdeck check` that judges the history."""
        return str(self._known[self.workload].model)

    @property
    def consistency(self) -> Consistency:
        """The strongest of the consistency models, which implies the others."""
        return max(map(Consistency, self.consistency_models), key=list(Consistency).index)


def _one_of(flag: str, value: str, known: Sequence[str]) -> None:
    if value not in known:
        raise ValueError(f"{flag} {value!r} is unknown; choose from {', '.join(known)}")


def neighbours(topology: str, nodes: Sequence[str]) -> dict[str, list[str]]:
    """Return the neighbours of each node in one of `TOPOLOGIES`. Every link goes both ways."""
    width = math.ceil(math.sqrt(len(nodes)))

    def is_linked(low: int, high: int) -> bool:
        if topology == "grid":
            return high - low == width or (high - low == 1 and high % width != 0)
        if topology == "line":
            return high - low == 1
        return topology == "total" or (high - 1) // int(topology.removeprefix("tree") or 2) == low

    return {
        node: [other for b, other in enumerate(nodes) if a != b and is_linked(min(a, b), max(a, b))]
        for a, node in enumerate(nodes)
    }
