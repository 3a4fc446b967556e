"""Decides from a host's readings whether its server can work now.

A server is *ready* while its newest check has passed and is recent. It is *failing* if it was ready once, and then
has failed two checks in a row, or has been silent for long. In between it is neither, and nobody accuses it: the
freeze of a node also spoils the check that was under way, and a slow check is no late check.
"""

from dataclasses import replace
from typing import Final

from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot
from wal.common.quantities import SECOND

STALE_NS: Final = 2 * SECOND
"""An older reading says nothing, unless the checks themselves are slow. The host may have been frozen since."""
ASLEEP_NS: Final = SECOND
"""The host's loop turns twice a second. After a longer gap, the host has not run, so perhaps neither has the server."""


class Health:
    """Times are monotonic ns. The reader's thread calls `note`, and the host's loop the other methods."""

    def __init__(self, blank: NodeSnapshot, started_ns: int) -> None:
        """`blank` is the status of a node that has reported nothing."""
        self._started_ns = self._turned_ns = self._awake_ns = started_ns
        self._newest = replace(blank, server=ServerSnapshot(problem="it is starting")), STALE_NS
        """A reading, whose uptime says when it ended, and for how long it is valid."""
        self._failures = self._leads_since_ns = 0

    def note(self, reading: NodeSnapshot | str, began_ns: int, now_ns: int) -> None:
        """Take the result of a check, or the reason why there is none."""
        before, valid_ns = self._newest
        if isinstance(reading, str):
            reading = _unknown(before, reading)
        assert reading.server is not None
        assert before.server is not None
        if reading.groups:
            leads = reading.groups[0].role == "leader"
            self._leads_since_ns = (self._leads_since_ns or now_ns) if leads else 0
        ready_ns, self._failures = before.server.ready_ns, self._failures + 1
        if reading.server.ready:
            ready_ns, self._failures = reading.server.ready_ns or began_ns, 0
            valid_ns = STALE_NS + (0 if self._awake_ns > began_ns else 2 * (now_ns - began_ns))
        server = replace(
            reading.server,
            ready_ns=ready_ns,
            is_failing=bool(ready_ns) and self._failures > 1,
            leads_since_ns=self._leads_since_ns,
            role_ns=began_ns if reading.groups else 0,
        )
        uptime_ns = now_ns - self._started_ns
        self._newest = replace(reading, server=server, uptime_ns=uptime_ns), valid_ns

    def turn(self, now_ns: int) -> None:
        """Note that the host runs."""
        if now_ns > self._turned_ns + ASLEEP_NS:
            self._awake_ns = now_ns
        self._turned_ns = now_ns

    def status(self, now_ns: int) -> NodeSnapshot:
        """Return what is true now."""
        (reading, valid_ns), uptime_ns = self._newest, max(0, now_ns - self._started_ns)
        assert reading.server is not None
        is_stale = uptime_ns > reading.uptime_ns + valid_ns
        if is_stale and (reading.groups or reading.server.ready):
            reading = _unknown(reading, "it has not answered recently")
        assert reading.server is not None
        server = reading.server
        if is_stale and server.ready_ns and now_ns > self._awake_ns + valid_ns:
            server = replace(server, is_failing=True)
        return replace(reading, uptime_ns=uptime_ns, server=server)


def _unknown(last: NodeSnapshot, problem: str) -> NodeSnapshot:
    """Return the status of a server that does not answer. Its counters stay, so that they never fall."""
    assert last.server is not None
    server = ServerSnapshot(
        ready_ns=last.server.ready_ns,
        is_failing=last.server.is_failing,
        version=last.server.version,
        problem=problem,
    )
    return NodeSnapshot(last.node, last.incarnation, last.pid, 0, wal=last.wal, server=server)
