"""Each mode of reads on whole nodes: who answers, after which messages, and how new the answer is."""

from dataclasses import replace

import pytest

from node.wire.client import Consistency, ReadReply
from tests.node.rig import MS, SESSION, Cluster, Node, put_entry, read_of, write_of

SESSION_ID = 2
"""The index of its entry, after the first batch of the leader."""


@pytest.fixture
def three() -> Cluster:
    """Three nodes; 1 leads, and a session is open."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster[1].runtime.write([write_of(SESSION)])
    cluster.settle()
    return cluster


def put(cluster: Cluster, seq: int, value: bytes) -> None:
    """Write through the leader, until it has acknowledged the write."""
    leader = cluster[1]
    leader.runtime.write([write_of(put_entry(SESSION_ID, seq, b"k", value))])
    leader.replies.take()
    for _ in range(20):
        if leader.replies.told:
            return
        for node in cluster.nodes.values():
            node.sync()
        cluster.deliver()
    raise AssertionError("the write is not acknowledged")


def read(node: Node, mode: Consistency, max_age_ms: int = 0) -> None:
    node.replies.take()
    node.runtime.read([read_of([1, b"k"], mode=mode, max_age_ms=max_age_ms)])
    node.turn()


def answers(node: Node) -> list[object]:
    """Return the values that were read since the last call."""
    values = []
    for _, reply in node.replies.take():
        assert isinstance(reply, ReadReply)
        item = reply.results[0][1]
        assert isinstance(item, list)
        values.append(item[1])
    return values


def test_a_follower_answers_with_every_acknowledged_write(three):
    """It has the entry when the leader acknowledges it, but does not know yet that it is committed."""
    put(three, 1, b"new")
    assert three[2].runtime.applied < three[1].runtime.applied
    three[1].replies.take()
    read(three[2], Consistency.FOLLOWER)
    assert answers(three[2]) == []
    three.settle()
    assert answers(three[2]) == [b"new"]
    assert three[1].replies.take() == [], "the leader only names the index"


def test_a_follower_that_is_cut_off_answers_within_the_age_only(three):
    put(three, 1, b"old")
    read(three[2], Consistency.FOLLOWER)
    three.settle()
    three.cut = {2}
    put(three, 2, b"new")
    read(three[2], Consistency.FOLLOWER, 100)
    assert answers(three[2]) == [b"old"]
    three[2].clock.now += 100 * MS
    read(three[2], Consistency.FOLLOWER, 100)
    assert answers(three[2]) == []


def test_a_leader_with_a_lease_answers_in_the_same_turn(three):
    put(three, 1, b"v")
    read(three[1], Consistency.LEASE)
    assert answers(three[1]) == []
    three.settle()
    assert answers(three[1]) == [b"v"]
    read(three[1], Consistency.LEASE)
    assert answers(three[1]) == [b"v"]


@pytest.mark.parametrize("announces", [False, True])
def test_a_leader_that_announces_commits_lets_followers_apply_before_a_heartbeat(three, announces):
    leadership = three[1].core.leadership
    three[1].core.config = replace(three[1].core.config, announces_commit=announces)
    put(three, 1, b"new")
    three.settle()
    assert three[1].clock.now < leadership.heartbeat_at
    applied = [three[n].runtime.applied == three[1].runtime.applied for n in (2, 3)]
    assert applied == [announces] * 2
