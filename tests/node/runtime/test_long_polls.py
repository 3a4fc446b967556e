"""Reads that wait for events: a real node and a real client core, with a clock by hand."""

import pytest

from cluster.client.core import ClientCore
from cluster.client.request import Call
from cluster.client.types import LOCAL, Get, ModelQuery
from node.kv import commands
from node.kv.history import GRACE_MS
from node.kv.model import Compact, ReadEvents, pack, unpack_result
from node.runtime import long_polls
from node.wire.client import decode_request
from tests.node.rig import CLUSTER, MS, Node


class Desk:
    def __init__(self):
        self.node, self.core = Node(), ClientCore(CLUSTER, [1], 1)
        self.node.lead_alone()
        self.node.replies.reply = lambda _, parts: self.core.receive(1, [parts], self.now)
        self.node.runtime.machine.state.history.bytes_max = 1 << 20
        self.requests, self.done = 0, {}
        self.put(b"first")

    @property
    def now(self):
        return self.node.clock.now

    def run(self, ms=0):
        """Let time pass. Node and client act only when their own deadlines say so."""
        end = self.now + ms * MS
        while True:
            while sent := self.core.poll(self.now):
                self.requests += len(sent)
                for one in sent:
                    self.node.multi.take_requests([decode_request(one.parts, b"client")])
                self.node.run_until_idle()
            self.done |= {x.ticket: x.error or x.result for x in self.core.take_completions()}
            if self.now >= end:
                return
            due = self.node.multi.next_deadline
            self.node.clock.now = max(self.now + 1, min(end, due, self.core.next_deadline() or end))
            if self.now >= due:
                self.node.run_until_idle()

    def put(self, key, value=b""):
        call = Call(commands.put(key, value), self.now + 100 * MS)
        (ticket,) = self.core.submit_writes([call], self.now)
        self.run()
        return self.done[ticket].revision

    def wait(self, key, revision=2, mode=None, **fields):
        query = ModelQuery(pack(ReadEvents(key, b"", revision, **{"wait_ms": 1_000} | fields)))
        ticket = self.core.submit_read(query, self.now, self.now + 100 * MS, mode=mode)
        self.run()
        return ticket

    def result(self, ticket):
        return unpack_result(self.done[ticket]).accepted()


@pytest.fixture
def desk():
    return Desk()


@pytest.mark.parametrize("mode", [None, LOCAL])
def test_a_read_is_answered_by_the_put_of_its_key_and_by_no_other(desk, mode):
    ticket = desk.wait(b"k", mode=mode)
    desk.put(b"j")
    desk.put(b"k\0")
    assert ticket not in desk.done
    revision = desk.put(b"k", b"news")
    assert [x.item.value for x in desk.result(ticket).events] == [b"news"]
    assert desk.result(ticket).next_event == (revision + 1, 0)
    assert desk.result(desk.wait(b"k", revision)).events, "old news do not wait"


def test_without_news_it_is_sent_once_and_ends_with_its_time(desk):
    before = desk.requests
    ticket = desk.wait(b"k")
    desk.run(999)
    assert ticket not in desk.done
    desk.run(1)
    assert (desk.result(ticket).events, desk.result(ticket).next_event) == ((), (2, 0))
    assert desk.requests == before + 1
    assert not desk.node.runtime.reads.long_polls.parked


def test_many_parked_reads_hold_up_neither_each_other_nor_a_get(desk):
    tickets = [desk.wait(b"%d" % n) for n in range(200)]
    desk.run(20)
    get = desk.core.submit_read(Get(b"first"), desk.now, desk.now + MS)
    desk.put(b"199")
    assert desk.done[get].item
    assert [ticket for ticket in tickets if ticket in desk.done] == tickets[-1:]


def test_a_parked_read_does_not_fall_out_of_the_history(desk):
    history = desk.node.runtime.machine.state.history
    history.bytes_max, ticket = 2_000, desk.wait(b"k")
    for _ in range(20):
        desk.put(b"other")
    assert history.kept_from > 2
    desk.put(b"k")
    assert len(desk.result(ticket).events) == 1


def test_a_batch_that_exceeds_the_history_ends_it_as_compacted(desk):
    desk.node.runtime.machine.state.history.bytes_max, ticket = 2_000, desk.wait(b"k")
    desk.put(b"k", bytes(5_000))
    with pytest.raises(ValueError, match="compacted"):
        desk.result(ticket)


def test_a_reader_has_one_parked_read_and_a_restored_map_answers_at_once(desk):
    first, second = desk.wait(b"a", reader=7), desk.wait(b"b", reader=7)
    assert (first in desk.done, second in desk.done) == (True, False)
    assert desk.result(desk.wait(b"c", 9, reached=8)).revision == 1


def test_a_node_parks_only_so_many_reads(desk, monkeypatch):
    monkeypatch.setattr(long_polls, "PARKED_MAX", 2)
    *_, last = (desk.wait(b"k", wait_ms=ms) for ms in (5_000, 5_000, 1))
    desk.run(200)
    assert "busy" in str(desk.done[last])
    assert len(desk.node.runtime.reads.long_polls.parked) == 2


def catch_up_past_a_compaction(desk):
    """Apply three puts, a compaction, and a put that the leader made long after it, all in an instant."""
    revision = [desk.put(b"k", b"%d" % n) for n in range(3)][-1]
    compaction = Call(commands.request(Compact(revision)), desk.now + 100 * MS)
    desk.core.submit_writes([compaction], desk.now)
    desk.run()
    state = desk.node.runtime.machine.state
    state.time_ms += 2 * GRACE_MS
    desk.put(b"k", b"3")
    assert state.history.kept_from == revision
    return state.history


def test_a_node_that_catches_up_gives_its_watches_the_whole_grace_time(desk):
    catch_up_past_a_compaction(desk)
    desk.run(GRACE_MS - 100)
    for revision, skip, values in [(2, 0, b"0123"), (3, 1, b"23"), (4, 0, b"23")]:
        events = desk.result(desk.wait(b"k", revision, skip=skip)).events
        assert b"".join(x.item.value for x in events) == values
    desk.run(2_000)
    with pytest.raises(ValueError, match="compacted"):
        desk.result(desk.wait(b"k"))


@pytest.mark.parametrize("size", [1_000, 5_000])
def test_compacted_events_give_way_when_the_history_is_full(desk, size):
    catch_up_past_a_compaction(desk).bytes_max = 2_000
    desk.put(b"large", bytes(size))
    with pytest.raises(ValueError, match="compacted"):
        desk.result(desk.wait(b"k"))


def test_compacted_events_before_a_hole_in_the_history_are_not_served(desk):
    state = desk.node.runtime.machine.state
    state.history.bytes_max = 2_000
    desk.put(b"k", b"before")
    desk.put(b"large", bytes(5_000))
    desk.put(b"k", b"after")
    with pytest.raises(ValueError, match="compacted"):
        desk.result(desk.wait(b"k"))


def test_the_answer_to_one_parked_read_does_not_restart_the_timeout_of_another(desk):
    for key in (b"answered", b"silent"):
        query = ModelQuery(pack(ReadEvents(key, b"", 2, wait_ms=1_000)))
        desk.core.submit_read(query, desk.now, desk.now + 60_000 * MS)
    desk.run()
    sent_at = desk.now
    desk.run(500)
    desk.put(b"answered")
    desk.run(200)
    assert desk.core.next_deadline() == sent_at + 1_250 * MS
