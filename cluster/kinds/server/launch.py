"""What the launcher does for a real server before the supervisor starts."""

from __future__ import annotations

from cluster.kinds.server.find import spec_for
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram


def fit_spec(spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
    """Return the spec of a cluster of a real server. Raises `UsageError`."""
    assert program.server is not None
    return spec_for(program.server, spec)
