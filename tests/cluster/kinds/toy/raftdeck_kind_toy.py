"""A whole kind of node in one file. Each key lives in the memory of one node, so a kill loses it."""

import argparse
import os
import time
import zlib
from pathlib import Path
from typing import Any, override

import zmq

from cluster.client.types import GetResult, IndefiniteError
from cluster.emulator.hooks import Hooks
from cluster.emulator.kind.protocol import OF_PROCESSES, NodeKind, Words
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.inject.faults import Injector
from cluster.emulator.supervisor.supervision import Supervision
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.inspector import Inspector
from cluster.testing.chaos.profiles import Profile
from cluster.testing.chaos.workloads.requests import Put
from node.config import NodeConfig
from node.kv.commands import OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from node.status.metrics import NodeSnapshot
from node.system.channels import channel_endpoint
from node.system.orphans import die_with_parent
from node.transport.admin import MESSAGE_BYTES_MAX, AdminChannel, Verb, decode_reply, encode_request
from node.transport.sockets import bind_router


class ToyHooks(Hooks):
    """A toy node is an ordinary process, so the emulator's defaults fit."""

    @override
    def supervision_class(self) -> type[Supervision]:
        """Return what the supervisor does for toy nodes."""
        return Supervision

    @override
    def injector_class(self) -> type[Injector]:
        """Return how faults reach toy nodes."""
        return Injector


def load_hooks() -> Hooks:
    """Return the hooks. A larger kind imports them here, so that its declaration loads fast."""
    return ToyHooks()


KIND = NodeKind(
    name="toy",
    title="a toy",
    module="raftdeck_kind_toy",
    load_hooks=load_hooks,
    words=Words(nodes="toy nodes"),
    verbs=OF_PROCESSES,
    scenario_keys=frozenset({"keys"}),
    refused_verbs={"net": "toy nodes never talk to each other"},
)


def serve() -> None:
    """Be a node: answer the supervisor's `status`, and the clients' `put` and `get`."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path)
    parser.add_argument("--parent-pid", type=int)
    given, _ = parser.parse_known_args()
    config, began = NodeConfig.load(given.config), time.monotonic_ns()
    values: dict[bytes, bytes] = {}

    def status(_: object, now: int) -> dict[str, Any]:
        snapshot = NodeSnapshot(config.node, 1, os.getpid(), max(0, now - began))
        return snapshot.encode() | {"at_ns": now, "token": now, "since": 0, "names": [], "rows": []}

    verbs: dict[str, Verb] = {
        "status": status,
        "put": lambda args, _: values.update({args["key"]: args["value"]}),
        "get": lambda args, _: values.get(args["key"]),
    }
    socket = bind_router(zmq.Context.instance(), config.endpoint("admin"), MESSAGE_BYTES_MAX)
    lane = AdminChannel(socket, verbs)
    if die_with_parent(given.parent_pid):
        while True:
            socket.poll(20)
            lane.push(time.monotonic_ns())
            lane.handle_ready(time.monotonic_ns())


class ToyTransport(Transport):
    """Sends each request of the workload to the node that owns its key."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.lanes = [channel_endpoint(cluster.run_dir, n, "admin") for n in cluster.spec.node_ids]

    def call(self, workload: object, client: object, request: Any) -> Outcome | GetResult:
        """Put or get a key."""
        if isinstance(request, Put):
            self.ask("put", key=request.key, value=request.value)
            return Outcome(OutcomeCode.OK, 0)
        value = self.ask("get", key=request.key)
        return GetResult(0, None if value is None else KeyValue(request.key, value, 0, 0, 0))

    def ask(self, verb: str, **args: bytes) -> Any:
        """Send one request, and return its answer."""
        with zmq.Context.instance().socket(zmq.DEALER) as socket:
            socket.linger = 0
            socket.connect(self.lanes[zlib.crc32(args["key"]) % len(self.lanes)])
            socket.send(encode_request(1, verb, args))
            if not socket.poll(1_000):
                raise IndefiniteError("no answer")
            return decode_reply(socket.recv()).payload

    def close(self) -> None:
        """Do nothing: each request has its own socket."""


class ToyInspector(Inspector):
    """Connects the clients of a test."""

    def connect(self) -> Transport:
        """Return the transport."""
        return ToyTransport(self.cluster)


def load_profile(_kind: NodeKind) -> Profile:
    """Return what `raftdeck test` needs for toy nodes."""
    return Profile(inspector=ToyInspector)


if __name__ == "__main__":
    serve()
