"""The leaders of a real etcd and of a realistic raftdeck die and freeze. Their clients see the same kinds of errors."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

from cluster import ClusterSpec, LocalCluster
from cluster.bench.children import wait_until
from cluster.bench.peers.etcd import find_etcd
from cluster.bench.peers.speed import EtcdSide

pytestmark = [
    pytest.mark.process,
    pytest.mark.long("programs"),
    pytest.mark.skipif(find_etcd() is None, reason="not installed: etcd"),
]
WAIT_S = 60
TIMED_OUT, CHANGED, NO_LEADER, UNHEALTHY = (
    {f"UNAVAILABLE etcdserver: {text}"}
    for text in ("request timed out", "leader changed", "no leader", "unhealthy cluster")
)
EXPECTED = {
    "kill": {"put": TIMED_OUT, "get": CHANGED},
    "one is dead": {"add": UNHEALTHY, "remove": UNHEALTHY},
    "pause": {"put": TIMED_OUT, "get": CHANGED, "renew": TIMED_OUT},
    "no quorum": {
        "put": {"UNKNOWN context deadline exceeded"}, "get": TIMED_OUT, "renew": NO_LEADER, "watch": NO_LEADER,
    },
}  # fmt: skip


def error_of(call):
    """The cause that etcd guesses after a comma depends on how long the election takes."""
    try:
        call(timeout=WAIT_S)
    except grpc.RpcError as error:
        return {f"{error.code().name} {error.details().partition(',')[0]}"}
    return set()


def errors_of(calls, during=lambda: None):
    """Repeat each call in a thread of its own, at least once."""
    done = threading.Event()

    def repeat(call):
        found = error_of(call)
        while not done.wait(0.02):
            found |= error_of(call)
        return found

    with ThreadPoolExecutor(len(calls)) as pool:
        results = pool.map(repeat, calls.values())
        try:
            during()
        finally:
            done.set()
        return {name: found for name, found in zip(calls, results, strict=True) if found}


def calls_of(channel):
    kv, leases = stubs.KVStub(channel), stubs.LeaseStub(channel)
    lease = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=600), WAIT_S, wait_for_ready=True).ID
    renewal = pb.LeaseKeepAliveRequest(ID=lease)
    return {
        "put": partial(kv.Put, pb.PutRequest(key=b"k")),
        "get": partial(kv.Range, pb.RangeRequest(key=b"k")),
        "stale get": partial(kv.Range, pb.RangeRequest(key=b"k", serializable=True)),
        "renew": lambda timeout: list(leases.LeaseKeepAlive(iter([renewal]), timeout)),
        "leases": partial(leases.LeaseLeases, pb.LeaseLeasesRequest()),
    }


def story(system):
    """Yield the errors that the client of a follower sees in each situation."""

    addresses = system.etcd_endpoints()

    def act(verb, node):
        system.act(verb, f"n{node}")

    def status():
        return stubs.MaintenanceStub(channel).Status(pb.StatusRequest(), WAIT_S)

    def fail_over():
        old = status().leader
        act(verb, leader)
        wait_until(lambda: status().leader not in (0, old), "no new leader")

    def watch(timeout):
        request = pb.WatchRequest(create_request={"key": b"k"})
        list(stubs.WatchStub(channel).Watch(iter([request]), timeout, [("hasleader", "true")]))

    for verb in ("kill", "pause"):
        wait_until(lambda: len(system.frame().following()) == 3, "a member has no leader")
        leader = wait_until(lambda: system.frame().leader(), "no leader")
        own, third = (node for node in addresses if node != leader)
        with grpc.insecure_channel(addresses[own]) as channel:
            calls, members = calls_of(channel), stubs.ClusterStub(channel)
            yield verb, errors_of(calls, fail_over)
            if verb == "kill":
                changes = {
                    "add": partial(
                        members.MemberAdd, pb.MemberAddRequest(peerURLs=["unix://new:0"])
                    ),
                    "remove": partial(
                        members.MemberRemove, pb.MemberRemoveRequest(ID=status().header.member_id)
                    ),
                }
                yield "one is dead", errors_of(changes)
                act("start", leader)
            else:
                act("kill", third)
                assert error_of(watch) == NO_LEADER
                yield "no quorum", errors_of({**calls, "watch": watch})


def test_clients_see_the_errors_of_etcd_when_leaders_die_and_freeze(home):
    spec = ClusterSpec("harsh", home / "data", etcd=True, etcd_port=0, realistic=True)
    with (
        LocalCluster.launch(spec) as cluster,
        EtcdSide(home / "etcd", proxies=True) as side,
        ThreadPoolExecutor() as pool,
    ):
        cluster.wait_ready(WAIT_S)
        theirs = pool.submit(dict, story(side.cluster))
        assert dict(story(cluster)) == theirs.result() == EXPECTED
