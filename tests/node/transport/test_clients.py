"""The client lane over a real ipc socket, in front of a real group."""

import struct
import tempfile
import time
from collections.abc import Iterator

import msgpack
import pytest
import zmq
from msgspec import structs

from node.kv.outcomes import Outcome
from node.limits import (
    DRAIN_FRAMES_MAX,
    PEER_FRAME_BYTES_MAX,
    PEER_HIGH_WATER_MARK,
    REQUEST_BYTES_MAX,
    REQUESTS_BYTES_PER_TURN_MAX,
    UNSENT_REPLIES_BYTES_MAX,
)
from node.raft.types import GroupId
from node.transport.client_socket import ClientSocket
from node.transport.clients import ClientChannel
from node.transport.sockets import bind_router
from node.wire.client import (
    ReadReply,
    Refusal,
    Reply,
    Status,
    WriteReply,
    decode_reply,
    decode_request,
    encode_read_request,
    encode_write_request,
    split_reply,
)
from tests.node.mutants import mutants
from tests.node.rig import (
    CLUSTER,
    SESSION,
    Node,
    body_of,
    lengths_of,
    put_entry,
    read_of,
    write_of,
)

DEADLINE_S = 60


class Rig:
    """A lone leader whose replies leave through a client lane."""

    def __init__(self, directory: str) -> None:
        self.endpoint = f"ipc://{directory}/n1.client"
        self.context: zmq.Context = zmq.Context()
        self.router = bind_router(self.context, self.endpoint, PEER_FRAME_BYTES_MAX)
        self.lane = ClientChannel(ClientSocket(self.router, mark_used=lambda: None), CLUSTER)
        self.node = Node()
        self.node.lead_alone()
        for group in self.node.multi.groups.values():
            group.writes._replies = group.reads._replies = self.lane
        self.sockets = [self.router]
        self.client = self.connect()

    def connect(self, name: bytes = b"", *, queued_max: int = 1_000) -> zmq.Socket:
        socket: zmq.Socket = self.context.socket(zmq.DEALER)
        self.sockets.append(socket)
        socket.linger = 0
        socket.rcvtimeo = int(DEADLINE_S * 1000)
        socket.rcvhwm = queued_max
        if name:
            socket.setsockopt(zmq.IDENTITY, name)
        socket.connect(self.endpoint)
        assert socket.poll(DEADLINE_S * 1000, zmq.POLLOUT)
        return socket

    @property
    def taken(self) -> int:
        return self.lane.requests + self.lane.malformed

    def serve(self, count: int = 1) -> None:
        """Take so many frames in, and let the node come to rest."""
        wanted = self.taken + count
        deadline = time.monotonic() + DEADLINE_S
        while self.taken < wanted:
            assert time.monotonic() < deadline, "the requests did not arrive"
            if self.router.poll(5):
                self.lane.receive(self.node.multi)
        self.node.run_until_idle()

    def ask(self, parts) -> Reply:
        self.client.send_multipart([bytes(part) for part in parts])
        self.serve()
        return decode_reply(split_reply(*self.client.recv_multipart()))

    def close(self) -> None:
        for socket in self.sockets:
            socket.close(0)
        self.context.term()


@pytest.fixture
def rig() -> Iterator[Rig]:
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        rig = Rig(directory)
        yield rig
        rig.close()


def header(*, version=2, kind=1, number=5, cluster=CLUSTER, group=0, extra=1) -> bytes:
    packed: bytes = msgpack.packb([version, kind, number, cluster, group, extra])
    return packed


def test_a_put_and_a_get_over_the_socket(rig):
    opened = rig.ask(encode_write_request(write_of(SESSION)))
    assert isinstance(opened, WriteReply)
    session = int.from_bytes(opened.outcomes[0].detail, "little")
    done = rig.ask(encode_write_request(write_of(put_entry(session, 1, b"k", b"v" * 100_000))))
    assert isinstance(done, WriteReply)
    assert done.outcomes == [Outcome(0, 1)]
    found = rig.ask(encode_read_request(read_of([1, b"k"])))
    assert isinstance(found, ReadReply)
    assert found.results[0][1] == [b"k", b"v" * 100_000, 1, 1, 1]
    assert (rig.lane.requests, rig.lane.unsent.frames_out) == (3, 3)
    assert rig.lane.socket.bytes_in > 100_000 < rig.lane.unsent.bytes_out


# --- definite refusals ----------------------------------------------------------------

BAD = [
    pytest.param([header(extra=2), body_of(b"x")], id="count"),
    pytest.param([header(extra=0), b""], id="no entries"),
    pytest.param([header(), struct.pack("<I", 5) + b"x"], id="lengths"),
    pytest.param([header(), struct.pack("<I", 0xFFFF_FFFF) + b"x"], id="a length of 4 GiB"),
    pytest.param([header(), b"\1\0\0"], id="lengths cut"),
    pytest.param([header(extra=(1 << 64) - 1), body_of(b"x")], id="more entries than there are"),
    pytest.param([header(kind=3), b""], id="kind"),
    pytest.param([header(kind=2, extra=0), b"", b""], id="a read in three parts"),
    pytest.param([header(kind=1), lengths_of(b"x"), b"x"], id="a write in three parts"),
    pytest.param([header(kind=2, extra=4), msgpack.packb([])], id="consistency"),
    pytest.param([header(kind=2, extra=0), b"\xc1"], id="queries are no msgpack"),
    pytest.param([header(kind=2, extra=0), msgpack.packb({})], id="queries are no list"),
    pytest.param([header(kind=2, extra=0), msgpack.packb([[3, b"k"]])], id="a query of no kind"),
    pytest.param([header(group=9), body_of(b"x")], id="a group that is not here"),
    pytest.param(
        [header(), body_of(bytes(REQUEST_BYTES_MAX + 1))],
        id="too large",
    ),
]


@pytest.mark.parametrize("parts", BAD)
def test_a_request_that_is_wrong_is_refused_with_its_number_and_a_reason(rig, parts):
    reply = rig.ask(parts)
    assert isinstance(reply, Refusal)
    assert (reply.status, reply.origin.request_id) == (Status.BAD_REQUEST, 5)
    assert reply.text


def test_a_request_for_another_cluster_is_refused_and_told_whose_this_is(rig):
    reply = rig.ask([header(cluster=bytes(16)), body_of(SESSION)])
    assert isinstance(reply, Refusal)
    assert reply.status is Status.FOREIGN_CLUSTER
    assert CLUSTER.hex() in reply.text
    assert rig.lane.foreign == 1
    assert rig.node.core.log.last_index == 1, "nothing was appended"


# --- what is not answered -------------------------------------------------------------

NOISE = [
    [b""],
    [b"", b""],
    [b"", header(), body_of(SESSION)],  # a REQ socket's empty delimiter
    [b"x"] * 50,
    [b""] * 5_000,
    [header(extra=True), body_of(SESSION)],  # once a struct.error: True is no count
    [header(number=True), body_of(SESSION)],
    [header(kind=True), body_of(SESSION)],
    [header(group=True), body_of(SESSION)],
    [header(version=1), body_of(SESSION)],
    [header(number=0), body_of(SESSION)],
    [header(number=-1), body_of(SESSION)],
    [header(cluster=b"short"), body_of(SESSION)],
    [header(group=1 << 32), body_of(SESSION)],
    [header() + b"\0", body_of(SESSION)],
    [b"\x91" * 100, body_of(SESSION)],
]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("parts", NOISE, ids=range(len(NOISE)))
def test_noise_is_counted_and_not_answered_and_the_next_request_is_served(rig, parts):
    rig.client.send_multipart(parts)
    rig.serve()
    reply = rig.ask(encode_write_request(write_of(SESSION, request_id=77)))
    assert reply.origin.request_id == 77
    assert isinstance(reply, WriteReply)
    assert rig.lane.malformed == 1
    assert not rig.client.poll(0)


def test_seeded_garbage_leaves_the_lane_in_order(rig):
    honest = [
        [bytes(p) for p in encode_write_request(write_of(b"one", b"two"))],
        [bytes(p) for p in encode_read_request(read_of([1, b"k"], local=True))],
    ]
    for number, frame in enumerate(mutants(21, honest, 2_000), 1):
        rig.client.send_multipart(frame)
        if number % 100 == 0:
            rig.serve(100)
            while rig.client.poll(0):
                decode_reply(split_reply(*rig.client.recv_multipart()))
    assert rig.lane.malformed > 1_000
    reply = rig.ask(encode_write_request(write_of(SESSION, request_id=10**9)))
    while reply.origin.request_id != 10**9:  # late answers to garbage
        reply = decode_reply(split_reply(*rig.client.recv_multipart()))
    assert isinstance(reply, WriteReply)


# --- bounds and vanished clients ------------------------------------------------------


def is_connected(router: zmq.Socket, client: bytes) -> bool:
    """Ask by sending. A full queue refuses a message too, but with another error."""
    try:
        router.send_multipart([client, b""], zmq.NOBLOCK)
    except zmq.ZMQError as error:
        return error.errno != zmq.EHOSTUNREACH
    return True


def test_a_reply_to_a_client_that_is_gone_is_dropped_and_counted(rig):
    gone = rig.connect(b"gone")
    gone.send_multipart([bytes(p) for p in encode_write_request(write_of(SESSION))])
    wanted, deadline = rig.taken + 1, time.monotonic() + DEADLINE_S
    while rig.taken < wanted:
        assert time.monotonic() < deadline
        rig.lane.receive(rig.node.multi)
    gone.close(0)
    while is_connected(rig.router, b"gone"):  # the connection closes in ZeroMQ's own time
        assert time.monotonic() < deadline
        rig.lane.receive(rig.node.multi)  # a ROUTER learns of the end only when it reads
    rig.node.run_until_idle()
    assert (rig.lane.unsent.dropped, rig.lane.unsent.frames_out) == (1, 0)
    assert isinstance(rig.ask(encode_write_request(write_of(SESSION))), WriteReply)


def test_a_client_that_reads_nothing_loses_replies_and_costs_no_time_and_bounded_memory(rig):
    lazy = rig.connect(b"lazy", queued_max=1)  # otherwise ZeroMQ's thread reads for it
    lazy.send_multipart([bytes(p) for p in encode_read_request(read_of([1, b"k"], local=True))])
    rig.serve()
    began = time.monotonic()
    count = 0
    while rig.lane.unsent.dropped == 0:
        rig.lane.send_replies([(b"lazy", [b"x" * 50_000])])
        count += 1
        assert count < UNSENT_REPLIES_BYTES_MAX // 50_000 + 2 * PEER_HIGH_WATER_MARK
    assert time.monotonic() - began < DEADLINE_S
    assert isinstance(rig.ask(encode_write_request(write_of(SESSION))), WriteReply)


def test_a_turn_takes_a_bounded_number_of_requests_however_small(rig):
    clients = [rig.connect() for _ in range(8)]
    count = 8 * PEER_HIGH_WATER_MARK
    for number in range(count):
        clients[number % 8].send(b"")
    takes: list[int] = []
    while sum(takes) < count:
        assert rig.router.poll(DEADLINE_S * 1000)
        before = rig.lane.malformed
        rig.lane.receive(rig.node.multi)
        takes.append(rig.lane.malformed - before)
    assert max(takes) <= DRAIN_FRAMES_MAX


def test_a_turn_takes_a_bounded_number_of_bytes(rig):
    entry = b"x" * (2 << 20)
    for number in range(1, 11):
        rig.client.send_multipart(
            [bytes(p) for p in encode_write_request(write_of(entry, request_id=number))]
        )
    takes: list[int] = []
    while sum(takes) < 10:
        assert rig.router.poll(DEADLINE_S * 1000)
        before = rig.lane.requests
        rig.lane.receive(rig.node.multi)
        takes.append(rig.lane.requests - before)
    assert max(takes) <= REQUESTS_BYTES_PER_TURN_MAX // len(entry)


def test_a_large_request_that_is_a_batch_of_its_own_is_not_copied(rig):
    """Its frame holds the body and nothing else; a small one would hold a block of others'."""
    for entry, kept in ((b"x" * 100_000, memoryview), (b"x" * 1_000, bytes)):
        request = write_of(SESSION, entry)
        rig.ask(encode_write_request(request))
        last = rig.node.core.log.batches[-1]
        batch = rig.node.store.read(GroupId(0), last.base_index)
        assert type(batch.body) is kept
        assert bytes(batch.body) == request.body
    assert rig.node.runtime.writes.backlog.clients == {}


def test_a_small_write_does_not_keep_the_block_in_which_it_arrived():
    parts = [memoryview(part) for part in encode_write_request(write_of(SESSION))]
    assert type(decode_request(parts).body) is bytes


def test_a_retry_of_a_large_write_in_the_same_turn_is_answered_but_not_appended(rig):
    before = rig.node.core.log.last_index
    for number in (8, 9):
        rig.node.runtime.write([write_of(b"x" * 70_000, request_id=number)])
    rig.node.run_until_idle()
    assert rig.node.core.log.last_index == before + 1
    assert rig.lane.unsent.dropped == 2, "two replies, to a client that is not connected"


def test_requests_that_are_joined_give_their_memory_back(rig, monkeypatch):
    monkeypatch.setattr("node.storage.cache.UNCACHED_BYTES_MIN", 1 << 30)
    runtime = rig.node.runtime
    for number in (8, 9):
        request = write_of(bytes([number]) * 70_000, request_id=number)
        runtime.write([structs.replace(request, body=memoryview(request.body))])
    rig.node.run_until_idle()
    last = rig.node.core.log.batches[-1]
    assert last.count == 2
    assert type(rig.node.store.read(GroupId(0), last.base_index).body) is bytes


@pytest.mark.parametrize(("size", "is_kept"), [(1_000, True), (70_000, False)])
def test_a_large_batch_leaves_the_memory_when_it_is_applied_and_stays_readable(rig, size, is_kept):
    request = write_of(b"x" * size)
    rig.node.runtime.write([request])
    rig.node.run_until_idle()
    place = GroupId(0), rig.node.core.log.batches[-1].base_index
    batch = rig.node.store.read(*place)
    assert (batch.body, batch is rig.node.store.read(*place)) == (request.body, is_kept)
