"""What every list of nodes needs: their order, and which of them have no log."""

from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame


def listed(frame: ClusterFrame) -> tuple[NodeFrame, ...]:
    """Return the nodes in the order of their names, so a program's n0 comes first."""
    digit = frame.names.digit
    return tuple(sorted(frame.nodes, key=lambda node_frame: digit(node_frame.node)))


def lacks_wal(node_frame: NodeFrame, kind: NodeKind | None = None) -> bool:
    """Tell whether a node is known not to have used the service `wal`, whose log is created on demand."""
    is_on_demand = kind is None or kind.logs_on_demand
    return is_on_demand and node_frame.snapshot is not None and not node_frame.snapshot.wal.segments
