"""What a port accepts and refuses, and what `--no-strict` lifts. No process runs: the member is a machine in memory."""

import asyncio

import pytest
from aetcd.rpc import rpc_pb2 as pb

from cluster.client.types import FOLLOWER
from cluster.services.etcd import alarms
from cluster.services.etcd.calls import Call, Calls
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.services import Services
from node.kv.model import Compact, Put, Select
from tests.support.replicas import Replicas

GET = {"request_range": {"key": b"k"}}
STALE_GET = {"request_range": {"key": b"k", "serializable": True}}


class Machine:
    """Stands in for a `Member`."""

    ask_about_lease = Member.ask_about_lease
    is_learner, node = False, 1

    def __init__(self) -> None:
        self.replicas = Replicas()
        self.replicas.do(Put(b"k", b"1"))
        self.has_leader, self.leaderless = True, asyncio.Event()
        self.until_leaderless = self.leaderless.wait
        self.before_a_range = lambda: None

    def header(self, revision=0):
        return {"revision": revision}

    async def as_proposal(self, read):
        return await read()

    async def write(self, request):
        if not self.has_leader:
            raise TimeoutError
        return self.replicas.do(request)

    async def read(self, request, mode=FOLLOWER):
        if mode is FOLLOWER and not self.has_leader:
            raise TimeoutError
        if isinstance(request, Select):
            self.before_a_range()
        return self.replicas.read(request)


@pytest.fixture
def member():
    return Machine()


@pytest.fixture
def ask(member, tmp_path):
    def run(path, request, *, strict=True, **more):
        calls = Calls(member, strict=strict)
        Services(member, tmp_path, strict=strict).add_to(calls)
        method = calls.methods[f"/etcdserverpb.{path}"]
        sent = request if method.takes_stream else method.request_type(**request)
        return asyncio.run(asyncio.wait_for(calls.run(Call(method, sent, **more)), 30))

    return run


def nest(*ops):
    return {"request_txn": {"success": ops}}


@pytest.mark.parametrize(
    ("path", "request_", "code", "details"),
    [
        ("KV/Put", {"key": b"k", "value": bytes(1_572_864)}, "INVALID_ARGUMENT", "etcdserver: request is too large"),
        ("KV/Put", {"key": b"k", "value": bytes(3 << 20)}, "RESOURCE_EXHAUSTED", "grpc: received message larger than max (3145736 vs. 2097152)"),
    ],
)  # fmt: skip
def test_only_a_strict_port_has_the_size_limits_of_etcd(ask, path, request_, code, details):
    with pytest.raises(CallError) as caught:
        ask(path, request_)
    assert (caught.value.code.name, caught.value.details) == (code, details)
    assert ask(path, request_, strict=False).header.revision


@pytest.mark.parametrize(
    ("path", "request_", "details"),
    [
        ("KV/Txn", {"success": [*[GET] * 63, nest(*[GET] * 65)]}, "too many operations"),
        ("KV/Range", {"key": b"k", "sort_order": 7}, "invalid sort option"),
        ("Cluster/MemberAdd", {"peerURLs": ["n4"]}, "member URLs are invalid"),
    ],
)
def test_no_strict_lifts_no_other_refusal(ask, path, request_, details):
    with pytest.raises(CallError, match=details):
        ask(path, request_, strict=False)


def test_a_put_above_the_quota_raises_an_alarm_that_outlasts_a_delete(ask, monkeypatch):
    monkeypatch.setattr(alarms, "QUOTA_BYTES", 1_000)
    ask("KV/Put", {"key": b"a", "value": bytes(600)})
    ask("KV/Put", {"key": b"b", "value": bytes(600)}, strict=False)
    for _ in range(2):
        with pytest.raises(CallError, match="database space exceeded"):
            ask("KV/Put", {"key": b"c"})
        ask("KV/DeleteRange", {"key": b"b"})
    ask("Maintenance/Alarm", {"action": "DEACTIVATE", "memberID": 1, "alarm": "NOSPACE"})
    assert ask("KV/Put", {"key": b"c"}).header.revision


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("KV/DeleteRange", {"key": b"k"}),
        ("KV/Txn", {"success": [{"request_delete_range": {"key": b"k"}}]}),
        ("KV/Compact", {"revision": 1}),
        ("Lease/LeaseRevoke", {"ID": 7}),
    ],
)
def test_the_alarm_corrupt_blocks_the_writes_that_nospace_allows(ask, path, request_):
    ask("Lease/LeaseGrant", {"ID": 7, "TTL": 60})
    for kind in ("NOSPACE", "CORRUPT"):
        ask("Maintenance/Alarm", {"action": "ACTIVATE", "alarm": kind})
    with pytest.raises(CallError, match="corrupt cluster"):
        ask(path, request_)
    ask("Maintenance/Alarm", {"action": "DEACTIVATE", "alarm": "CORRUPT"})
    assert ask(path, request_).header.revision


def test_leases_are_listed_by_expiry(ask):
    for lease, ttl_s in ((1, 60), (2, 20), (3, 40)):
        ask("Lease/LeaseGrant", {"ID": lease, "TTL": ttl_s})
    assert [one.ID for one in ask("Lease/LeaseLeases", {}).leases] == [2, 3, 1]


def test_a_transaction_is_decoded_to_the_depth_that_the_manual_names(ask):
    op = {"request_put": {"key": b"deep"}}
    for _ in range(48):
        op = nest(op)
    sent = pb.TxnRequest(**op["request_txn"])
    assert pb.TxnRequest.FromString(sent.SerializeToString()) == sent
    assert ask("KV/Txn", op["request_txn"]).SerializeToString()


def test_a_read_only_transaction_needs_no_log_and_a_serializable_one_no_quorum(ask, member):
    index = member.replicas.index
    compare = {"key": b"k", "target": "VALUE", "value": b"1"}
    assert ask("KV/Txn", {"compare": [compare], "success": [GET]}).succeeded
    assert member.replicas.index == index
    member.has_leader = False
    assert ask("KV/Txn", {"success": [STALE_GET]}).responses[0].response_range.count == 1
    with pytest.raises(CallError, match="request timed out"):
        ask("KV/Txn", {"success": [STALE_GET], "failure": [GET]})
    with pytest.raises(CallError, match="no leader"):
        ask("KV/Txn", {"success": [STALE_GET]}, requires_leader=True)


@pytest.mark.parametrize("compacts", [False, True])
def test_a_read_only_transaction_sees_one_revision_while_others_write(ask, member, compacts):
    def write():
        revision = member.replicas.do(Put(b"k")).revision
        if compacts:
            member.replicas.do(Compact(revision))

    member.before_a_range = write
    response = ask("KV/Txn", {"success": [GET, GET]})
    seen = [op.response_range.kvs[0].mod_revision for op in response.responses]
    assert seen == [response.header.revision] * 2


def test_a_question_about_a_lease_without_a_leader_says_so(ask, member):
    member.has_leader = False
    with pytest.raises(CallError, match="no leader"):
        ask("Lease/LeaseTimeToLive", {"ID": 7})


def test_a_keep_alive_stream_that_requires_a_leader_ends_without_one(ask, member):
    async def requests():
        yield pb.LeaseKeepAliveRequest(ID=7)
        await asyncio.Event().wait()

    async def send(response):
        assert response.TTL == 60
        member.leaderless.set()

    ask("Lease/LeaseGrant", {"ID": 7, "TTL": 60})
    with pytest.raises(CallError, match="no leader"):
        ask("Lease/LeaseKeepAlive", requests(), send=send, requires_leader=True)
