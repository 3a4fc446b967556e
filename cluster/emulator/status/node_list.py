"""What every list of nodes needs: their order, and which of them have no log."""

from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame


def listed(frame: ClusterFrame) -> tuple[NodeFrame, ...]:
    """Return the nodes in the order of their names. A user's program has an n0, which is stored last but listed first."""
    digit = frame.names.digit
    return tuple(sorted(frame.nodes, key=lambda node_frame: digit(node_frame.node)))


def lacks_wal(node_frame: NodeFrame, kind: NodeKind | None = None) -> bool:
    """Tell whether a node is known to have no write-ahead log yet.

    A user's program gets a log only when it first uses the service `wal`. Without `kind`, assume such a program.
    """
    is_on_demand = kind is None or kind.logs_on_demand
    return is_on_demand and node_frame.snapshot is not None and not node_frame.snapshot.wal.segments
