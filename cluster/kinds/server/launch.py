"""What the launcher does for a real server before the supervisor starts."""

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.emulator.faults.guests import check_watchable
from cluster.emulator.kind.names import load_kind
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.support import refusal
from cluster.kinds.server.find import find_server, spec_for
from cluster.kinds.server.placeholders import Server
from node.config import EntryOption


def host_options(
    server: str | os.PathLike[str],
    args: Sequence[str],
    properties: Mapping[str, object] | None,
    network: str | None = None,
) -> dict[str, EntryOption]:
    """Find a server, and return the options with which a host runs it. Raises `CommandError`."""
    found = find_server(server, args, properties, network)
    if found.network == "packets":
        _check_switch()
    return {"server": json.dumps(msgspec.to_builtins(found))}


def server_in(program: NodeProgram) -> Server:
    """Return the server that `host_options` has found."""
    return msgspec.convert(json.loads(str(program.options["server"])), Server)


def fit_spec(spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
    """Return the spec of a cluster of a real server. Raises `UsageError`."""
    if spec.power_loss:
        check_watchable("power-loss mode", load_kind("server"))
    server, stored = server_in(program), load_spec(spec.data_dir)
    has_switch = server.network == "packets"
    if stored is not None and stored.server == server.name:  # servers store each other's addresses
        had = "packets" if stored.kind.has_switch else "proxy"
        if server.network not in (None, had):
            raise UsageError(
                f"data directory {spec.data_dir}: its servers know each other's addresses on the"
                f" network {had!r}; continue with --network {had}, or choose another --name or --data"
            )
        has_switch = stored.kind.has_switch
    spec = spec_for(server, spec)
    if has_switch:
        _check_switch()
    return replace(spec, kind_name="packets") if has_switch else spec


def _check_switch() -> None:
    if why := refusal():
        raise UnfitEnvironmentError(f"--network packets does not work here: {why}")
