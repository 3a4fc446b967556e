"""Runs one port of etcd's API (`cluster.gateways.ports`). It keeps no state that matters."""

from __future__ import annotations

import gc
from typing import Final

from cluster.client.api import SLOW_TIMEOUT_S, TIMEOUT_S
from cluster.client.connections import hardware_margin_s
from cluster.client.in_loop import InLoopClient
from cluster.client.types import ClientConfig, UsualWindow
from cluster.gateways.etcd.member import Member
from cluster.gateways.etcd.server import EtcdServer
from cluster.gateways.ports import Port, serve
from node.limits import MIB

COLLECT_EVERY: Final = 20_000
"""New objects between two runs of the garbage collector. Each of 1,000 open calls has dozens."""


def _server_for(port: Port) -> EtcdServer:
    election_ms = port.spec.timers.election_ms_min if port.spec.realistic else 0
    usual_s = SLOW_TIMEOUT_S if port.endpoints.slow else TIMEOUT_S
    timeout_s = usual_s + 2 * election_ms / 1000  # as etcd: 7 s by default
    # gRPC hands calls over one by one. With one request in flight, they form larger batches.
    config = ClientConfig(requests_in_flight=UsualWindow(1))
    client = InLoopClient(port.endpoints, timeout_s, config)
    member = Member(port.node, client, port.frame, timeout_s=timeout_s, election_ms=election_ms)
    member.margin_s = lambda: hardware_margin_s(port.endpoints, MIB)
    return EtcdServer(
        member, port.run_dir, port.faults, port.spec, down_since_ns=port.down_since_ns
    )


if __name__ == "__main__":
    gc.set_threshold(COLLECT_EVERY)
    serve("etcd", _server_for)
