"""A node goes on with Raft while it applies a long batch. Readers and snapshots wait for its end."""

import pytest

from node.kv import commands
from node.kv.model import Delete
from node.raft.types import Role
from node.wire.client import Consistency, WriteReply
from tests.node.rig import MS, SESSION, Cluster, put_entry, read_of, write_of

KEYS = 300
SESSION_ID = 2


@pytest.fixture
def deleting(monkeypatch):
    """Three nodes that have begun to apply a delete of all keys. A turn of `slowly` takes one step."""
    monkeypatch.setattr("node.kv.state.STEP_WORK", 1)
    cluster = Cluster(3)
    leader = cluster.elect(1)
    puts = [put_entry(SESSION_ID, seq, b"k%03d" % seq) for seq in range(1, KEYS + 1)]
    leader.runtime.write([write_of(SESSION, *puts)])
    cluster.settle()
    leader.replies.take()
    monkeypatch.setattr("node.kv.state._FOUND_AT_ONCE", 10)
    delete = commands.encode(commands.request(Delete(b"k", b"l")), SESSION_ID, KEYS + 1, 1)
    leader.runtime.write([write_of(delete)])
    while not all(node.runtime.is_loading for node in cluster.nodes.values()):
        slowly(cluster)
    return cluster


def slowly(cluster):
    """Let 10 ms pass, and give each node one turn that has time for one step."""
    sent = [message for node in cluster.nodes.values() for message in node.wire.take()]
    for number, node in cluster.nodes.items():
        node.clock.now += 10 * MS
        node.sync()
        node.turn(*(message for message in sent if message.to == number), apply_ns=0)


def test_a_long_delete_causes_no_election_and_no_reader_sees_a_part_of_it(deleting):
    leader, follower = deleting[1], deleting[2]
    term, began = leader.core.term, leader.clock.now
    follower.runtime.read([read_of([2, b"", b"", 0], mode=Consistency.LOCAL)])
    while not (leader.replies.told and follower.replies.told):
        slowly(deleting)
    assert leader.clock.now - began > 2_000 * MS
    assert leader.core.role is Role.LEADER
    assert {node.core.term for node in deleting.nodes.values()} == {term}
    ((_, written),), ((_, read),) = leader.replies.take(), follower.replies.take()
    assert isinstance(written, WriteReply)
    assert list(read.results[0]) == [written.outcomes[0].revision, [], False]
