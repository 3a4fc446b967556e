"""What the launcher does for a real server before the supervisor starts."""

from __future__ import annotations

from cluster.faults.guests import check_watchable
from cluster.kinds.server import KIND
from cluster.kinds.server.find import spec_for
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram


def fit_spec(spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
    """Return the spec of a cluster of a real server. Raises `UsageError`."""
    assert program.server is not None
    if spec.power_loss:
        check_watchable("power-loss mode", KIND)
    return spec_for(program.server, spec)
