"""What the gateways and the supervisor know of a user's service, while a test runs one (`cluster.testing.service`).

A service has one or more *copies*. Each start of a copy is an *incarnation*, and all its processes descend from one *keeper*.

RUN_DIR/service.json    the `CopyTable`, which the test writes. It exists only while faults spare all other clients.
RUN_DIR/service.seen    a line for each `Sighting`, which the gateways append
"""

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

COPIES_MAX: Final = 16
START_S: Final = 10.0
"""So long may a copy take for its first request, before raftdeck goes on without it."""
TERM_GRACE_S: Final = 10.0
"""From SIGTERM until SIGKILL, as in Docker."""
_TABLE: Final = "service.json"
_SIGHTINGS: Final = "service.seen"


class Incarnation(NamedTuple):
    """One start of a copy."""

    copy: int
    serial: int
    """It counts the starts of all copies."""


class Entry(msgspec.Struct, frozen=True):
    """A copy, with its newest incarnation."""

    incarnation: Incarnation
    keeper: int
    """The pid of the ancestor of its processes."""
    is_running: bool = True
    is_leaving: bool = False
    """Whether its service is being shut down. It then gets no more faults."""


class CopyTable(msgspec.Struct, frozen=True):
    """The copies of all services."""

    entries: tuple[Entry, ...] = ()
    skips_waits: bool = False
    """Whether Kafka's groups wait neither for a dead member, nor for more members than there are copies."""

    def running(self, incarnation: Incarnation | None) -> Entry | None:
        """Return the entry of an incarnation; None if it has ended."""
        return next(
            (x for x in self.entries if x.incarnation == incarnation and x.is_running), None
        )

    def entry_of(self, copy: int) -> Entry | None:
        """Return the entry of a copy; None if its service has ended."""
        return next((entry for entry in self.entries if entry.incarnation.copy == copy), None)

    def spares(self, incarnation: Incarnation | None) -> bool:
        """Tell whether faults leave a client alone. None stands for one that is no copy."""
        entry = None if incarnation is None else self.entry_of(incarnation.copy)
        return entry is None or entry.is_leaving


class Sighting(msgspec.Struct, frozen=True):
    """An incarnation has made its first request, or has been granted or has renewed a lease of etcd."""

    incarnation: Incarnation
    lease: int = 0
    ttl_s: int = 0


class ServiceFiles:
    """The two files of one cluster. For any thread."""

    def __init__(self, run_dir: Path) -> None:
        self._table = run_dir / _TABLE
        self._sightings = run_dir / _SIGHTINGS

    def table(self) -> CopyTable | None:
        """Return the table; None without a service."""
        try:
            return msgspec.json.decode(self._table.read_bytes(), type=CopyTable)
        except OSError:
            return None

    def publish(self, table: CopyTable) -> None:
        """Replace the table. Raises OSError."""
        temporary = self._table.with_name(f"{_TABLE}.new")
        temporary.write_bytes(msgspec.json.encode(table))
        temporary.replace(self._table)

    def remove(self) -> None:
        """Let faults hit all clients again."""
        self._table.unlink(missing_ok=True)
        self._sightings.unlink(missing_ok=True)

    def add(self, sighting: Sighting) -> None:
        """Append a sighting. Without a free descriptor, as under `node descriptors`, it is left out."""
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
        with (
            contextlib.suppress(OSError),
            open(os.open(self._sightings, flags, 0o600), "wb", 0) as file,
        ):
            file.write(msgspec.json.encode(sighting) + b"\n")

    def sightings(self) -> list[Sighting]:
        """Return all sightings, oldest first."""
        try:
            lines, _, _unfinished = self._sightings.read_bytes().rpartition(b"\n")
        except FileNotFoundError:
            return []
        return msgspec.json.Decoder(Sighting).decode_lines(lines)

    def leases(self) -> dict[int, Sighting]:
        """Return the newest sighting for each lease. A later incarnation can take a lease over by renewing it."""
        return {sighting.lease: sighting for sighting in self.sightings() if sighting.lease}
