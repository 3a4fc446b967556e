"""What a port sends again, which changes of members it allows, and how many pings."""

import asyncio
import socket
from contextlib import closing, nullcontext
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.types import DefiniteError, IndefiniteError
from cluster.emulator.status.knobs import Knobs
from cluster.services.etcd.calls import Call, Calls
from cluster.services.etcd.forwarding import Forwarder
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.peers import Peers
from node.wire.client import ReplyOrigin, Status

WAIT_S = 60


def frame_of(leader=1, present=(1, 2, 3), voters=(1, 2, 3), term=1, election_ms=1_000):
    part = SimpleNamespace(group=lambda: SimpleNamespace(term=term, leader=leader))
    return SimpleNamespace(
        node=lambda _: part, in_service=lambda: present, learners=tuple, voters=lambda: voters,
        knobs=Knobs(election_ms_min=election_ms),
    )  # fmt: skip


class Failover:
    """The client of n2. The first request fails at n1, and then the replies of n2 name n3 as the leader."""

    def __init__(self, error=None):
        self.error, self.sent = error, []

    def last_origin(self, node):
        return ReplyOrigin(1, 0, 3, 2) if self.sent else None

    async def submit(self, operation, timeout, node):
        self.sent.append(node)
        if node == 1:
            raise self.error
        return "done"

    def run(self, call, timeout_s=WAIT_S, leader=1):
        async def story():
            forwarder = Forwarder(2, self)
            forwarder.see(frame_of(leader, election_ms=1000 * WAIT_S))
            forwarder.timeout_s = timeout_s
            return await call(forwarder)

        return asyncio.run(story())


@pytest.mark.parametrize(
    "error",
    [
        DefiniteError(status=Status.UNREACHABLE),
        IndefiniteError(status=Status.LEAD_LOST),
        IndefiniteError(status=Status.NOT_LEADER),
    ],
)
def test_a_write_is_lost_with_its_leader_but_a_renewal_is_repeated(error):
    client = Failover(error)
    with pytest.raises(CallError, match="timed out, possibly due to previous leader failure"):
        client.run(lambda forwarder: forwarder.propose(None), 0.01)
    assert client.sent == [1]
    assert Failover(error).run(lambda forwarder: forwarder.ask_leader(None)) == "done"


def test_a_write_follows_a_leader_that_has_handed_over():
    assert (
        Failover(DefiniteError(status=Status.NOT_LEADER)).run(lambda x: x.propose(None)) == "done"
    )


def test_a_full_disk_is_no_timeout():
    with pytest.raises(DefiniteError):
        Failover(DefiniteError(status=Status.DISK_FULL)).run(lambda x: x.propose(None))


def test_a_write_that_never_finds_a_leader_gets_the_error_of_go():
    with pytest.raises(CallError, match="context deadline exceeded"):
        Failover().run(lambda forwarder: forwarder.propose(None), 0.01, leader=0)


def test_only_the_read_that_spans_an_election_fails():
    async def story(forwarder):
        with pytest.raises(CallError, match="leader changed"):
            await forwarder.read(client.submit(None, 0, 2))
        forwarder.see(frame_of(leader=0))  # older than the reply
        assert forwarder.has_leader()
        return await forwarder.read(client.submit(None, 0, 2))

    client = Failover()
    assert client.run(story) == "done"


def test_a_late_frame_from_the_election_does_not_hide_the_change_of_leader():
    async def reading(forwarder):
        await client.submit(None, 0, 2)
        assert forwarder.has_leader()  # as another call would ask
        forwarder.see(frame_of(leader=0, term=2))

    client = Failover()
    with pytest.raises(CallError, match="leader changed"):
        client.run(lambda forwarder: forwarder.read(reading(forwarder)))


@pytest.mark.parametrize(
    ("voters", "present", "now", "adds", "removes"),
    [(3, 3, 5, True, [1, 2, 3]), (3, 3, 4, False, []), (3, 2, 5, False, [3]), (1, 1, 0, True, []),
     (2, 2, 5, True, [1, 2]), (5, 4, 5, True, [1, 2, 3, 4, 5]), (5, 3, 5, False, [4, 5])],
)  # fmt: skip
def test_members_change_only_among_steady_peers(voters, present, now, adds, removes):
    peers, nodes = Peers(1), range(1, voters + 1)
    peers.see(frame_of(present=nodes[:present], voters=nodes), 0)
    assert peers.allows_adding(now) == adds
    assert [node for node in nodes if peers.allows_removing(node, now)] == removes


@pytest.mark.parametrize(
    ("name", "fields", "is_served"),
    [("Status", {}, True), ("Snapshot", {}, True), ("Range", {"serializable": True}, True),
     ("Range", {}, False), ("Put", {}, False), ("MemberList", {}, False), ("Watch", {}, False)],
)  # fmt: skip
def test_a_learner_serves_only_its_status_snapshots_and_serializable_reads(name, fields, is_served):
    async def serve(*_):
        return "served"

    calls = Calls(SimpleNamespace(is_learner=True), strict=False)
    for service in pb.DESCRIPTOR.services_by_name.values():
        calls.add(service, SimpleNamespace(**{name: serve}))
    (method,) = (one for one in calls.methods.values() if one.name == name)
    with nullcontext() if is_served else pytest.raises(CallError, match="for learner"):
        assert asyncio.run(calls.run(Call(method, method.request_type(**fields)))) == "served"


@pytest.mark.process
@pytest.mark.long(3)
def test_a_port_refuses_foreign_hosts_and_frequent_pings_and_does_not_split_a_backlog(home):
    spec = ClusterSpec("harsh", home / "data", 1, etcd=True, etcd_port=0)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        address = cluster.etcd_endpoints()[1]
        for host, status in (("other.example", 403), ("etcd.localhost:2379", 200)):
            with closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
                connection.request("GET", "/version", headers={"Host": host})
                assert connection.getresponse().status == status
        with grpc.insecure_channel(address) as channel:
            for _ in range(6):
                stubs.KVStub(channel).Put(pb.PutRequest(key=b"k", value=bytes(10**6)), WAIT_S)
            request = pb.WatchRequest(create_request={"key": b"k", "start_revision": 1})
            with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
                list(stubs.WatchStub(channel).Watch(iter([request]), WAIT_S))
        settings, ping = b"\0\0\0\4" + bytes(5), b"\0\0\x08\6" + bytes(13)
        with (
            socket.create_connection(address.split(":"), WAIT_S) as link,
            link.makefile("rb") as answer,
        ):
            link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + 4 * ping)
            assert b"too_many_pings" in answer.read()
