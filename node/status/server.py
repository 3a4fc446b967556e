"""What the host of a real server adds to a node's status."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerSnapshot:
    """A real server tells only a part of what raftdeck's own node does."""

    ready: bool = False
    """Whether it has passed its check of readiness since its start."""
    version: str = ""
    known: tuple[str, ...] = ()
    """The fields of its `GroupSnapshot` that it has reported, and "wal" for the counters of its log."""
    problem: str = ""
    """Why it is not ready, or why its status cannot be read now."""
    has_roles: bool = False
    """Whether its recipe can tell a leader."""
    counted_ns: int = 0
    """The uptime at which the counters of its log were read."""
    bypasses: tuple[str, ...] = ()
    """Its connections to other nodes that go around the proxy, as sentences."""
