"""What a node reports about its catch-up with its groups: the phases, and how far the present one is.

A node answers no request until it has read its files. If that takes long, it keeps its report in `progress_path`.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

STARTING: Final = "starting"
READING_WAL: Final = "reading WAL"
READING_SNAPSHOT: Final = "reading snapshot"
WAITING: Final = "waiting for a leader"
REPLAYING_WAL: Final = "replaying WAL"
WAITING_FOR_SNAPSHOT: Final = "waiting for a snapshot"
FETCHING_SNAPSHOT: Final = "fetching snapshot"
LOADING_SNAPSHOT: Final = "loading snapshot"
FETCHING_ENTRIES: Final = "fetching entries"
PHASES: Final = (
    STARTING, READING_WAL, READING_SNAPSHOT, WAITING, REPLAYING_WAL, WAITING_FOR_SNAPSHOT, FETCHING_SNAPSHOT,
    LOADING_SNAPSHOT, FETCHING_ENTRIES,
)  # fmt: skip
"""In their usual order. A node may leave out a phase, or enter it several times."""


@dataclass(frozen=True, slots=True)
class ReturnPhase:
    """The time that a returning node has spent in one phase, and what it did there, in all of its groups."""

    name: str
    ns: int = 0
    bytes: int = 0
    entries: int = 0

    @property
    def bytes_per_s(self) -> float | None:
        """The mean rate; None if the phase has moved no data."""
        return self.bytes * 1e9 / self.ns if self.bytes and self.ns else None


@dataclass(frozen=True, slots=True)
class ReturnSnapshot:
    """The newest return of a process. Number 1 is its start."""

    number: int
    began_ns: int
    """On the monotonic clock of the node's machine."""
    phases: tuple[ReturnPhase, ...]
    phase: str = ""
    """The present phase; empty once the node has caught up."""
    share: float | None = None
    """How much of that phase is done, from 0 to 1; None if unknown."""
    snapshots: int = 0
    """How many it has fetched."""


def progress_path(run_dir: Path, node: int) -> Path:
    """Return the file with the process id and the `ReturnSnapshot` of a starting node, as a JSON array."""
    return run_dir / f"n{node}.starting"
