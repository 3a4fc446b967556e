"""An episode with learners: what they serve, how many there may be, and when they are promoted."""

import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from functools import partial

import grpc

from cluster.bench.children import free_ports
from tests.cluster.services.comparison.etcd.client import Client
from tests.cluster.services.comparison.etcd.faults import add_when_healthy
from tests.cluster.services.comparison.etcd.gateway import fetch
from tests.cluster.services.comparison.etcd.stage import staged
from tests.cluster.services.etcd.auth.caller import WAIT_S
from tests.support.children import child_process
from tests.support.waiting import until


@contextmanager
def real_member(name, peer_url, members):
    """Start an etcd that `member add` has announced. Yield its address, and a function that kills it."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    peers = ",".join(f"{one.name or name}={one.peerURLs[0]}" for one in members)
    with tempfile.TemporaryDirectory() as directory:
        command = [
            "etcd", f"--name={name}", f"--data-dir={directory}", f"--initial-cluster={peers}",
            f"--listen-client-urls=http://{address}", f"--advertise-client-urls=http://{address}",
            f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}",
            "--initial-cluster-state=existing",
        ]  # fmt: skip
        with child_process(command, stderr=subprocess.DEVNULL) as process:
            try:
                yield address, lambda: (process.kill(), process.wait())
            finally:
                process.kill()


@contextmanager
def running_learner(stage, node):
    """Add a learner to the stage, and wait until it has all keys. Yield a function that kills it."""
    peer_url, leader = f"http://127.0.0.1:{free_ports(1)[0]}", stage.members[stage.leader]
    added = add_when_healthy(leader, {"peerURLs": [peer_url], "isLearner": True})
    stage.ids[node] = added.member.ID
    with ExitStack() as stack:
        if added.member.name:  # a gateway has started the node itself
            address = until(lambda: stage.cluster.etcd_endpoints().get(node))
            kill = partial(stage.act, "kill", node)
        else:
            address, kill = stack.enter_context(real_member(f"n{node}", peer_url, added.members))
        member = stage.members[node] = stack.enter_context(Client(address, leader.tokens))
        revision = stage.write(stage.leader)
        until(lambda: member.must("Status").header.revision >= revision)
        yield kill


def health_over_grpc(member):
    try:
        return member.channel.unary_unary("/grpc.health.v1.Health/Check")(b"", WAIT_S)
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"


def observations(stage, state, node):
    member = stage.members[node]
    yield from stage.probe(state, node)
    yield f"{state}: snapshot", member.ask("Snapshot")
    yield f"{state}: gRPC's health check", health_over_grpc(member)
    for path in ("/readyz/non_learner", "/readyz?exclude=non_learner"):
        yield f"{state}: {path}", fetch(member.address, path)
    for path in ("kv/put", "watch"):
        yield f"{state}: POST {path}", fetch(member.address, f"/v3/{path}", '{"key": "Yg==", "create_request": {"key": "Yg=="}}')[0]  # fmt: skip


@staged
def learners(stage):
    """A learner joins and is promoted. A second one joins, and dies before its promotion."""
    leader = stage.members[stage.leader]

    def promote(node):
        answer = leader("MemberPromote", ID=stage.ids[node])
        return answer if isinstance(answer, str) else "promoted"

    with running_learner(stage, 4):
        yield from observations(stage, "learner", 4)
        yield "it promotes itself", stage.members[4].ask("MemberPromote", ID=stage.ids[4])
        second = leader("MemberAdd", peerURLs=["unix://second:0"], isLearner=True)
        yield "a second learner", second if isinstance(second, str) else "added"
        until(lambda: promote(4) == "promoted")
        stage.insist(4, "Put", key=b"b")
        yield from observations(stage, "promoted", 4)
        with running_learner(stage, 5) as kill:
            kill()
            yield "promote a dead learner", promote(5)
