"""The faults of the group `client`, as unmodified clients of etcd and Kafka feel them."""

import json
import secrets
import subprocess
import sys
from base64 import b64encode
from urllib.error import HTTPError
from urllib.request import urlopen

import confluent_kafka as confluent
import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from raftdeck import Admin, ClusterSpec, LocalCluster

from cluster.common.exits import UsageError
from cluster.testing.fixture import VerdictError
from tests.cluster.services.requests import WAIT_S, proof, put, version, watching
from tests.support.hand import PATIENT
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def shared(module_home):
    apis = {"etcd": True, "etcd_port": 0, "kafka": True, "kafka_port": 0}
    spec = ClusterSpec("clients", module_home / "data", 3, preferred_leader=2, **apis, **PATIENT)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        # A later handover would fail a read with "leader changed", as in etcd.
        running.wait_for(lambda frame: frame.leader(0) == 2, WAIT_S)
        running.wait_ready(WAIT_S)
        yield running


@pytest.fixture
def cluster(shared):
    yield shared
    shared.client.heal()


@pytest.fixture
def channels(cluster):
    options = [("grpc.use_local_subchannel_pool", 1)]
    found = {n: grpc.insecure_channel(at, options) for n, at in cluster.etcd_endpoints().items()}
    for channel in found.values():
        grpc.channel_ready_future(channel).result(WAIT_S)
    yield found
    for channel in found.values():
        channel.close()


@pytest.fixture
def key():
    return secrets.token_hex(4).encode()


def put_json(address, key):
    body = json.dumps({"key": b64encode(key).decode()}).encode()
    with urlopen(f"http://{address}/v3/kv/put", body, WAIT_S) as reply:
        return json.load(reply)


def watch(channel, key, **fields):
    version(channel, key)  # a watch begins with what its node has applied, and a follower may lag
    return watching(channel, key=key, **fields)


@pytest.mark.long(3)
def test_a_count_spans_all_ports_and_both_transports(cluster, channels, key):
    fault = cluster.client.fail("all", "Put", error="ErrNoSpace", times=2, seconds=WAIT_S)
    with pytest.raises(grpc.RpcError, match=r"(?s)RESOURCE_EXHAUSTED.*database space exceeded"):
        put(channels[1], key)
    with pytest.raises(HTTPError) as refusal:
        put_json(cluster.etcd_endpoints()[2], key)
    with refusal.value as reply:
        assert json.load(reply)["message"] == "etcdserver: mvcc: database space exceeded"
    put(channels[3], key)
    assert (version(channels[1], key), proof(cluster, fault)) == (1, 2)
    cluster.wait_for(lambda frame: not frame.faults, WAIT_S / 2)


@pytest.mark.long(1)
def test_a_request_whose_reply_is_lost_is_applied(cluster, channels, key):
    fault = cluster.client.lose_reply("all", "Put")
    lost = stubs.KVStub(channels[1]).Put.future(pb.PutRequest(key=key))
    until(lambda: version(channels[1], key) == 1)
    put(channels[1], key)
    assert not lost.done()
    assert proof(cluster, fault) == 1


@pytest.mark.long(1)
def test_a_write_of_the_chosen_key_is_applied_and_then_fails(cluster, channels, key):
    fault = cluster.client.fail_after("all", "Put,Txn", key=key[:-1], times=2, seconds=WAIT_S)
    store = stubs.KVStub(channels[1])
    put(channels[1], b"background")
    with pytest.raises(grpc.RpcError, match="lease not found"):
        store.Put(pb.PutRequest(key=key, lease=77), WAIT_S)
    with pytest.raises(grpc.RpcError, match="request timed out"):
        put(channels[1], key)
    inner = {"success": [{"request_put": {"key": key}}]}
    with pytest.raises(grpc.RpcError, match="request timed out"):
        store.Txn(pb.TxnRequest(success=[{"request_txn": inner}]), WAIT_S)
    assert (version(channels[1], key), proof(cluster, fault)) == (2, 2)


@pytest.mark.long(1)
def test_the_nth_request_is_counted_over_all_ports(cluster, channels, key):
    cluster.client.fail("all", "Put", key=key, nth=3)
    for node, name in ((1, key), (2, b"other"), (2, key)):
        put(channels[node], name)
    with pytest.raises(grpc.RpcError, match="request timed out"):
        put(channels[3], key)
    put(channels[3], key)
    assert version(channels[1], key) == 3


@pytest.mark.long(1)
def test_a_reset_after_a_lost_reply_breaks_only_that_connection(cluster, channels, key):
    options = [("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(cluster.etcd_endpoints()[1], options) as other:
        events = watch(other, key)
        cluster.client.lose_reply("all", "Put", reset=0, times=2, seconds=WAIT_S)
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            put(channels[1], key)
        with pytest.raises(ConnectionError):
            put_json(cluster.etcd_endpoints()[1], key)
        versions = []
        while len(versions) < 2:
            versions += [x.kv.version for x in next(events).events]
        assert versions == [1, 2]


@pytest.mark.long(1)
def test_a_lease_expires_while_the_chosen_request_is_held(cluster, channels, key):
    lease = stubs.LeaseStub(channels[1]).LeaseGrant(pb.LeaseGrantRequest(TTL=600)).ID
    cluster.client.before("all", "Put", "expire-lease", key=key, nth=2)
    put(channels[1], key, lease=lease)
    with pytest.raises(grpc.RpcError, match="lease not found"):
        put(channels[1], key, lease=lease)
    with pytest.raises(UsageError, match="rebalance is a fault of kafka"):
        cluster.client.before("all", "Put", "rebalance")


@pytest.mark.long(1)
def test_a_late_write_is_overtaken_by_reads_and_by_other_members(cluster, channels, key):
    fault = cluster.client.apply_late("all", "Put", key=key, seconds=WAIT_S)
    with pytest.raises(grpc.RpcError, match="request timed out"):
        put(channels[1], key)
    put(channels[2], key)
    assert version(channels[1], key) == 1
    cluster.end_fault(fault.fault)
    assert (version(channels[2], key), proof(cluster, fault)) == (2, 1)


@pytest.mark.long(1)
def test_a_late_write_comes_before_the_next_write_of_its_member(cluster, channels, key):
    cluster.client.apply_late("all", "Put", key=key, seconds=WAIT_S)
    with pytest.raises(grpc.RpcError, match="request timed out"):
        put(channels[1], key)
    assert put(channels[1], key, prev_kv=True).prev_kv.version == 1


@pytest.mark.long(1)
def test_a_stale_read_lacks_only_what_its_member_has_not_shown(cluster, channels, key):
    shown = put(channels[1], key).header.revision
    put(channels[2], key)
    until(lambda: version(channels[3], key) == 2)
    fault = cluster.client.stale_read("all", "Range", key=key)
    assert version(channels[2], key) == 2, "a linearizable read is never stale"
    stale = stubs.KVStub(channels[1]).Range(pb.RangeRequest(key=key, serializable=True), WAIT_S)
    assert (stale.kvs[0].version, stale.header.revision, proof(cluster, fault)) == (1, shown, 1)


@pytest.mark.long(3)
def test_a_paused_reply_waits_for_a_slow_rival_and_only_one_lease_expires(cluster, channels, key):
    store, leases = stubs.KVStub(channels[1]), stubs.LeaseStub(channels[1])
    cluster.client.expire_lease("all")
    first, second = (leases.LeaseGrant(pb.LeaseGrantRequest(TTL=x)).ID for x in (500, 600))
    put(channels[1], key, lease=first)
    cluster.client.pause("all", "Range", key=key, lease=1, quiet=3, seconds=WAIT_S)
    paused = store.Range.future(pb.RangeRequest(key=key))
    until(lambda: len(leases.LeaseLeases(pb.LeaseLeasesRequest()).leases) == 1)
    with pytest.raises(grpc.FutureTimeoutError):
        paused.result(1)
    put(channels[2], key, lease=second)
    assert not paused.done()
    version(channels[2], key)
    assert paused.result(WAIT_S).kvs[0].lease == first


@pytest.mark.long(1)
def test_a_watch_breaks_in_place_of_the_chosen_event(cluster, channels, key):
    responses = watch(channels[1], key)
    cluster.client.lose_reply("all", "WatchEvent", key=key, nth=2, reset=0)
    put(channels[2], key)
    assert next(responses).events
    put(channels[2], key)
    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
        next(responses)


@pytest.mark.long(1)
def test_etcd_reports_some_errors_of_watches_inside_the_stream(cluster, channels, key):
    put(channels[1], key)
    for prefix, error in ((key, "ErrCompacted"), (b"secret", "ErrInvalidAuthToken")):
        cluster.client.fail("all", "Watch", key=prefix, error=error, times=1, seconds=WAIT_S)
    now = stubs.KVStub(channels[1]).Range(pb.RangeRequest(key=key)).header.revision
    requests = [
        pb.WatchRequest(create_request={"key": x, "start_revision": now - back})
        for x, back in ((b"other", 0), (b"secret", 0), (key, 1), (key, 0))
    ]
    responses = stubs.WatchStub(channels[1]).Watch(iter(requests), timeout=WAIT_S)
    got = [next(responses) for _ in range(6)]
    responses.cancel()
    reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    created = [(x.watch_id, x.cancel_reason) for x in got if x.created]
    assert created == [(0, ""), (-1, reason), (1, ""), (2, "")]
    later = {x.watch_id: (x.compact_revision, len(x.events)) for x in got if not x.created}
    assert later == {1: (now, 0), 2: (0, 1)}


@pytest.mark.long(1)
def test_etcd_reports_a_missing_lease_by_its_time_to_live(cluster, channels):
    leases = stubs.LeaseStub(channels[1])
    lease = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=600)).ID
    kinds = "LeaseKeepAlive,LeaseTimeToLive"
    cluster.client.fail("all", kinds, error="ErrLeaseNotFound", times=2, seconds=WAIT_S)
    replies = [leases.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=lease), WAIT_S)]
    replies += leases.LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(ID=lease)] * 2), WAIT_S)
    assert [(x.ID, x.TTL) for x in replies] == [(lease, -1), (lease, 0), (lease, 600)]


@pytest.mark.long(1)
def test_a_renewal_on_an_open_stream_can_fail(cluster, channels):
    leases = stubs.LeaseStub(channels[1])
    lease, go_on = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=600)).ID, []

    def renewals():
        yield pb.LeaseKeepAliveRequest(ID=lease)
        until(lambda: go_on)
        yield pb.LeaseKeepAliveRequest(ID=lease)

    responses = leases.LeaseKeepAlive(renewals(), timeout=WAIT_S)
    assert next(responses).TTL == 600
    go_on.append(cluster.client.fail(1, "LeaseKeepAlive", error="ErrNoLeader"))
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(responses)


@pytest.mark.long(1)
def test_only_the_chosen_watches_end(cluster, channels, key):
    chosen, other_key, other_port = (
        watch(channels[1], key + b"/a"), watch(channels[1], key), watch(channels[2], key + b"/a"),
    )  # fmt: skip
    assert proof(cluster, cluster.client.end_watch(1, key=key + b"/")) == 1
    assert "end-watch" in next(chosen).cancel_reason
    put(channels[1], key)
    put(channels[1], key + b"/a")
    assert next(other_key).events
    assert next(other_port).events


@pytest.mark.long(1)
def test_a_compacted_watch_has_really_missed_its_revisions(cluster, channels, key):
    responses = watch(channels[1], key)
    fault = cluster.client.compact(1, seconds=WAIT_S)
    missed = put(channels[1], key).header.revision
    cluster.client.heal()
    last = next(responses)
    assert (last.canceled, len(last.events), proof(cluster, fault)) == (True, 0, 1)
    assert last.compact_revision > missed
    assert next(watch(channels[1], key, start_revision=missed)).compact_revision > missed
    idle = watch(channels[2], b"\0", range_end=b"\0")
    cluster.client.compact("all")
    assert next(idle).compact_revision


@pytest.mark.long(1)
def test_only_the_lease_of_the_chosen_key_expires(cluster, channels, key):
    for name in (b"/a", b"/b"):
        lease = stubs.LeaseStub(channels[1]).LeaseGrant(pb.LeaseGrantRequest(TTL=600)).ID
        put(channels[1], key + name, lease=lease)
    assert proof(cluster, cluster.client.expire_lease("all", key=key + b"/a")) == 1
    assert [version(channels[2], key + name) for name in (b"/a", b"/b")] == [0, 1]
    cluster.client.expire_lease("all")
    assert version(channels[2], key + b"/b") == 0


@pytest.mark.long(1)
def test_a_hang_holds_one_port_until_it_is_healed(cluster, channels, key):
    fault = cluster.client.hang(1, api="etcd", seconds=WAIT_S)
    held = stubs.KVStub(channels[1]).Put.future(pb.PutRequest(key=key))
    until(lambda: proof(cluster, fault))
    assert version(channels[2], key) == 0
    cluster.client.heal(1)
    held.result(WAIT_S)


@pytest.mark.long(1)
def test_a_reset_breaks_a_stream(cluster, channels, key):
    responses = watch(channels[1], key)
    assert proof(cluster, cluster.client.reset(1))
    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
        next(responses)
    put_json(cluster.etcd_endpoints()[1], key)


def produce(cluster, topic, **settings):
    """Send one record. Return its error, and the number of records in the topic."""
    with Admin(cluster.endpoints(), WAIT_S) as admin:
        admin.create(topic)
        # The query for the end would not follow a late hand-over to the preferred node.
        until(lambda: admin.describe(topic)[0].now.sequencer == 2)
    servers, errors = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 0}, []
    producer = confluent.Producer(servers | settings)
    producer.produce(topic, b"once", partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(WAIT_S) == 0
    consumer = confluent.Consumer(servers | {"group.id": topic})
    _, end = consumer.get_watermark_offsets(confluent.TopicPartition(topic, 0), WAIT_S)
    consumer.close()
    return errors[0] and errors[0].name(), end


@pytest.mark.long(3)
def test_a_kafka_producer_gets_the_error(cluster, key):
    cluster.client.fail("all", "Produce", error="MESSAGE_TOO_LARGE", times=1, seconds=WAIT_S)
    assert produce(cluster, key.decode()) == ("MSG_SIZE_TOO_LARGE", 0)


@pytest.mark.long(3)
@pytest.mark.parametrize(("is_idempotent", "records"), [(False, 2), (True, 1)])
def test_a_lost_reply_repeats_a_record_without_idempotence(cluster, key, is_idempotent, records):
    cluster.client.lose_reply("all", "Produce", times=1, seconds=WAIT_S)
    settings = {"enable.idempotence": is_idempotent, "socket.timeout.ms": 2_000}
    assert produce(cluster, key.decode(), **settings) == (None, records)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("verb", "error", "is_idempotent", "records"),
    [
        ("fail", "NOT_ENOUGH_REPLICAS", False, 1),
        ("fail", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", False, 2),
        ("fail_after", "REQUEST_TIMED_OUT", False, 2),
        ("fail_after", "REQUEST_TIMED_OUT", True, 1),
    ],
)
def test_an_error_after_the_append_repeats_a_record_of_the_chosen_topic(
    cluster, key, *, verb, error, is_idempotent, records
):
    inject, topic = getattr(cluster.client, verb), key.decode()
    fault = inject("all", "Produce", topic=topic, error=error, times=1, seconds=WAIT_S)
    assert (produce(cluster, f"{topic}-other"), proof(cluster, fault)) == ((None, 1), 0)
    assert produce(cluster, topic, **{"enable.idempotence": is_idempotent}) == (None, records)
    assert proof(cluster, fault) == 1


@pytest.mark.long(1)
def test_a_cut_outlasts_a_restart_of_the_node(cluster, key):
    fault = cluster.client.cut(3, seconds=WAIT_S)
    cluster.node.restart(3)

    def is_reset():
        with pytest.raises(OSError, match=r"reset|refused|closed|pipe"):
            put_json(cluster.etcd_endpoints()[3], key)
        return proof(cluster, fault)

    until(is_reset)
    cluster.client.heal()
    cluster.wait_for("healthy=all", WAIT_S)
    put_json(cluster.etcd_endpoints()[3], key)


@pytest.mark.long(3)
def test_a_fault_that_hit_nothing_is_unknown_and_a_missing_api_is_named(raftdeck):
    def story():
        with raftdeck.etcd(1) as etcd:
            with pytest.raises(UsageError, match=r"no kafka gateways; .* raftdeck up --kafka"):
                etcd.client.fail("all", "Produce")
            etcd.client.lose_reply("all", "Txn")

    with pytest.raises(VerdictError, match="lose-reply") as caught:
        story()
    assert caught.value.result.verdict == "unknown"


@pytest.mark.long(10)
def test_the_test_of_the_manual_passes_without_the_retry_bug(tmp_path):
    """The test of its page sees it fail with the bug."""
    page = (ROOT / "docs" / "how-to" / "test-your-program.md").read_text(encoding="utf-8")
    source = page.partition("`test_orders.py`:\n\n```python\n")[2].partition("```")[0]
    (tmp_path / "test_orders.py").write_text(source.replace("uuid.uuid4()", "7"))
    command = [sys.executable, "-m", "pytest", "--basetemp", str(tmp_path / "temp")]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "1 passed" in said


@pytest.mark.long(30)
def test_the_workload_of_a_scenario_can_use_etcds_ports(raftdeck, tmp_path):
    lines = [
        "lose-reply all Put", "fail all Put,Range --odds 30 --for 1s", "cut leader --for 1s",
        "hang all --for 500ms", "delay all --for 1s", "bandwidth all --rate 5000 --for 1s",
    ]  # fmt: skip
    text = 'title = "Clients."\nseconds = 7\ncluster = { nodes = 3 }\n'
    text += 'workload = { kind = "counter", api = "etcd", rate = 50 }\n'
    for at, line in enumerate(lines):
        text += f'[[step]]\nat = {at}\ndo = "client {line}"\n'
    (tmp_path / "clients.toml").write_text(text)
    result = raftdeck.play(tmp_path / "clients.toml")
    assert next(iter(result.evidence.faults.values())).strikes == 1
    report = (result.directory / "report.html").read_text()
    assert report.count('class="client fault') == len(lines)
