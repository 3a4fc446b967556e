"""The words for the newest entries in a node's status (`node.status.entries`)."""

from unittest.mock import Mock

import pytest

from node.kv import commands, model
from node.raft.types import Membership
from node.status.entries import BATCH_BYTES_MAX, CALM_NS, ENTRIES_MAX, NewestEntries, entry_words
from tests.node.rig import Cluster, Node, batch_of, put_entry, write_of
from wal import CorruptLogError


@pytest.fixture
def node():
    node = Node()
    node.lead_alone()
    return node


def put(node, *values):
    node.runtime.write([write_of(*(put_entry(1, 1, b"x", value) for value in values))])
    node.run_until_idle()


@pytest.mark.parametrize(
    ("operation", "words"),
    [
        (commands.put(b"x", b"3"), "x←3"),
        (commands.put(b"x", b""), 'x←""'),
        (commands.put(b"k" * 11, "é".encode() * 500), "kkkkkkkkk…←ééééééééé…"),
        (commands.put(b"\xff", b"\x1b[2J"), "(1 B)←(4 B)"),
        (commands.delete(b"x"), "del x"),
        (commands.cas(b"x", b"3", b"4"), "cas x←4"),
        (commands.batch([commands.delete(b"x")] * 2), "batch of 2"),
        (commands.request(model.Put(b"x", b"3")), "x←3"),
        (commands.request(model.Delete(b"a", b"b")), "del range"),
        (commands.request(model.Grant(5)), "grant"),
    ],
)
def test_an_operation_is_described_in_a_few_words(operation, words):
    assert entry_words(commands.encode(operation, 1, 1, 1)) == words


def test_entries_without_an_operation_have_words_too():
    entries = [
        commands.encode_membership(Membership((1,))),
        commands.encode_open_session(),
        commands.encode_close_session(1, 1),
        commands.encode(commands.request(model.Grant(5)), 1, 1, 1)[:-1],
        b"",
    ]
    assert " ".join(map(entry_words, entries)) == "members session close invalid invalid"


def test_after_a_restart_each_small_batch_is_read_once(node):
    put(node, b"1", b"2")
    put(node, b"v" * BATCH_BYTES_MAX)
    put(node, b"3")
    node.boot()
    entries = NewestEntries(store := Mock(wraps=node.store))
    for now in range(3):
        assert entries.words(node.core, now) == ("no-op", "x←1", "x←2", "", "x←3")
    assert store.read.call_count == 3


def test_nothing_is_read_until_a_load_has_ended(node):
    entries = NewestEntries(store := Mock(wraps=node.store))
    put(node, *(b"%d" % n for n in range(40)))
    assert entries.words(node.core, 0) == entries.words(node.core, CALM_NS - 1) == ()
    assert store.read.call_count == 0
    assert entries.words(node.core, CALM_NS) == tuple(f"x←{n}" for n in range(40 - ENTRIES_MAX, 40))


def test_a_batch_is_described_once_the_store_has_it(node):
    entries = NewestEntries(node.store)
    node.core.propose(batch_of(1, 2, put_entry(1, 1)))
    assert entries.words(node.core, 0) == ("no-op", "")
    put(node, b"3")
    assert entries.words(node.core, 0) == ("no-op", "k←v", "x←3")


def test_an_overwritten_entry_gets_the_words_of_its_successor():
    cluster = Cluster(3)
    old = cluster.elect(1)
    entries = NewestEntries(old.store)
    put(old, b"3")
    assert entries.words(old.core, 0) == ("no-op", "x←3")
    old.wire.take()
    cluster.elect(2)
    assert entries.words(old.core, 0) == ("no-op", "no-op")


@pytest.mark.parametrize("error", [OSError(5, "EIO"), CorruptLogError("wal", 0, "bad CRC")])
def test_a_batch_that_cannot_be_read_does_not_fail_the_status(node, error):
    assert NewestEntries(Mock(read=Mock(side_effect=error))).words(node.core, 0) == ()
