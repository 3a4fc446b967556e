"""The relay between the client lanes of two nodes, with real sockets for the clients and frames in a list."""

from types import SimpleNamespace

import pytest
import zmq

from node.faults.rules import FaultRules, Rule
from node.kv.outcomes import Outcome, Outcomes
from node.limits import PEER_FRAME_BYTES_MAX
from node.raft.types import FOREVER
from node.transport import forwarding
from node.transport.client_socket import ClientSocket
from node.transport.faulty import FaultyLinks, with_flipped_bit
from node.transport.forwarding import ForwardingChannel
from node.transport.sockets import bind_router, receive_parts
from node.wire.client import (
    TARGET,
    ReplyOrigin,
    Status,
    WriteRequest,
    decode_reply,
    encode_refusal,
    encode_write_request,
    split_reply,
)
from node.wire.codec import Sender, WireError, decode_peer_frame, encode_alone
from tests.support.replies import encode_write_reply

CLUSTER = bytes(range(16))


class Node:
    """A lane, with the links, the group and the sink of requests that it needs."""

    def __init__(self, context, number):
        self.context, self.number = context, number
        self.socket = bind_router(context, f"inproc://n{number}", PEER_FRAME_BYTES_MAX)
        self.requests, self.frames, self.clients, self.connected = [], [], [], True
        self.take_requests = lambda requests: self.requests.extend(requests) or []
        self.core = SimpleNamespace(
            term=3, leader=2, durable_index=0, learn_commit=lambda *place: self.learned.add(place)
        )
        self.learned = set()
        self.applied = 0
        self.links = FaultyLinks(FaultRules(number, lambda: 1), lambda _, x: self.frames.append(x))
        self.restart(incarnation=100)

    def restart(self, incarnation):
        self.me = Sender(CLUSTER, self.number, incarnation)
        socket = ClientSocket(self.socket, mark_used=lambda: None)
        self.lane = ForwardingChannel(socket, self.me, self, lambda _: self, on_relay=lambda: None)

    def is_crossing(self, _peer, _flow):
        return False

    def reaches(self, _):
        return self.connected

    def send(self, messages):
        for message in messages:
            self.links.take(message, encode_alone(self.me, message))

    def ask(self, target, request_id=7):
        """Send a write of a new client."""
        client = self.context.socket(zmq.DEALER)
        self.clients.append(client)
        client.connect(f"inproc://n{self.number}")
        return self.repeat(client, target, request_id)

    def repeat(self, client, target, request_id):
        write = WriteRequest(request_id, CLUSTER, 0, 1, b"\x50\0\0\0" + bytes(80))
        client.send_multipart([TARGET.pack(target), *encode_write_request(write)])
        assert self.socket.poll(5_000)
        self.lane.receive(self)
        return client

    def answer(self, position=0, revision=5):
        request, outcomes = self.requests[position], Outcomes()
        outcomes.add(Outcome(0, revision))
        origin = ReplyOrigin(request.request_id, 0)
        self.lane.send_replies([(request.client, encode_write_reply(origin, outcomes))])

    def deliver(self, to):
        self.lane.flush()
        while self.frames:
            frame = self.frames.pop(0)
            assert max(map(len, frame)) <= PEER_FRAME_BYTES_MAX
            assert to.lane.take_relayed(to, decode_peer_frame(to.number, frame)[1]) == []


@pytest.fixture
def nodes():
    context = zmq.Context()
    yield Node(context, 1), Node(context, 2)
    context.destroy(0)


def reply_of(client):
    frames = receive_parts(client)
    return decode_reply(split_reply(*frames)) if frames else None


def test_two_clients_with_the_same_request_id_get_their_own_replies(nodes):
    own, target = nodes
    first, second = own.ask(2), own.ask(2)
    own.deliver(target)
    assert not own.requests
    target.answer(1, revision=22)
    target.answer(0, revision=11)
    target.deliver(own)
    assert [reply_of(each).outcomes[0].revision for each in (first, second)] == [11, 22]


def test_a_reply_for_an_earlier_life_of_the_relaying_node_is_dropped(nodes):
    own, target = nodes
    client = own.ask(2)
    own.deliver(target)
    own.restart(incarnation=200)  # the same socket, so the identity of the client repeats
    target.answer()
    target.deliver(own)
    assert (reply_of(client), own.lane.unsent.dropped) == (None, 1)


def test_a_retry_is_not_relayed_while_the_first_attempt_crosses_a_narrow_link(nodes):
    own, target = nodes
    client = own.ask(2, 1)
    own.repeat(client, 2, 2)
    own.is_crossing = lambda *_: True
    own.repeat(client, 2, 3)
    own.deliver(target)
    target.answer()
    target.deliver(own)
    own.repeat(client, 2, 4)
    own.deliver(target)
    assert [request.request_id for request in target.requests] == [1, 2, 4]


@pytest.mark.parametrize(("leader", "frames"), [(2, 1), (3, 2)])
def test_a_retry_for_another_node_is_not_relayed_while_the_first_target_leads(
    nodes, leader, frames
):
    own, _ = nodes
    own.core.leader, own.is_crossing = leader, lambda peer, _: peer == 2
    own.ask(2, 1)
    refusal = reply_of(own.ask(3, 2))
    if leader == 2:
        assert (refusal.status, refusal.origin.leader) == (Status.NOT_LEADER, 2)
    assert len(own.frames) == frames


def test_a_retry_is_not_relayed_while_its_answer_waits_for_a_crossing_append(nodes):
    own, target = nodes
    own.is_crossing, target.applied = lambda *_: True, 9
    client = own.ask(2, 1)
    own.deliver(target)
    target.answer()
    target.deliver(own)
    own.repeat(client, 2, 2)
    own.core.durable_index = own.applied = 9
    own.deliver(target)
    own.repeat(client, 2, 3)
    own.deliver(target)
    assert [request.request_id for request in target.requests] == [1, 3]


def test_a_link_that_duplicates_delivers_a_request_once(nodes):
    own, target = nodes
    own.links.replace([Rule(1, "duplicate", 0, FOREVER, links=((1, 2),))])
    own.ask(2)
    own.deliver(target)
    assert (len(target.requests), own.links.rules.hits) == (1, {1: 1})


def test_a_request_for_a_node_without_a_connection_is_refused_at_once(nodes):
    own, _ = nodes
    own.connected = False
    refusal = reply_of(own.ask(2))
    assert (refusal.status, refusal.origin.request_id, own.frames) == (Status.UNREACHABLE, 7, [])


def test_the_latest_users_of_a_lost_node_are_told_once(nodes, monkeypatch):
    monkeypatch.setattr(forwarding, "USERS_MAX", 1)
    own, _ = nodes
    forgotten, user, other = own.ask(2), own.ask(2), own.ask(3)
    own.lane.peer_lost(2)
    own.lane.peer_lost(2)
    notice = reply_of(user)
    assert (notice.status, notice.origin.request_id) == (Status.UNREACHABLE, 0)
    assert [reply_of(each) for each in (forgotten, user, other)] == [None] * 3


@pytest.mark.parametrize("leader", [1, 2])
def test_the_answer_to_a_write_waits_until_the_own_node_has_stored_and_applied_it(nodes, leader):
    own, target = nodes[0], nodes[leader - 1]
    client = own.ask(leader)
    own.deliver(target)
    target.applied = 9
    target.answer()
    target.deliver(own)
    assert own.learned == {(9, 3)}
    for durable, applied in ((8, 9), (9, 8), (9, 9)):
        assert reply_of(client) is None
        own.core.durable_index, own.applied = durable, applied
        own.lane.flush()
    assert reply_of(client).outcomes[0].revision == 5


def test_a_refusal_does_not_wait_and_answers_that_wait_are_bounded(nodes, monkeypatch):
    monkeypatch.setattr(forwarding, "HELD_BYTES_MAX", 1)
    own, target = nodes
    client = own.ask(2)
    own.deliver(target)
    target.applied = 9
    target.answer()
    target.answer()
    target.lane.send_replies(
        [(target.requests[0].client, encode_refusal(ReplyOrigin(7, 0), Status.BUSY, ""))]
    )
    target.deliver(own)
    assert (reply_of(client).status, own.lane.unsent.dropped) == (Status.BUSY, 1)


def test_a_reply_that_is_larger_than_a_part_of_a_peer_frame_passes(nodes):
    own, target = nodes
    client = own.ask(2)
    own.deliver(target)
    parts = [b"head", bytes(range(256)) * (PEER_FRAME_BYTES_MAX // 256 + 1)]
    target.lane.send_replies([(target.requests[0].client, parts)])
    target.deliver(own)
    assert [*map(bytes, split_reply(*receive_parts(client)))] == parts


def test_no_flipped_bit_of_a_relayed_request_is_believed(nodes):
    own, _ = nodes
    own.ask(2)
    (frame,) = own.frames
    for bit in range(8 * sum(map(len, frame))):
        with pytest.raises(WireError):
            decode_peer_frame(2, with_flipped_bit(frame, bit))
