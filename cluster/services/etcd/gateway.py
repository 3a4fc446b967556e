"""Runs one gateway of etcd's API (`cluster.services.common.gateway_process`). It keeps no state that matters."""

import gc
from typing import Final

from cluster.client.connections import hardware_margin_s
from cluster.client.in_loop import InLoopClient
from cluster.client.types import ClientConfig, UsualWindow
from cluster.services.common.gateway_process import GatewayProcess, serve
from cluster.services.etcd.member import Member
from cluster.services.etcd.server import EtcdServer
from node.limits import MIB

COLLECT_EVERY: Final = 20_000
"""New objects between two runs of the garbage collector. Each of 1,000 open calls has dozens."""


def _server_for(port: GatewayProcess) -> EtcdServer:
    # gRPC hands calls over one by one. With one request in flight, they form larger batches.
    config = ClientConfig(requests_in_flight=UsualWindow(1))
    member = Member(port.node, InLoopClient(port.endpoints, config=config), port.frame)
    member.margin_s = lambda: hardware_margin_s(port.endpoints, MIB)
    return EtcdServer(
        member, port.run_dir, port.faults, port.spec, down_since_ns=port.down_since_ns
    )


if __name__ == "__main__":
    gc.set_threshold(COLLECT_EVERY)
    serve("etcd", _server_for)
