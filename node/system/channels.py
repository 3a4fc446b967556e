"""The channels of a node and the paths of their sockets. A client needs these, but not the settings in `node.config`."""

from pathlib import Path
from typing import Final, Literal, get_args

PeerChannel = Literal["control", "data", "snapshot"]
Channel = PeerChannel | Literal["client", "admin"]
CHANNELS: Final[tuple[Channel, ...]] = (*get_args(PeerChannel), "client", "admin")


def channel_path(run_dir: Path, node: int, channel: Channel) -> Path:
    """Return the socket path of one channel of one node: `RUN_DIR/nI.CHANNEL`."""
    return run_dir / f"n{node}.{channel}"


def channel_endpoint(run_dir: Path, node: int, channel: Channel) -> str:
    """Return the ZeroMQ endpoint of one channel of one node."""
    return f"ipc://{channel_path(run_dir, node, channel)}"
