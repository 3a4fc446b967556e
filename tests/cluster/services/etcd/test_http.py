"""HTTP on an etcd port, and the services beside KV. The expected shapes are those of etcd 3.6."""

import contextlib
import json
import socket
from base64 import b64encode
from http.client import HTTPConnection

import grpc
import pytest
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs
from raftdeck import ClusterSpec, LocalCluster, Store

from cluster.services.etcd.json_gateway import MESSAGE_CHARS_MAX, ROUTES
from cluster.services.etcd.protos import ELECTION, LOCK
from cluster.services.etcd.services import VERSION
from node.kv.model import Delete

pytestmark = pytest.mark.process

WAIT_S = 60


def b64(text):
    return b64encode(text.encode()).decode()


class Port:
    def __init__(self, address, stack):
        self.address, self.stack = address, stack

    def connect(self):
        connection = HTTPConnection(self.address, timeout=WAIT_S)
        self.stack.callback(connection.close)
        return connection

    def begin(self, path, body="", headers=()):
        connection = self.connect()
        text = json.dumps(body) if isinstance(body, dict) else body
        connection.request("POST", f"/v3/{path}", text, dict(headers))
        return connection

    def post(self, path, body="", headers=()):
        response = self.begin(path, body, headers).getresponse()
        return response.status, json.load(response)

    def ok(self, path, **fields):
        status, body = self.post(path, fields)
        assert status == 200, body
        return body

    def get(self, path, method="GET", headers=()):
        connection = self.connect()
        connection.request(method, path, headers=dict(headers))
        response = connection.getresponse()
        return response.status, response.read().decode()

    def lease(self):
        return self.ok("lease/grant", TTL=600)["ID"]


@pytest.fixture(scope="module")
def cluster(module_home):
    spec = ClusterSpec("http", module_home / "data", 1, etcd=True, etcd_port=0)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(WAIT_S)
        yield running


@pytest.fixture
def port(cluster):
    with contextlib.ExitStack() as stack:
        yield Port(cluster.etcd_endpoints()[1], stack)


@pytest.fixture
def channel(port):
    with grpc.insecure_channel(port.address, [("grpc.max_receive_message_length", -1)]) as own:
        yield own


def error(code, text):
    return {"code": code, "message": text}


def result(response):
    return json.loads(response.readline())["result"]


def test_every_method_has_a_route():
    services = (*pb.DESCRIPTOR.services_by_name.values(), LOCK, ELECTION)
    assert set(ROUTES.values()) == {one.name for service in services for one in service.methods}


@pytest.mark.long(3)
def test_a_healthy_member_passes_every_probe(port, channel):
    assert port.get("/health") == (200, '{"health":"true","reason":""}')
    assert port.get("/version") == (200, f'{{"etcdserver":"{VERSION}","etcdcluster":"3.5.0"}}')
    assert port.get("/livez") == port.get("/readyz/linearizable_read") == (200, "ok\n")
    verbose = "[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    assert port.get("/readyz?verbose&exclude=data_corruption") == (200, verbose)
    assert "\netcd_server_has_leader 1.0\n" in port.get("/metrics")[1]
    check = channel.unary_unary("/grpc.health.v1.Health/Check")
    assert check(b"", WAIT_S) == b"\x08\x01"
    assert next(channel.unary_stream("/grpc.health.v1.Health/Watch")(b"", WAIT_S)) == b"\x08\x01"
    with pytest.raises(grpc.RpcError, match="unknown service"):
        check(b"\x0a\x01x", WAIT_S)


@pytest.mark.long(1)
def test_an_alarm_fails_the_probes_that_do_not_exclude_it(port):
    port.ok("maintenance/alarm", action="ACTIVATE", memberID=1, alarm="CORRUPT")
    try:
        assert port.get("/health") == (503, '{"health":"false","reason":"ALARM CORRUPT"}\n')
        failed = "[-]data_corruption failed: alarm activated: CORRUPT\n\n"
        assert port.get("/readyz/data_corruption") == (503, failed)
    finally:
        port.ok("maintenance/alarm", action="DEACTIVATE", memberID=1, alarm="CORRUPT")
    port.ok("maintenance/alarm", action="ACTIVATE", memberID=1, alarm="NOSPACE")
    try:
        paths = ("/health", "/health?exclude=NOSPACE", "/readyz")
        assert [port.get(path)[0] for path in paths] == [503, 200, 200]
    finally:
        port.ok("maintenance/alarm", action="DEACTIVATE", memberID=1, alarm="NOSPACE")


@pytest.mark.long(3)
def test_wrong_paths_methods_and_web_pages_are_refused(port):
    assert port.get("/livez/linearizable_read") == (404, "404 page not found\n")
    assert port.get("/v3/kv/nothing", "POST") == (404, "Not Found\n")
    assert port.get("/v3/kv/put") == port.get("/health", "POST") == (405, "Method Not Allowed\n")
    assert port.get("/v3/cluster/member/list", "POST", {"Origin": "null"})[0] == 403
    assert port.get("/v3beta/cluster/member/list", "POST")[0] == 200


@pytest.mark.long(1)
def test_json_and_grpc_see_the_same_keys(port, channel):
    put = port.ok("kv/put", key=b64("a"), value=b64("x" * 1_000_000), unknown=1)
    revision = put["header"]["revision"]
    assert len(stubs.KVStub(channel).Range(pb.RangeRequest(key=b"a")).kvs[0].value) == 1_000_000
    item = {"key": b64("a"), "create_revision": revision, "mod_revision": revision, "version": "1"}
    assert port.ok("kv/range", key=b64("a"), keysOnly=True) == {**put, "kvs": [item], "count": "1"}
    compare = {"key": b64("a"), "target": "MOD", "mod_revision": revision}
    done = port.ok(
        "kv/txn", compare=[compare], success=[{"request_delete_range": {"key": b64("a")}}]
    )
    assert done["succeeded"] is True
    assert done["responses"][0]["response_delete_range"]["deleted"] == "1"


@pytest.mark.long(1)
def test_errors_have_etcds_status_code_and_text(port):
    assert port.post("kv/put") == (400, error(3, "etcdserver: key is not provided"))
    missing = error(5, "etcdserver: requested lease not found")
    assert port.post("kv/lease/revoke", {"ID": 9}) == (404, missing)
    large = {"key": b64("a"), "value": b64("x" * 1_600_000)}
    assert port.post("kv/put", large) == (400, error(3, "etcdserver: request is too large"))
    assert port.post("kv/put", '"' + "x" * MESSAGE_CHARS_MAX)[0] == 429
    assert port.post("maintenance/downgrade")[0] == 501


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "body",
    [
        '{"key":', "[]", '{"key":"!!"}', '{"key":"YQ"}', '{"key":1}', '{"key":["YQ=="]}', b'{"key":"\xff"}',
        '{"key":"YQ==","sort_order":"UP"}', '{"key":"YQ==","limit":1e999}', '{"key":"YQ==","limit":{}}',
        pytest.param("[" * 5_000, id="deep"),
    ],
)  # fmt: skip
def test_bad_json_is_refused_and_never_misread(port, body):
    status, answer = port.post("kv/range", body)
    assert (status, answer["code"]) == (400, 3)
    assert not answer["message"].startswith("etcdserver")


@pytest.mark.long(3)
def test_a_watch_streams_events_and_ends_with_its_connection(cluster, port):
    connection = port.begin("watch", {"create_request": {"key": b64("w")}})
    response = connection.getresponse()
    assert result(response)["created"] is True
    port.ok("kv/put", key=b64("w"), value=b64("1"))
    assert result(response)["events"][0]["kv"]["value"] == b64("1")
    port.ok("kv/deleterange", key=b64("w"))
    assert result(response)["events"][0]["type"] == "DELETE"
    cluster.wait_for(lambda frame: frame.node(1).snapshot.map.watchers == 1, WAIT_S)
    connection.close()
    cluster.wait_for(lambda frame: frame.node(1).snapshot.map.watchers == 0, WAIT_S)


@pytest.mark.long(1)
def test_a_stream_answers_each_request_as_it_comes_and_reports_a_bad_one(port):
    connection = port.connect()
    connection.putrequest("POST", "/v3/lease/keepalive")
    connection.putheader("Transfer-Encoding", "chunked")
    connection.endheaders()

    def send(text):
        connection.send(f"{len(text):x}\r\n{text}\r\n".encode())

    send(json.dumps({"ID": port.lease()}) + ' {"ID"')
    response = connection.getresponse()
    assert result(response)["TTL"] == "600"
    send(": 9}")
    assert result(response).keys() == {"header", "ID"}
    send('{"ID": "x"}')
    assert json.load(response)["error"].keys() == {"code", "message"}


@pytest.mark.long(1)
def test_a_request_that_begins_like_http2_or_expects_100_is_served(port):
    host, number = port.address.split(":")
    with socket.create_connection((host, int(number)), WAIT_S) as raw, raw.makefile("rb") as lines:
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        raw.sendall(b"P")
        port.get("/version")  # meanwhile, the port reads that byte alone
        raw.sendall(b"OST /v3/lease/leases HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n")
        raw.sendall(b"Content-Length: 2\r\n\r\n")
        assert lines.readline() + lines.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
        raw.sendall(b"{}")
        assert lines.readline() == b"HTTP/1.1 200 OK\r\n"


def wait_for_queue(cluster, port, name, length):
    keys = {"key": b64(f"{name}/"), "range_end": b64(f"{name}0"), "count_only": True}
    cluster.wait_for(lambda _: int(port.ok("kv/range", **keys).get("count", 0)) == length, WAIT_S)


@pytest.mark.long(1)
def test_a_lock_goes_to_the_oldest_contender_that_is_left(cluster, port, channel):
    leases = [port.lease() for _ in range(4)]
    keys = [f"l/{int(lease):x}" for lease in leases]
    with cluster.client() as client:
        store = Store(client, WAIT_S)
        held = store.acquire(b"l", int(port.lease()))
        waiting = []
        for lease in leases:
            waiting.append(port.begin("lock/lock", {"name": b64("l"), "lease": lease}))
            wait_for_queue(cluster, port, "l", 1 + len(waiting))
        waiting[0].close()
        port.ok("lease/revoke", ID=leases[1])
        wait_for_queue(cluster, port, "l", 3)
        released = store.do(Delete(held.key)).revision
    assert json.load(waiting[1].getresponse()) == error(2, "mutex: session is expired")
    third = json.load(waiting[2].getresponse())
    assert (third["key"], int(third["header"]["revision"])) == (b64(keys[2]), released)
    request = b"\x0a" + bytes([len(keys[2])]) + keys[2].encode()
    channel.unary_unary("/v3lockpb.Lock/Unlock")(request, WAIT_S)
    fourth = json.load(waiting[3].getresponse())
    assert (fourth["key"], int(fourth["header"]["revision"])) == (b64(keys[3]), released + 1)


@pytest.mark.long(1)
def test_a_contender_that_times_out_leaves_the_queue(cluster, port, channel):
    port.ok("lock/lock", name=b64("t"))
    waiting = channel.unary_unary("/v3lockpb.Lock/Lock").future(b"\x0a\x01t")
    wait_for_queue(cluster, port, "t", 2)
    waiting.cancel()
    wait_for_queue(cluster, port, "t", 1)
    late = port.post("lock/lock", {"name": b64("t")}, {"Grpc-Timeout": "50m"})
    assert late == (504, error(4, "context deadline exceeded"))
    missing = error(2, "etcdserver: requested lease not found")
    assert port.post("lock/lock", {"name": b64("t"), "lease": 9}) == (500, missing)


@pytest.mark.long(3)
def test_an_observer_sees_each_leader_and_value(cluster, port):
    name = b64("e")
    assert port.post("election/leader", {"name": name}) == (500, error(2, "election: no leader"))
    observer = port.begin("election/observe", {"name": name})
    leader = port.ok("election/campaign", name=name, lease=port.lease(), value=b64("a"))["leader"]
    seen = observer.getresponse()
    assert result(seen)["kv"]["value"] == b64("a")
    second = port.begin("election/campaign", {"name": name, "value": b64("c")})
    wait_for_queue(cluster, port, "e", 2)
    port.ok("election/proclaim", leader=leader, value=b64("b"))
    assert result(seen)["kv"] == port.ok("election/leader", name=name)["kv"]
    resigned = port.ok("election/resign", leader=leader)
    assert json.load(second.getresponse())["header"] == resigned["header"]
    assert result(seen)["kv"]["value"] == b64("c")
    refused = port.post("election/proclaim", {"leader": leader})
    assert refused == (500, error(2, "election: not leader"))


@pytest.mark.long(10)
def test_a_member_without_a_quorum_is_alive_and_not_ready(home):
    spec = ClusterSpec("alone", home / "alone", etcd=True, etcd_port=0)
    with LocalCluster.launch(spec) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_ready(WAIT_S)
        port, needs_leader = (
            Port(cluster.etcd_endpoints()[1], stack),
            {"Grpc-Metadata-Hasleader": "true"},
        )
        watch = port.begin(
            "watch", {"create_request": {"key": b64("a")}}, needs_leader
        ).getresponse()
        assert result(watch)["created"]
        cluster.act("kill", "n2,n3")
        assert json.load(watch) == {"error": error(14, "etcdserver: no leader")}
        assert port.get("/health") == (503, '{"health":"false","reason":"RAFT NO LEADER"}\n')
        assert port.get("/health?serializable=true")[0] == port.get("/livez")[0] == 200
        status, report = port.get("/readyz")
        assert (status, report.count("[+]")) == (503, 3)
        assert "[-]linearizable_read failed" in report
