"""ReadIndex (thesis §6.4): which answers prove that a read at an index is linearizable."""

import pytest

from node.raft.messages import Heartbeat, Message
from node.raft.reads import PendingReads
from node.raft.types import Index, ReadContext
from tests.node.raft.letters import ack, append, heartbeat_reply
from tests.node.raft.lone import Lone, lone_leader


def ask(lone: Lone, *contexts: int) -> list[Message]:
    for context in contexts:
        lone.core.read(ReadContext(context))
    return lone.turn()


def granted(lone: Lone) -> list[tuple[object, int, bool]]:
    taken: list[tuple[object, int, bool]] = [
        (grant.context, grant.index, grant.ok) for grant in lone.grants
    ]
    lone.grants.clear()
    return taken


def rounds(messages: list[Message]) -> list[int]:
    return [message.round for message in messages if isinstance(message, Heartbeat)]


def test_a_read_is_granted_at_its_commit_index_once_a_quorum_confirms_the_lead():
    """Thesis §6.4, steps 2 and 3."""
    lone = lone_leader(5)
    assert rounds(ask(lone, 70)) == [1, 1, 1, 1]
    for _ in range(4):  # the answers of one voter count once
        lone.step(heartbeat_reply((2, 1), 1, 1))
    assert granted(lone) == []
    lone.step(heartbeat_reply((3, 1), 1, 1))
    assert granted(lone) == [(70, 1, True)]


def test_reads_of_one_turn_share_a_round():
    lone = lone_leader()
    assert rounds(ask(lone, 1, 2, 3)) == [1, 1]
    lone.step(heartbeat_reply((2, 1), 1, 1))
    assert granted(lone) == [(1, 1, True), (2, 1, True), (3, 1, True)]


def test_an_answer_to_an_older_round_proves_nothing_for_a_newer_read():
    """etcd#20418: late, repeated and reordered answers."""
    lone = lone_leader()
    ask(lone, 1)
    ask(lone, 2)
    for _ in range(3):
        lone.step(heartbeat_reply((2, 1), 1, 1), heartbeat_reply((3, 1), 1, 1))
    assert granted(lone) == [(1, 1, True)]
    lone.step(heartbeat_reply((2, 1), 1, 2))
    lone.step(heartbeat_reply((2, 1), 1, 1))
    assert granted(lone) == [(2, 1, True)]


def test_an_answer_to_a_newer_round_proves_the_older_reads_too():
    lone = lone_leader()
    ask(lone, 1)
    ask(lone, 2)
    lone.step(heartbeat_reply((3, 1), 1, 2))
    assert granted(lone) == [(1, 1, True), (2, 1, True)]


def test_a_lost_round_is_repeated_by_the_next_heartbeat():
    lone = lone_leader()
    ask(lone, 1)
    lone.now = lone.core.next_deadline
    lone.core.tick(lone.now)
    assert rounds(lone.turn()) == [1, 1]


def test_a_read_waits_for_the_first_commit_of_the_term():
    """Thesis §6.4, step 1 (etcd#7331): before it the commit index may lag."""
    lone = Lone(3)
    lone.lead()
    assert rounds(ask(lone, 1)) == []
    lone.step(heartbeat_reply((2, 1), 1), heartbeat_reply((3, 1), 1))
    assert granted(lone) == []
    lone.step(ack((2, 1), 1, 1))
    sent = lone.step(ack((3, 1), 1, 1))
    assert rounds(sent) == [1, 1]
    lone.step(heartbeat_reply((2, 1), 1, 1))
    assert granted(lone) == [(1, 1, True)]


def test_a_read_sees_what_was_committed_before_it_was_asked():
    lone = lone_leader()
    lone.propose()
    lone.sync()
    lone.step(ack((2, 1), 1, 2))
    ask(lone, 1)
    lone.step(heartbeat_reply((2, 1), 1, 1))
    assert granted(lone) == [(1, 2, True)]


def test_reads_are_refused_when_the_lead_is_lost():
    """Those that wait for a round and those that wait for a commit."""
    lone = lone_leader()
    ask(lone, 1)
    lone.core.read(ReadContext(2))
    lone.step(append((2, 1), 2, (1, 1)))
    assert granted(lone) == [(1, 0, False), (2, 0, False)]


def test_answers_of_an_earlier_leadership_do_not_count():
    """Rounds start anew with each term; messages carry the term."""
    lone = lone_leader()
    ask(lone, 1)
    lone.step(append((2, 1), 2, (1, 1)))
    lone.sync()
    lone.lead()
    term = lone.core.term
    assert term == 3
    lone.sync()
    lone.step(ack((2, 1), term, 2))
    lone.grants.clear()
    assert rounds(ask(lone, 2)) == [1, 1]
    lone.step(heartbeat_reply((2, 1), 1, 1), heartbeat_reply((3, 1), 1, 1))
    assert granted(lone) == []
    lone.step(heartbeat_reply((3, 1), term, 1))
    assert granted(lone) == [(2, 2, True)]


def test_a_single_voter_grants_at_once():
    lone = lone_leader(1)
    assert ask(lone, 5) == []
    assert granted(lone) == [(5, 1, True)]


# ---- the queue itself --------------------------------------------------------------------------


def test_reads_pass_through_waiting_registered_and_confirmed():
    reads = PendingReads()
    assert not reads.register(Index(4), 0), "nothing waits: no round"
    for context in (1, 2):
        reads.add(ReadContext(context))
    assert (len(reads), reads.round) == (2, 0)
    assert reads.register(Index(4), 0)
    reads.add(ReadContext(3))
    assert reads.register(Index(6), 0)
    reads.add(ReadContext(4))
    assert (len(reads), reads.round) == (4, 2)
    assert reads.confirmed(0) == []
    assert [(grant.context, grant.index) for grant in reads.confirmed(1)] == [(1, 4), (2, 4)]
    assert [grant.context for grant in reads.abort()] == [3, 4]
    assert len(reads) == 0
    assert reads.abort() == []


@pytest.mark.parametrize("quorum_round", [2, 9])
def test_confirming_a_round_confirms_all_before_it_in_order(quorum_round):
    reads = PendingReads()
    for context in (1, 2):
        reads.add(ReadContext(context))
        reads.register(Index(context), 0)
    while reads.round < quorum_round:
        reads.start_round()
    assert reads.confirmed(quorum_round + 1) == [], "that round has not started"
    assert [grant.context for grant in reads.confirmed(quorum_round)] == [1, 2]
