"""The evidence that a history is not linearizable."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field

from cluster.testing.check.history import Operation
from cluster.testing.check.linearizable.wgl import Stuck


@dataclass(frozen=True, slots=True)
class Counterexample:
    """A key that fails: its operations, the reason, and the longest order that could be found."""

    key: Hashable
    operations: Sequence[Operation]
    reason: str
    culprits: tuple[Operation, ...] = ()
    """The operations that `reason` names."""
    stuck: Stuck | None = None
    name: str = field(default="not-linearizable", kw_only=True)
    """The name of the anomaly."""
