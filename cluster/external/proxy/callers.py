"""Tells which copy of a user's service is behind a connection. The kernel knows that, so the program stays unchanged."""

import socket
from pathlib import Path

from cluster.common.files.copies import Incarnation, ServiceFiles, Sighting
from node.system.connections import OpenSocket, socket_owners
from node.system.family import Family


class Callers:
    """The clients of one listener, by their ports. For one event loop."""

    def __init__(self, run_dir: Path) -> None:
        self._files = ServiceFiles(run_dir)
        self._incarnations: dict[int, Incarnation] = {}
        self._told: dict[int, set[Sighting]] = {}
        """The sightings of each connection that the file has already."""

    def admit(self, connection: socket.socket, port: int) -> None:
        """Look up the process behind a new connection, which comes from `port`."""
        if (table := self._files.table()) is None:
            return
        running = (entry for entry in table.entries if entry.is_running)
        incarnations = {pid: x.incarnation for x in running for pid in Family(x.keeper).attached()}
        _, own_port = connection.getsockname()
        owner = socket_owners(incarnations, "TCP").pids.get(OpenSocket("TCP", port, own_port), 0)
        if owner:
            self._incarnations[port] = incarnations[owner]
            self._told[port] = set()

    def forget(self, port: int) -> None:
        """Note that a connection has ended."""
        self._incarnations.pop(port, None)
        self._told.pop(port, None)

    def incarnation_at(self, port: int) -> Incarnation | None:
        """Return the incarnation that has a connection; None if the caller is no copy."""
        return self._incarnations.get(port)

    def spares(self, incarnation: Incarnation | None) -> bool:
        """Tell whether faults and the record leave a caller alone, because a service runs and it is no part of that."""
        table = self._files.table()
        return table is not None and table.spares(incarnation)

    def note_sighting(self, port: int, lease: int = 0, ttl_s: int = 0) -> None:
        """Publish that the copy at a port makes requests, or that it holds a lease."""
        if (incarnation := self._incarnations.get(port)) is None:
            return
        if (sighting := Sighting(incarnation, lease, ttl_s)) not in self._told[port]:
            self._told[port].add(sighting)
            self._files.add(sighting)
