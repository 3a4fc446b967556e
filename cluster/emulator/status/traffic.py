"""What the frames say about the traffic of real servers: the operations of a user's clients, and packets."""

from dataclasses import dataclass
from typing import Final

RATE_WINDOW_S: Final = 1.0
LATENCY_WINDOW_S: Final = 2.0
REPORT_S: Final = 2.0
"""An older report of the clients is dropped: their test has ended, or hangs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operations:
    """The operations of some clients. Rates cover the last second, and latencies the last two."""

    answered_per_s: float = 0
    """A refusal that is a valid answer counts here, such as a `cas` that has found another value."""
    errors_per_s: float = 0
    p50_ms: float | None = None
    p99_ms: float | None = None
    """Of the answered operations; None without any."""
    waiting: int = 0
    """The operations that have no answer yet."""
    waiting_ms: float = 0
    """The age of the oldest of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientFigures:
    """What the clients of a running test have recorded in its history."""

    workload: str
    all: Operations
    by_node: dict[str, Operations]
    """By the name of the node that a client belongs to."""
    answered: int = 0
    failed: int = 0
    unknown: int = 0
    """These three count from the start of the test. An operation of unknown outcome may have taken effect."""


@dataclass(frozen=True, slots=True)
class PacketRates:
    """The packets of one node at the switch, over the last second or so."""

    sent_per_s: float
    received_per_s: float
    dropped_per_s: float
    """Those of the sent ones that did not arrive."""
