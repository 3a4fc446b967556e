"""The reasons that the core gives for its decisions, as they reach the message trace."""

import pytest

from node.raft.types import FOREVER
from node.tracing.messages import BATCH_MAX, FREQUENT_MAX, NOTES_MAX, MessageTrace
from tests.node.raft.kit import START
from tests.node.raft.letters import ack, append, heartbeat, pre_vote, refusal, vote
from tests.node.raft.lone import make_node


def notes_after(*messages, **state):
    node, message_trace = make_node(**state), MessageTrace(lambda: 0)
    node.core.remark_in(message_trace.remarks)
    for message in messages:
        node.core.step(message, START)
    ready = node.core.ready(START)
    message_trace.take_remarks()
    for message in (*ready.send_now, *ready.send_after_sync):
        message_trace.sent(message)
    return message_trace.take_all()


@pytest.mark.parametrize(
    ("messages", "granted", "reason"),
    [
        ([vote((2, 1), 4, (9, 2))], False, "your log ends in term 2, mine in 3"),
        ([vote((2, 1), 4, (1, 3))], False, "your log ends at index 1, mine at 2"),
        ([vote((2, 1), 4, (2, 3))], True, "your log ends where mine does"),
        ([vote((2, 1), 5, (1, 4))], True, "your log ends in term 4, mine in 3"),
        ([vote((3, 1), 4, (2, 3)), vote((2, 1), 4, (1, 1))], False, "I voted for n3"),
        ([vote((2, 1), 2, (9, 2))], False, "your term 2 is over, I am in term 3"),
        ([pre_vote((2, 1), 4, (9, 2))], False, "your log ends in term 2, mine in 3"),
        ([pre_vote((2, 1), 3, (9, 2))], False, "I am in term 3 already"),
        ([heartbeat((3, 1), 3), pre_vote((2, 1), 4, (1, 1))], False, "I still hear my leader n3"),
        ([append((2, 1), 4, (5, 3))], False, "my log ends at index 2, before 5"),
        ([append((2, 1), 4, (2, 4))], False, "my entry 2 is of term 3, yours of 4"),
        ([heartbeat((2, 1), 2)], False, "your term 2 is over, I am in term 3"),
    ],
)
def test_a_reply_names_the_rule_that_decided_it(messages, granted, reason):
    reply = notes_after(*messages, log=(1, 3))[-1]
    answer = reply.fields.get("granted", reply.fields.get("ok"))
    assert (reply.peer, answer, reply.reason) == (2, granted, reason)


def test_a_vote_that_gets_no_reply_is_noted_with_the_reason():
    [note] = notes_after(heartbeat((3, 1), 3), vote((2, 1), 4, (9, 3)), log=(1, 3))
    assert (note.kind, note.reason) == ("ignore", "I still hear my leader n3")


def test_discarded_entries_are_counted_by_term():
    notes = notes_after(append((2, 1), 4, (2, 2), [4]), log=(1, 2, 2, 3, 3, 3))
    assert [note.fields for note in notes if note.kind == "discard"] == [
        {"first": 3, "last": 3, "entries": 1, "term": 2},
        {"first": 4, "last": 6, "entries": 3, "term": 3},
    ]


def test_frequent_messages_are_noted_only_during_a_lease():
    now = [0]
    message_trace = MessageTrace(lambda: now[0])
    messages = [heartbeat((1, 2), 1), ack((1, 2), 1, 1), refusal((1, 2), 1, 1), vote((1, 2), 1)]
    assert list(message_trace.chosen(messages)) == messages[2:]
    message_trace.watch(10)
    assert list(message_trace.chosen(messages)) == messages
    now[0] = 10
    message_trace.report(1, lambda _: True)
    assert [bool(message_trace.sent(message)) for message in messages] == [False, False, True, True]


def test_a_full_ring_prefers_rare_messages_and_counts_the_rest():
    message_trace = MessageTrace(lambda: 0)
    message_trace.watch(10)
    for _ in range(FREQUENT_MAX + 7):
        message_trace.sent(heartbeat((1, 2), 1))
    for _ in range(NOTES_MAX):
        message_trace.sent(vote((1, 2), 1))
    assert not message_trace.report(1, lambda _: False)
    reports = []
    while message_trace.next_ns != FOREVER:
        message_trace.report(1, lambda report: reports.append(report.notes) is None)
    assert max(map(len, reports)) == BATCH_MAX
    notes = [note for report in reports for note in report]
    votes = sum(note.kind == "Vote" for note in notes)
    assert len(notes) == NOTES_MAX + 1
    assert [note.number for note in notes if note.what == "gap"] == [7, NOTES_MAX - votes]
