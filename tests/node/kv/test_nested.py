"""Which nested transactions are accepted, and what they do."""

import pytest

from node.kv.model import (
    TO_THE_END,
    Delete,
    Grant,
    Put,
    ReadEvents,
    RefusedError,
    Revoke,
    Select,
    Txn,
    Why,
)
from tests.support.replicas import ALL, Replicas


def nest(*steps):
    return Txn(then=steps)


def filled(lists, length):
    """Return replicas with `lists` × `length` keys, and these keys."""
    replicas = Replicas()
    keys = [[b"%d.%d" % (i, j) for j in range(length)] for i in range(lists)]
    replicas.do(nest(*(nest(*map(Put, part)) for part in keys)))
    return replicas, keys


@pytest.mark.long(10)
def test_the_widest_transaction_of_two_levels_that_etcd_accepts_is_applied_at_one_revision():
    replicas, keys = filled(64, 64)
    result = replicas.do(nest(*(nest(*map(Delete, part)) for part in keys)))
    assert sum(one.count for inner in result.results for one in inner.results) == 4_096
    assert (result.revision, replicas.keys()) == (2, [])


def test_a_transaction_that_a_stored_log_can_hold_is_refused_as_it_always_was():
    replicas, keys = filled(16, 64)
    steps = [nest(*(kind(key) for key in part for kind in (Delete, Select))) for part in keys]
    with pytest.raises(RefusedError, match=Why.TOO_MUCH_WORK):
        replicas.do(nest(*steps))
    assert len(replicas.keys()) == 1_024


def test_transactions_nest_as_deep_as_protobuf_decodes():
    step = Put(b"deep")
    for _ in range(50):
        step = nest(step)
    assert Replicas().do(step).revision == 1


@pytest.mark.parametrize(
    "steps",
    [
        (Put(b"b"), Put(b"b")),
        (Put(b"b"), Delete(b"a", b"c")),
        (Delete(b"b"), nest(Put(b"b"))),
        (Put(b"b"), nest(Delete(b"b"))),
        (nest(Delete(b"b")), nest(Put(b"b"))),
        (nest(Put(b"b")), Txn(otherwise=[Put(b"b")])),
    ],
)
def test_a_key_is_written_by_only_one_step(steps):
    with pytest.raises(RefusedError, match=Why.DUPLICATE_KEY):
        Replicas().do(nest(*steps))


@pytest.mark.parametrize("history_bytes", [1 << 20, 1])
@pytest.mark.parametrize(
    ("steps", "left"),
    [
        ((Delete(b"b", TO_THE_END), Put(b"b", b"new", previous=True)), [(b"b", 3, 1)]),
        ((Put(b"b"), Put(b"c"), Delete(b"b", TO_THE_END)), []),
        ((nest(Put(b"b")), nest(Delete(b"b"))), []),
    ],
)
def test_where_etcd_lets_two_steps_write_a_key_they_apply_in_order(steps, left, history_bytes):
    replicas = Replicas(history_bytes=history_bytes)
    replicas.do(Grant(60, 1))
    replicas.do(Put(b"a"))
    replicas.do(Put(b"b", b"old", lease=1))
    *results, seen = replicas.do(nest(*steps, Select(b"b", TO_THE_END))).results
    assert not any(result.items for result in results)
    assert replicas.do(Revoke(1)).revision == 3, "the lease has lost its key"
    assert seen.items == replicas.read(Select(b"b", TO_THE_END)).items
    assert [(x.key, x.create_revision, x.version) for x in seen.items] == left
    assert replicas.machines[0].state.keys == 1 + len(left)
    if history_bytes > 1:
        assert replicas.read(Select(b"b", revision=2)).items[0].value == b"old"
        events = replicas.read(ReadEvents(*ALL, 3)).events
        assert [bool(x.item.version) for x in events if x.item.key == b"b"] == [
            not left,
            bool(left),
        ]
