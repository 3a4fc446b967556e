"""The lanes of a node and the paths of their sockets. A client needs these, but not the settings in `node.config`."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal, get_args

PeerLane = Literal["control", "data", "snapshot"]
Lane = PeerLane | Literal["client", "admin"]
LANES: Final[tuple[Lane, ...]] = (*get_args(PeerLane), "client", "admin")


def lane_path(run_dir: Path, node: int, lane: Lane) -> Path:
    """Return the socket path of one lane of one node: `RUN_DIR/nI.LANE`."""
    return run_dir / f"n{node}.{lane}"


def lane_endpoint(run_dir: Path, node: int, lane: Lane) -> str:
    """Return the ZeroMQ endpoint of one lane of one node."""
    return f"ipc://{lane_path(run_dir, node, lane)}"
