"""Expensive writes and watches on etcd's JSON gateway."""

import contextlib
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from cluster.client.etcd import Gateway
from cluster.client.types import IndefiniteError
from cluster.common.files.endpoints import HOST
from cluster.testing.chaos.play import etcd_watches
from cluster.testing.chaos.play.etcd_transport import GatewayTransport
from cluster.testing.chaos.workloads.requests import Put
from node.kv import model
from tests.support.commands import call_raftdeck


@pytest.mark.parametrize("percent", [0, 25, 100])
def test_writes_are_expensive_for_a_share_of_the_time_and_keep_their_comparison(
    monkeypatch, percent
):
    sent, answer = [], {"succeeded": True, "header": {"revision": 2}}
    monkeypatch.setattr(Gateway, "send", lambda *call: sent.append(call[2]) or answer)
    clock = SimpleNamespace(monotonic=lambda: sum(x["success"] == ["put"] for x in sent))
    monkeypatch.setattr("cluster.client.etcd.clock", clock)
    gateway = Gateway([0], expensive_percent=percent)
    for _ in range(100):
        gateway.transact(["own"], ["put"])
    writes = [x["compare"] for x in sent if x["success"] == ["put"]]
    assert sorted(map(len, writes)) == [1] * (100 - percent) + [128] * percent
    assert all("own" in compares for compares in writes)
    assert len(sent) == (102 if percent else 100)


def test_no_write_is_expensive_while_another_one_is_under_way(monkeypatch):
    gateway, paths = Gateway([0], expensive_percent=100), []

    def send(_gateway, path, body):
        paths.append(path)
        if len(paths) == 3:  # the ballast takes two
            gateway.put(b"b", b"")
        return {"succeeded": True, "header": {"revision": 2}}

    monkeypatch.setattr(Gateway, "send", send)
    gateway.put(b"a", b"")
    assert paths[2:] == ["kv/txn", "kv/put"]


def test_only_a_compaction_excuses_an_event_without_its_previous_value(monkeypatch):
    def send(_gateway, _path, body):
        if body.get("revision", oldest) < oldest:
            raise IndefiniteError("no answer")
        return {"kvs": [{"mod_revision": 9}]}

    events = [model.KeyEvent(model.Item(b"a", b"", 2, 9, 3), None)]
    monkeypatch.setattr(Gateway, "send", send)
    monkeypatch.setattr(etcd_watches, "_stream", lambda *_: events)
    request, oldest = model.ReadEvents(b"a", b"b", 5), 8
    assert etcd_watches.call_watched(Gateway([0]), request).events == events
    oldest = 9
    with pytest.raises(model.RefusedError):
        etcd_watches.call_watched(Gateway([0]), request)


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.usefixtures("pinned_etcd")
def test_final_reads_that_take_longer_than_a_usual_request_pass(home, monkeypatch):
    def read_slowly(gateway, request):
        if gateway.timeout_s < 5:
            raise IndefiniteError("no answer")
        return read(gateway, request)

    read = Gateway.range
    monkeypatch.setattr(Gateway, "range", read_slowly)
    (scenario := home / "t.toml").write_text('title = "T"\nseconds = 2\ncluster = { nodes = 1 }\n')
    done = call_raftdeck("test", scenario, "--server", "etcd", "-w", "set", "--out", home / "runs")
    assert done.returncode == 0, done.stdout


@pytest.fixture
def members():
    """Two servers that note the connection of each request, and can close it after their answer."""
    seen = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            seen.append((self.server.server_port, self.connection))
            answer = b'{"header": {"revision": 1}}'
            self.wfile.write(
                b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(answer) + answer
            )

    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(ThreadingHTTPServer((HOST, 0), Handler)) for _ in "ab"]
        for server in servers:
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
        yield [x.server_port for x in servers], seen


@pytest.fixture
def time_s(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    for module in ("client.etcd", "testing.chaos.play.etcd_transport"):
        monkeypatch.setattr(f"cluster.{module}.clock", clock)
    return clock


def put(transport, number=0):
    transport.call(None, SimpleNamespace(node="", number=number), Put(b"key", b""))


def test_a_connection_serves_for_a_second_unless_its_server_has_closed_it(members, time_s):
    ports, seen = members
    with GatewayTransport(ports, answer_s=20) as transport:
        for time_s.now in (0, 0.9, 1.1):
            put(transport)
        seen[-1][1].shutdown(socket.SHUT_RDWR)
        put(transport)
    links = [link for _, link in seen]
    assert [*map(links.index, links)] == [0, 0, 2, 3]


@pytest.mark.parametrize(("roaming", "asked"), [(False, [0, 0, 0, 0]), (True, [0, 1, 1, 0])])
def test_roaming_clients_ask_all_members_and_move_on_every_second(members, time_s, roaming, asked):
    ports, seen = members
    with GatewayTransport(ports, answer_s=20, roaming=roaming) as transport:
        for time_s.now, number in ((0, 0), (0, 1), (1, 0), (1, 1)):
            put(transport, number)
    assert [ports.index(port) for port, _ in seen] == asked
