"""The table in `node.transport.sockets`: full queues, failed handshakes, and peers that die in mid-message."""

import contextlib
import select
import socket
import tempfile
import time
import types
from pathlib import Path

import msgspec
import pytest
import zmq

import node.transport.replies
import node.transport.sockets
from cluster.client.connections import Connections, Endpoints
from cluster.client.dlog import coordinators
from cluster.client.types import NoQuorumDefiniteError, Outgoing
from node.dlog import messages
from node.dlog.refusals import Problem
from node.hardware.notation import read_hardware
from node.hardware.wires import CONNECTION_BYTES_MAX, with_headers
from node.limits import CLIENT_HIGH_WATER_MARK, HANDED_BYTES_SHARED, MIB, UNSENT_REPLIES_BYTES_BUSY
from node.raft.types import FOREVER, LONG_AGO
from node.transport.admin import HIGH_WATER_MARK, AdminChannel, AdminPool, encode_request
from node.transport.client_socket import ClientSocket
from node.transport.clients import ClientChannel
from node.transport.nic import EmulatedNic
from node.transport.sockets import (
    REDIAL_NS_MAX,
    REDIAL_NS_MIN,
    Dialer,
    bind_router,
    drain,
    new_context,
    send_parts,
)
from node.wire.client import (
    ReplyOrigin,
    Status,
    decode_reply,
    encode_read_reply,
    encode_read_request,
    split_reply,
)
from tests.node.rig import CLUSTER, read_of
from tests.support.handshakes import fail_handshake, fail_next_handshake
from tests.support.waiting import until

WAIT_MS = 60_000
LARGE = bytes(MIB)


class Place:
    """One address, and the sockets of a test."""

    def __init__(self, path):
        self.path, self.endpoint = path, f"ipc://{path}"
        self.context, self.sockets = new_context(), []

    def router(self):
        self.sockets.append(bind_router(self.context, self.endpoint, MIB, CLIENT_HIGH_WATER_MARK))
        self.sockets[-1].rcvtimeo = WAIT_MS
        return self.sockets[-1]

    def dealer(self):
        self.sockets.append(dealer := self.context.socket(zmq.DEALER))
        dealer.immediate, dealer.reconnect_ivl, dealer.rcvhwm = 1, 10, 16
        return dealer

    def client(self, router, name):
        """Return a socket that `router` knows by `name`."""
        (dealer := self.dealer()).routing_id = name
        dealer.connect(self.endpoint)
        dealer.send(b"hello")
        assert router.recv_multipart() == [name, b"hello"]
        return dealer

    def raw(self):
        link = socket.socket(socket.AF_UNIX)
        link.settimeout(WAIT_MS / 1000)
        link.connect(str(self.path))
        return link


@pytest.fixture
def place():
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        place = Place(Path(directory, "socket"))
        yield place
        place.context.destroy(0)


# --- a full queue ---------------------------------------------------------------------


def reply_numbers(lane, client, count, size):
    for number in range(count):
        lane.send_replies([(client, [b"%d" % number, bytes(size)])])


def read_numbers(lane, dealer, count):
    numbers = []
    while len(numbers) + lane.unsent.dropped < count:
        lane.socket.send_unsent()
        if dealer.poll(1):
            numbers.append(int(bytes(split_reply(*dealer.recv_multipart())[0])))
    return numbers


@pytest.mark.parametrize("way", ["direct", "through the NIC"])
def test_a_client_that_reads_late_gets_all_replies_in_order(place, way):
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    reader = place.client(router, b"reader")
    nic = EmulatedNic(0, time.monotonic_ns)
    if way != "direct":
        nic.follow(read_hardware(nic="1Gbit"))
        lane.follow_nic(nic)
    reply_numbers(lane, b"reader", 1_000, 4_000)
    if way != "direct":
        assert lane.unsent.frames_out == 0
        until(lambda: (nic.release(), nic.next_ns)[1] == FOREVER)
    assert lane.unsent.size
    assert read_numbers(lane, reader, 1_000) == [*range(1_000)]
    assert (lane.unsent.clients, lane.unsent.size) == ({}, 0)
    assert lane.unsent.frames_out == 1_000


def test_requests_and_replies_in_the_nic_keep_their_order_when_it_is_switched_off(place):
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    client, taken = place.client(router, b"reader"), []
    sink = types.SimpleNamespace(take_requests=lambda requests: taken.extend(requests) or [])
    nic = EmulatedNic(0, lambda: 1)

    def ask(number):
        request = msgspec.structs.replace(read_of([1, b"k"]), request_id=number)
        client.send_multipart(encode_read_request(request))
        assert router.poll(WAIT_MS)

    nic.follow(read_hardware(nic="10kB/s"))
    lane.follow_nic(nic)
    for number in (1, 2):
        ask(number)
        lane.receive(sink)
        lane.send_replies([(b"reader", [b"%d" % number, b""])])
    assert (taken, lane.unsent.frames_out) == ([], 0)
    nic.follow(read_hardware())
    lane.follow_nic(nic)
    assert (lane.link, lane.link.due_ns) == (lane.socket, LONG_AGO)
    ask(3)
    lane.receive(sink)
    lane.send_replies([(b"reader", [b"3", b""])])
    assert [request.request_id for request in taken] == [1, 2, 3]
    assert read_numbers(lane, client, 3) == [1, 2, 3]
    assert lane.link.due_ns == FOREVER


def test_a_full_nic_drops_a_reply_and_does_not_count_it_as_sent(place):
    lane = ClientChannel(ClientSocket(place.router(), mark_used=lambda: None), CLUSTER)
    nic = EmulatedNic(0, time.monotonic_ns)
    nic.follow(read_hardware(nic="1Gbit"))
    lane.follow_nic(nic)
    for _ in range(-(-CONNECTION_BYTES_MAX // with_headers(MIB)) + 3):
        lane.send_replies([(b"reader", [LARGE])])
    assert (lane.unsent.dropped, lane.unsent.frames_out, lane.unsent.bytes_out) == (3, 0, 0)


@pytest.mark.long(1)
@pytest.mark.parametrize("source", ["map", "log"])
def test_each_read_in_a_burst_of_large_replies_gets_its_value_or_busy(place, source, monkeypatch):
    monkeypatch.setattr(
        "node.transport.replies._STALLED_NS", FOREVER
    )  # however slow the machine is
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    lane.unsent.refuse_log_read = messages.refuse_read
    reader, numbers, busy = place.client(router, b"reader"), range(1, 501), 0
    for number in numbers:
        if source == "map":
            lane.send_replies([(b"reader", encode_read_reply(ReplyOrigin(number, 0), [[LARGE]]))])
        else:
            lane.send_replies([(b"reader", messages.encode(number, messages.Batches([], LARGE)))])
    assert lane.unsent.dropped == 0
    assert lane.unsent.size < UNSENT_REPLIES_BYTES_BUSY + 2 * MIB
    for number in numbers:
        until(lambda: (lane.socket.send_unsent(), reader.poll(1))[1])
        parts = split_reply(*reader.recv_multipart())
        if source == "map":
            answered = (reply := decode_reply(parts)).origin.request_id
            busy += getattr(reply, "status", None) is Status.BUSY
        else:
            answered, reply = messages.decode(*parts)
            busy += getattr(reply, "problem", None) is Problem.BUSY
        assert answered == number
    assert 0 < busy < 500 - HANDED_BYTES_SHARED // len(LARGE)


def test_only_a_client_with_waiting_replies_is_refused_new_requests(place, monkeypatch):
    monkeypatch.setattr("node.transport.clients.UNSENT_REPLIES_BYTES_BUSY", MIB)
    lane, taken = (
        ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER),
        [],
    )
    clients = [place.client(router, name) for name in (b"behind", b"other")]
    reply_numbers(lane, b"behind", 400, 10_000)
    for client in clients:
        client.send_multipart(encode_read_request(read_of([1, b"k"])))
    sink = types.SimpleNamespace(take_requests=lambda requests: taken.extend(requests) or [])
    until(lambda: (lane.receive(sink), lane.requests)[1] == 2)
    assert [request.client for request in taken] == [b"other"]
    assert decode_reply(lane.unsent.clients[b"behind"][-1]).status is Status.BUSY


@pytest.mark.parametrize(("stalled_ns", "limit"), [(0, 4 * MIB), (FOREVER, 8 * MIB)])
def test_a_stalled_client_loses_replies_above_half_the_budget_and_another_above_all(
    place, monkeypatch, stalled_ns, limit
):
    monkeypatch.setattr(node.transport.replies, "UNSENT_REPLIES_BYTES_MAX", 8 * MIB)
    monkeypatch.setattr(node.transport.replies, "_STALLED_NS", stalled_ns)
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    place.client(router, b"slow")
    reply_numbers(lane, b"slow", 1_600, 10_000)
    assert limit - MIB < lane.unsent.size <= limit
    assert lane.unsent.frames_out + lane.unsent.dropped + len(lane.unsent.clients[b"slow"]) == 1_600


def test_clients_that_do_not_read_share_one_budget_and_a_reader_loses_nothing(place, monkeypatch):
    monkeypatch.setattr(node.transport.replies, "_STALLED_NS", FOREVER)
    monkeypatch.setattr(node.transport.replies, "UNSENT_REPLIES_BYTES_MAX", 4 * MIB)
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    for name in (b"a", b"b", b"c"):
        place.client(router, name)
        reply_numbers(lane, name, 500, 8_000)
    reader = place.client(router, b"reader")
    reply_numbers(lane, b"reader", 500, 8_000)
    kept = sum(len(reply[1]) for queue in lane.unsent.clients.values() for reply in queue)
    assert 3 * MIB < kept <= 4 * MIB
    assert lane.unsent.dropped
    lane.unsent.dropped = 0
    assert read_numbers(lane, reader, 500) == [*range(500)]


def test_the_waiting_replies_of_a_client_that_has_left_are_dropped(place):
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    leaver = place.client(router, b"leaver")
    reply_numbers(lane, b"leaver", 400, 10_000)
    assert lane.unsent.size
    leaver.close(0)
    until(lambda: (lane.socket.send_unsent(), lane.unsent.size)[1] == 0)
    assert not lane.unsent.clients


def test_an_admin_reply_to_a_client_that_does_not_read_is_dropped_and_counted(place):
    lane = AdminChannel(router := place.router(), {"status": lambda *_: bytes(10_000)})
    deaf = place.client(router, b"deaf")
    for number in range(1, 401):
        deaf.send(encode_request(number, "status", {}))
    until(lambda: (lane.handle_ready(0), lane.requests)[1] == 400)
    assert lane.dropped == 400 - lane.frames_out > 0


def test_a_request_for_ids_times_out_and_the_next_one_uses_a_new_socket(place):
    router = place.router()
    leased = types.SimpleNamespace(key=coordinators._LEASED + b"1", value=place.endpoint.encode())
    with coordinators.Ids(types.SimpleNamespace(scan=lambda _: [leased])) as ids:
        senders = []

        def has_asked_twice():
            with pytest.raises(NoQuorumDefiniteError):
                ids.take()
            senders.extend(sender for sender, _ in drain(router, MIB).messages)
            return len(senders) > 1

        until(has_asked_twice)
    assert len(set(senders)) == len(senders)


def test_an_admin_request_to_a_node_that_does_not_read_is_refused(place):
    place.router()
    with contextlib.closing(AdminPool(place.context, {1: place.endpoint})) as pool:
        until(lambda: pool.request(1, "status"))
        sent = (
            pool.request(1, "status", {"x": bytes(10_000)}) for _ in range(100 * HIGH_WATER_MARK)
        )
        assert None in sent


def has_left(client, part):
    return not client.send([Outgoing(1, 1, [part])])


def test_a_request_of_a_client_to_a_node_that_does_not_read_is_refused(place):
    place.router()
    with contextlib.closing(Connections(Endpoints(CLUSTER, {1: place.endpoint}), 4)) as client:
        until(lambda: has_left(client, b"request"))
        assert not all(has_left(client, bytes(10_000)) for _ in range(1_000))


# --- a failed handshake ---------------------------------------------------------------


def test_the_pause_doubles_after_each_failed_handshake_and_a_success_resets_it(place, monkeypatch):
    now = [0]
    monkeypatch.setattr(node.transport.sockets, "monotonic_ns", lambda: now[0])
    dialer, pauses = Dialer(place.dealer(), place.endpoint), []

    def await_end():
        until(dialer.read_events)
        pauses.append(dialer.due_ns - now[0])
        now[0] = dialer.due_ns

    for _ in range(6):
        fail_next_handshake(place.path, dialer.redial)
        await_end()
    router = place.router()
    dialer.redial()
    assert dialer.socket.poll(WAIT_MS, zmq.POLLOUT)
    router.close()
    await_end()
    dialer.redial()
    assert dialer.due_ns == FOREVER, "a peer that is down needs no timer"
    dialer.close()
    doubled = [REDIAL_NS_MIN << times for times in range(4)]
    assert pauses == [*doubled, REDIAL_NS_MAX, REDIAL_NS_MAX, REDIAL_NS_MIN]


def test_a_connection_that_libzmq_has_restored_is_kept(place, monkeypatch):
    router, dialer = place.router(), Dialer(place.dealer(), place.endpoint)
    assert dialer.socket.poll(WAIT_MS, zmq.POLLOUT)
    router.close()
    until(dialer.read_events)
    place.router()
    assert dialer.monitor.poll(WAIT_MS)
    due_ns = dialer.due_ns
    monkeypatch.setattr(node.transport.sockets, "monotonic_ns", lambda: due_ns)
    dialer.redial()
    assert dialer.due_ns == due_ns, "an unread event comes first"
    assert not dialer.read_events()
    assert dialer.due_ns == FOREVER
    dialer.close()


def test_a_client_reaches_its_node_after_a_failed_handshake(place):
    with contextlib.closing(Connections(Endpoints(CLUSTER, {1: place.endpoint}), 4)) as client:
        fail_next_handshake(place.path)
        router = place.router()
        until(lambda: client.wait(0) and has_left(client, b"request"))
        assert router.recv_multipart()[1:] == [b"request"]


def test_the_admin_pool_reaches_its_node_after_a_failed_handshake(place):
    with contextlib.closing(AdminPool(place.context, {1: place.endpoint})) as pool:
        fail_next_handshake(place.path)
        router = place.router()
        until(lambda: pool.request(1, "status"))
        assert router.recv_multipart()


def test_a_listener_accepts_others_after_a_failed_handshake(place):
    router = place.router()
    fail_handshake(place.raw())
    place.client(router, b"next")


# --- death in mid-message -------------------------------------------------------------


@pytest.mark.parametrize("sent", [1, 2])
def test_the_message_after_one_whose_receiver_died_halfway_arrives_whole(place, sent):
    router, dealer = place.router(), place.dealer()
    monitor = dealer.get_monitor_socket(zmq.EVENT_CONNECT_RETRIED)
    dealer.connect(place.endpoint)
    assert dealer.poll(WAIT_MS, zmq.POLLOUT)

    class Fatal(list):
        def __iter__(self):
            yield from self[:sent]
            router.close()
            assert monitor.poll(WAIT_MS)
            select.select([], [], [], 0.005)  # a send reads libzmq's commands once per millisecond
            yield from self[sent:]

    with contextlib.suppress(zmq.Again):
        send_parts(dealer, Fatal([b"a", b"b", b"c"]))
    dealer.disable_monitor()
    monitor.close(0)
    successor = place.router()
    assert dealer.poll(WAIT_MS, zmq.POLLOUT)
    send_parts(dealer, [b"first", b"message"])
    send_parts(dealer, [b"second", b"message"])
    assert successor.recv_multipart()[1:] == [b"first", b"message"]


def test_a_listener_discards_the_parts_of_a_sender_that_died_halfway(place):
    router = place.router()
    with place.raw() as link:
        link.sendall(b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"NULL".ljust(20, b"\0") + bytes(32))
        ready = b"\x05READY\x0bSocket-Type\0\0\0\x06DEALER"
        link.sendall(bytes([4, len(ready)]) + ready)
        answer = b""
        while b"READY" not in answer:
            answer += (part := link.recv(200))
            assert part
        link.sendall(b"\x00\x05whole" + b"\x01\x04half")
        assert router.recv_multipart()[1:] == [b"whole"]
    place.client(router, b"next")
    assert not drain(router, MIB).messages


def test_clients_that_stop_reading_share_one_bound_and_do_not_block_a_reader(place, monkeypatch):
    monkeypatch.setattr("node.transport.handed_over.HANDED_BYTES_SHARED", 4 * MIB)
    monkeypatch.setattr("node.transport.handed_over.HANDED_BYTES_MAX", 12 * MIB)
    monkeypatch.setattr("node.transport.replies.UNSENT_REPLIES_BYTES_MAX", 16 * MIB)
    lane = ClientChannel(ClientSocket(router := place.router(), mark_used=lambda: None), CLUSTER)
    suspended = [b"suspended %d" % number for number in range(4)]
    for name in suspended:
        dealer = place.dealer()
        dealer.routing_id, dealer.rcvhwm = name, 1
        dealer.connect(place.endpoint)
        dealer.send(b"hello")
        router.recv_multipart()
        reply_numbers(lane, name, 30, MIB)
    # Beside the node, each client's own ZeroMQ holds up to two replies.
    assert lane.unsent.bytes_out < (12 + 2 * len(suspended) + 1) * MIB
    assert lane.unsent.size <= 16 * MIB

    reader = place.client(router, b"reader")
    for number in range(20):
        lane.send_replies([(b"reader", [b"%d" % number, LARGE])])
        until(lambda: (lane.socket.send_unsent(), reader.poll(1))[1])
        assert bytes(split_reply(*reader.recv_multipart())[0]) == b"%d" % number

    for dealer in place.sockets[1:]:
        dealer.close(0)
    until(lambda: (lane.socket.send_unsent(), lane.unsent.size)[1] == 0)
