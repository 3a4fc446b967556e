"""What the launcher does for a real server before the supervisor starts."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence

import msgspec

from cluster.faults.guests import check_watchable
from cluster.kinds.server import KIND
from cluster.kinds.server.find import find_server, spec_for
from cluster.kinds.server.placeholders import Server
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from node.config import EntryOption


def host_options(
    server: str | os.PathLike[str], args: Sequence[str], properties: Mapping[str, object] | None
) -> dict[str, EntryOption]:
    """Find a server, and return the options with which a host runs it. Raises `CommandError`."""
    return {"server": json.dumps(msgspec.to_builtins(find_server(server, args, properties)))}


def server_in(program: NodeProgram) -> Server:
    """Return the server that `host_options` has found."""
    return msgspec.convert(json.loads(str(program.options["server"])), Server)


def fit_spec(spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
    """Return the spec of a cluster of a real server. Raises `UsageError`."""
    if spec.power_loss:
        check_watchable("power-loss mode", KIND)
    return spec_for(server_in(program), spec)
