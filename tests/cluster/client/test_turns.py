"""The writes and the replies of one turn, as lists."""

import queue

import pytest

from cluster.client.api import put_each
from cluster.client.request import Call
from cluster.client.types import DefiniteError, Get, IndefiniteError
from node.kv import commands
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome, Outcomes
from node.wire.client import Status, encode_read_reply, encode_refusal
from tests.cluster.client_script import MS, SECOND, opened
from tests.cluster.fake_cluster import GENEROUS_S
from tests.support.replies import encode_write_reply


def in_flight(count, **knobs):
    s = opened(request_operations=1, requests_in_flight=64, **knobs)
    calls = [Call(commands.put(b"k%d" % n, b""), s.now + 9 * SECOND) for n in range(count)]
    return s, s.core.submit_writes(calls, s.now), s.poll()


def ok(s, sent):
    return encode_write_reply(s.origin(sent, 1, 1), s.apply(sent))


def test_each_write_of_a_turn_is_a_request_with_the_same_floor():
    _, _, sent = in_flight(5)
    stamps = [commands.unpack_stamp(one.request.body, 4) for one in sent]
    assert [(seq, acked_below) for _, seq, acked_below in stamps] == [(n, 2) for n in range(2, 7)]


def test_only_the_writes_that_do_not_fit_are_refused():
    s, tickets, sent = in_flight(5, pending_operations_max=3)
    assert len(sent) == 3
    refused = [(done.ticket, type(done.error)) for done in s.done()]
    assert refused == [(ticket, DefiniteError) for ticket in tickets[3:]]


def test_each_reply_in_a_mixed_list_has_its_own_effect():
    s, tickets, (first, second, third) = in_flight(3)
    read_ticket = s.read(Get(b"absent"))
    read = s.poll_one()
    answer = ok(s, first)
    refusal = encode_refusal(s.origin(second, 1, 1), Status.BAD_REQUEST, "")
    found = encode_read_reply(s.origin(read, 1, 1), s.machine.query_all(read.request.queries))
    s.core.receive(1, [answer, answer, [b"\xc1"], refusal, ok(s, third), found], s.now)
    ends = [(done.ticket, done.error is None) for done in s.done()]
    assert ends == [*zip(tickets, [True, False, True], strict=True), (read_ticket, True)]
    assert (s.core.unexpected, s.core.malformed, s.core.pending) == (1, 1, 0)


def test_an_answer_behind_another_counts_only_from_the_node_that_was_asked():
    s, tickets, (first, _) = in_flight(2)
    s.core.peer_lost(1, s.now)
    retry = s.poll_one(50 * MS)
    s.ok(retry)
    second_retry = s.poll_one()
    s.put()
    fresh = s.poll_one()
    assert (first.node, second_retry.node, fresh.node) == (1, 2, 2)
    late = type(first)(1, first.id + 1, second_retry.request, first.outgoing)
    s.core.receive(1, [ok(s, late), ok(s, fresh)], s.now)
    assert [done.ticket for done in s.done()] == [tickets[1]]
    assert s.core.unexpected == 1


def test_an_expired_session_in_a_list_is_indefinite_only_for_the_request_in_doubt():
    s, tickets, (first,) = in_flight(1)
    s.refuse(first, Status.LEAD_LOST, leader=2, term=2)
    retry = s.poll_one()
    s.refuse(retry, Status.BUSY, leader=2, term=2)
    s.put()
    sent = s.poll(50 * MS)
    expired = Outcomes([Outcome(OutcomeCode.SESSION_EXPIRED, 0)])
    s.core.receive(2, [encode_write_reply(s.origin(one, 2, 2), expired) for one in sent], s.now)
    assert [(done.ticket, type(done.error)) for done in s.done()] == [(tickets[0], IndefiniteError)]
    assert s.core.pending == 1


@pytest.mark.parametrize("answered", [(0, 1), (0, 2)])
def test_a_list_of_answers_restarts_the_clock_of_the_oldest_open_request(answered):
    s, _, sent = in_flight(4, request_timeout_ns=500 * MS)
    s.now += 100 * MS
    s.core.receive(1, [ok(s, sent[place]) for place in answered], s.now)
    assert s.poll() == []
    assert s.core.next_deadline() == s.now + 500 * MS


def test_a_turn_reads_many_small_replies_but_only_one_large_one():
    small, _, _ = in_flight(40)
    large = opened()
    for _ in range(1_000):
        large.put()
    large.poll()
    assert (small.core.replies_per_turn(), large.core.replies_per_turn()) == (40, 1)


def test_a_listener_gets_each_put_with_its_tag(client):
    heard = queue.SimpleQueue()
    put_each(client, [(b"k%d" % n, b"v", n) for n in range(20)], GENEROUS_S, heard.put)
    answers = []
    while len(answers) < 20:
        answers += heard.get(timeout=GENEROUS_S)
    assert sorted(tag for tag, outcome in answers if isinstance(outcome, Outcome)) == [*range(20)]


def test_one_invalid_put_starts_none_of_its_list(client):
    with pytest.raises(DefiniteError):
        put_each(client, [(b"good", b"v", 1), (b"", b"v", 2)], GENEROUS_S, print)
    client.put(b"later", b"")
    assert client.get(b"good").item is None
