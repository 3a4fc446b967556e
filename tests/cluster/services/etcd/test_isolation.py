"""etcd's clients find nothing of raftdeck's logs and groups, and cannot harm them."""

import json
from urllib.request import urlopen

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from kafka.protocol.consumer import JoinGroupRequest
from raftdeck import Admin, ClusterSpec, GroupConsumer, LocalCluster, Store, TransactionalProducer

from cluster.services.sql.catalog import Catalog
from node.dlog.catalog import CATALOG_KEY
from node.kv.model import Delete, ReadSummary, Select
from tests.cluster.services.kafka.raw import ask
from tests.cluster.services.requests import watching
from tests.support.dlog import WAIT_S
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
ALL = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture(scope="module")
def cluster(module_home):
    ports = {"etcd": True, "etcd_port": 0, "kafka": True, "kafka_port": 0}
    with LocalCluster.launch(ClusterSpec("both", module_home / "data", 1, **ports)) as running:
        running.wait_ready(WAIT_S)
        yield running


def transact(cluster):
    with TransactionalProducer(cluster.endpoints(), "t", timeout=WAIT_S) as own, own.transaction():
        own.send("orders", b"pizza")


@pytest.fixture(scope="module")
def store(cluster):
    """A map with a log, a transaction, an archive, and a group of each kind."""
    with Admin(cluster.endpoints(), WAIT_S) as admin:
        admin.create("orders")
        transact(cluster)
        Catalog(admin).take_over()
        ask(
            cluster, 1, JoinGroupRequest, 0, group_id="k", session_timeout_ms=600_000, member_id="",
            protocol_type="consumer", protocols=[{"name": "range", "metadata": b""}],
        )  # fmt: skip
        with GroupConsumer(cluster.endpoints(), "orders", "g") as member:
            until(lambda: member.poll(0.1))
            yield Store(admin.map)


@pytest.fixture
def channel(cluster, store):
    """Afterwards a native client deletes all keys, and ours must be the same as before."""

    def keys():
        return [(x.key, x.create_revision) for x in store.do(Select(b"\0", b"\0")).items]

    before = keys()
    with grpc.insecure_channel(cluster.etcd_endpoints()[1]) as own:
        yield own
    store.do(Delete(b"\0", b"\0"))
    assert keys() == before


def test_reads_and_deletes_find_only_the_keys_of_users(cluster, channel):
    kv = stubs.KVStub(channel)
    kv.Put(pb.PutRequest(key=b"/dlog/mine"))
    found = kv.Range(pb.RangeRequest(**ALL, limit=1))
    assert ([x.key for x in found.kvs], found.count, found.more) == ([b"/dlog/mine"], 1, False)
    url = f"http://{cluster.etcd_endpoints()[1]}/v3/kv/range"
    with urlopen(url, b'{"key": "AA==", "range_end": "AA=="}', WAIT_S) as reply:
        assert json.load(reply)["count"] == "1"
    absent = {"key": CATALOG_KEY, "target": "VERSION", "version": 0}
    for step in ({"request_range": ALL}, {"request_delete_range": {"key": CATALOG_KEY}}):
        assert kv.Txn(pb.TxnRequest(compare=[absent], success=[step])).succeeded
    assert kv.DeleteRange(pb.DeleteRangeRequest(**ALL)).deleted == 1


def test_a_put_of_a_reserved_key_is_refused_with_its_name(channel):
    kv, put = stubs.KVStub(channel), pb.PutRequest(key=CATALOG_KEY)
    nested = pb.TxnRequest(success=[{"request_txn": {"success": [{"request_put": put}]}}])
    for call, request in ((kv.Put, put), (kv.Txn, nested)):
        with pytest.raises(grpc.RpcError, match=r"/dlog/catalog.* is reserved"):
            call(request)


def test_a_watch_of_all_keys_gets_no_event_of_raftdeck(cluster, store, channel):
    first = store.do(ReadSummary()).revision + 1
    transact(cluster)
    responses = watching(channel, **ALL, start_revision=first)
    transact(cluster)
    stubs.KVStub(channel).Put(pb.PutRequest(key=b"mine"))
    assert [event.kv.key for event in next(responses).events] == [b"mine"]


def test_the_leases_of_groups_cannot_be_listed_used_or_revoked(cluster, store, channel):
    stub, ours = stubs.LeaseStub(channel), store.do(ReadSummary(leases=True)).leases
    mine = stub.LeaseGrant(pb.LeaseGrantRequest(TTL=600)).ID
    assert len(ours) == 2
    assert [x.ID for x in stub.LeaseLeases(pb.LeaseLeasesRequest()).leases] == [mine]
    for lease in ours:
        assert stub.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=lease, keys=True)).TTL == -1
        with pytest.raises(grpc.RpcError, match="lease not found"):
            stub.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease))
        with pytest.raises(grpc.RpcError, match="lease not found"):
            stubs.KVStub(channel).Put(pb.PutRequest(key=b"k", lease=lease))
        with pytest.raises(grpc.RpcError, match="is reserved"):
            stub.LeaseGrant(pb.LeaseGrantRequest(ID=lease, TTL=5))
    cluster.client.expire_lease("all")
    assert store.do(ReadSummary(leases=True)).leases == ours


def test_transactions_of_logs_commit_after_a_compaction_and_under_an_alarm(cluster, store, channel):
    stubs.KVStub(channel).Compact(pb.CompactionRequest(revision=store.do(ReadSummary()).revision))
    alarm = stubs.MaintenanceStub(channel).Alarm
    alarm(pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    try:
        transact(cluster)
    finally:
        alarm(pb.AlarmRequest(action="DEACTIVATE", memberID=1, alarm="NOSPACE"))
