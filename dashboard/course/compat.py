"""Names of earlier releases. `wal.common.moved` leads to them."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dashboard.course.full_raft import Node


def majority(node: Node) -> int:
    """Return how many of the full Raft's voters are a majority."""
    return len(node.voters) // 2 + 1
