"""A client stays open while its cluster goes back to an earlier state (`node.kv.ids`)."""

from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from cluster.client.core import ClientCore
from cluster.client.store import Store
from node.kv import commands, model
from node.kv.machine import KeyValueMachine
from node.kv.model import Grant, KeepAlive, RefusedError, Why
from tests.cluster.client_script import CLUSTER, NODES, Script


class Cluster:
    """One machine and its next index, shared by several clients."""

    def __init__(self):
        self.machine, self.next_index, self.term = KeyValueMachine(), 1, 1

    def copy(self):
        frozen, copy = self.machine.freeze(), Cluster()
        copy.machine = KeyValueMachine.restore(iter(lambda: frozen.next_chunk(5_000), None))
        copy.next_index = self.next_index
        return copy

    def write(self, client, operation):
        client.machine, client.next_index = self.machine, self.next_index
        client.write(operation)
        while not (done := client.ok(client.poll_one(), self.term)):
            pass
        self.next_index = client.next_index
        assert done[0].error is None
        return done[0].result

    def do(self, client, request):
        return model.result_of(self.write(client, commands.request(request)))


def client(nonce):
    return Script(ClientCore(CLUSTER, NODES, 1, nonce=nonce))


@pytest.mark.parametrize("session_is_in_the_copy", [False, True])
def test_a_put_after_a_restore_is_stored(session_is_in_the_copy):
    cluster, old, new = Cluster(), client(1), client(2)
    if session_is_in_the_copy:
        cluster.write(old, commands.put(b"copied", b"1"))
    restored = cluster.copy()
    cluster.write(old, commands.put(b"lost", b"1"))
    for key in (b"x", b"y", b"z"):
        restored.write(new, commands.put(key, b"1"))
    outcome = restored.write(old, commands.put(b"after", b"1"))
    assert restored.machine.state.get(b"after").mod_revision == outcome.revision
    assert restored.machine.sessions == 2


def test_a_lease_from_before_a_restore_is_not_a_later_one():
    """etcd's port grants the leases of all its clients in one session."""
    cluster, port = Cluster(), client(1)
    cluster.write(port, commands.put(b"copied", b"1"))
    restored = cluster.copy()
    lost = cluster.do(port, Grant(60)).lease
    granted = restored.do(port, Grant(60)).lease
    assert restored.next_index == cluster.next_index
    assert restored.do(port, KeepAlive(granted)).ttl_s == 60
    with pytest.raises(RefusedError) as refusal:
        restored.do(port, KeepAlive(lost))
    assert refusal.value.why is Why.LEASE_NOT_FOUND


def test_a_delayed_open_session_does_not_bring_a_closed_session_back():
    s = client(1)
    s.put()
    opening = s.poll_one()
    s.ok(opening)
    put = s.poll_one()
    s.ok(put)
    s.core.close_sessions()
    s.ok(s.poll_one())
    s.apply(opening)
    assert s.apply(put)[0].code == commands.OutcomeCode.SESSION_EXPIRED
    assert s.version() == 1


def test_a_client_accepts_a_leader_whose_term_went_back():
    cluster, s = Cluster(), client(1)
    cluster.term = 9
    cluster.write(s, commands.put(b"k", b"1"))
    s.core.peer_lost(NODES[0], s.now)
    s.now += 10**9
    cluster.term = 2
    cluster.write(s, commands.put(b"k", b"2"))
    for _ in range(2):  # only a confirmed leader gets a second request before it has answered
        s.put()
        s.poll_one()


def test_a_watch_ends_when_the_revision_goes_back():
    cluster, writer = Cluster(), client(1)
    cluster.write(writer, commands.put(b"k", b"copied"))
    restored = cluster.copy()

    def submit(query, *_):
        answer = Future()
        answer.set_result(cluster.machine.query([3, query.packed])[0])
        return answer

    cluster.write(writer, commands.put(b"k", b"lost"))
    watch = Store(SimpleNamespace(submit=submit)).watch(b"k")
    assert next(watch).next_event == (3, 0)
    cluster = restored
    with pytest.raises(RefusedError) as refusal:
        next(watch)
    assert refusal.value.why is Why.FUTURE


def test_ids_in_stored_logs_never_change():
    cluster, released, hashed = Cluster(), client(0), client(7)
    assert cluster.do(released, Grant(60)).lease == 2
    assert cluster.do(hashed, Grant(60)).lease == 0x4BBCB3880D5F8C73
    assert [number for number, *_ in cluster.machine._sessions.answers()] == [1, 0x570687199C6B06D9]
