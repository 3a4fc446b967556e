"""What etcd's clients see while a member starts, is cut off, lacks descriptors or leaves."""

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from raftdeck import ClusterSpec, LocalCluster

from tests.cluster.services.comparison.etcd.gateway import fetch
from tests.cluster.services.requests import WAIT_S, proof, put, version
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]
SILENCE_S = 1


@pytest.fixture
def cluster(home):
    spec = ClusterSpec("members", home / "data", 3, etcd=True, etcd_port=0, failover_ms=300)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        running.node.lead("n1")
        yield running


def connect(cluster, node):
    options = [("grpc.use_local_subchannel_pool", 1)]
    return grpc.insecure_channel(cluster.etcd_endpoints()[node], options)


def when_healthy(call, request):
    """The members may change only when they have been connected for five election timeouts."""

    def attempt():
        try:
            return call(request, timeout=WAIT_S)
        except grpc.RpcError as error:
            if "unhealthy cluster" not in error.details():
                raise
            return None

    return until(attempt)


def test_a_restarted_member_answers_only_when_it_has_caught_up(cluster):
    with connect(cluster, 2) as channel:
        revision = put(channel, b"key").header.revision
    cluster.net.isolate("n2", seconds=WAIT_S)
    cluster.node.restart("n2")
    with connect(cluster, 2) as channel:
        local = pb.RangeRequest(key=b"key", serializable=True)
        read = stubs.KVStub(channel).Range.future(local, timeout=WAIT_S)
        from_now = pb.WatchRequest(create_request={"key": b"key"})
        responses = stubs.WatchStub(channel).Watch(iter([from_now]), timeout=WAIT_S)
        with pytest.raises(grpc.FutureTimeoutError):
            read.result(SILENCE_S)
        cluster.net.heal()
        assert (read.result().count, next(responses).header.revision) == (1, revision)
        cluster.net.isolate("n2", seconds=WAIT_S)
        assert stubs.KVStub(channel).Range(local, timeout=WAIT_S).count == 1


def test_only_a_request_that_succeeds_loses_its_reply(cluster):
    with connect(cluster, 2) as cut_off, connect(cluster, 1) as channel:
        put(cut_off, b"other")
        cluster.net.isolate("n2", seconds=WAIT_S)
        fault = cluster.client.lose_reply("all", "Put", times=1, seconds=WAIT_S)
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            put(cut_off, b"other", SILENCE_S)
        assert proof(cluster, fault) == 0
        with pytest.raises(grpc.RpcError, match="lease not found"):
            put(channel, b"key", lease=1)
        lost = stubs.KVStub(channel).Put.future(pb.PutRequest(key=b"key"))
        cluster.wait_for(lambda _: proof(cluster, fault), WAIT_S)
        assert (version(channel, b"key"), lost.done()) == (1, False)


def test_a_member_without_descriptors_is_unavailable(cluster):
    with connect(cluster, 2) as channel:
        put(channel, b"key")
        cluster.node.descriptors("n2", seconds=WAIT_S)
        for call, request in (
            (stubs.ClusterStub(channel).MemberList, pb.MemberListRequest()),
            (stubs.MaintenanceStub(channel).Status, pb.StatusRequest()),
        ):
            with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*Too many open files"):
                call(request, timeout=WAIT_S)


@pytest.mark.parametrize("node", [1, 2], ids=["leader", "follower"])
def test_a_member_answers_the_request_that_removes_it(cluster, node):
    with connect(cluster, node) as channel:
        request = pb.MemberRemoveRequest(ID=node)
        left = when_healthy(stubs.ClusterStub(channel).MemberRemove, request).members
    assert {member.ID for member in left} == set(cluster.frame().voters()) == {1, 2, 3} - {node}
    cluster.wait_for(lambda frame: len(frame.nodes) == 2, WAIT_S)


def test_a_learner_is_listed_serves_stale_reads_and_is_promoted_only_in_sync(cluster):
    def learners(answer):
        return [member.ID for member in answer.members if member.isLearner]

    with connect(cluster, 1) as channel:
        put(channel, b"key")
        stub, promotion = stubs.ClusterStub(channel), pb.MemberPromoteRequest(ID=4)
        request = pb.MemberAddRequest(peerURLs=["unix://new:0"], isLearner=True)
        assert learners(when_healthy(stub.MemberAdd, request)) == [4]
        assert learners(stub.MemberList(pb.MemberListRequest(), timeout=WAIT_S)) == [4]
        with connect(cluster, 4) as own:
            stale = pb.RangeRequest(key=b"key", serializable=True)
            assert stubs.KVStub(own).Range(stale, timeout=WAIT_S).count == 1
        assert fetch(cluster.etcd_endpoints()[4], "/readyz")[0] == 503
        cluster.node.kill(4)
        with pytest.raises(grpc.RpcError, match="in sync with leader"):
            stub.MemberPromote(promotion, timeout=WAIT_S)
        cluster.node.start(4)
        cluster.wait_for(lambda frame: 4 in frame.caught_up(), WAIT_S)
        assert learners(stub.MemberPromote(promotion, timeout=WAIT_S)) == []
    assert cluster.frame().voters() == (1, 2, 3, 4)
